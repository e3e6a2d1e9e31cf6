"""The retry loop: sends a call to one node after another until it has a result.

Invariant: once an attempt may have been applied, only a response that the cluster recorded with the write settles the outcome.
Any other error proves only that the later attempt was not applied.
"""

import asyncio
import contextlib
import copy
import enum
import math
import random
import secrets
import threading
import weakref
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Protocol

from . import _errors
from ._endpoints import Endpoint
from ._errors import BalsaError, ClusterChanged, Conflict, Denied, NotApplied, OutcomeUnknown, SettingsError, Unavailable
from ._http import Connection, NotConnected, Response, encode_request
from ._json import encode
from ._lineage import Identity, Lineage, check_one_cluster, identity_of
from ._process import process_id
from ._runtime import Lane, Runtime, TaskRuntime, ThreadRuntime
from ._session import Session
from ._settings import Settings
from ._silence import SLOW_UPLOAD_BYTES_PER_SECOND, SilenceDetector
from ._waiting import Event, Queue, now

_BACKOFF_MAX_SECONDS = 0.5
# The part of its timeout that a call may spend in the queue. A write that is sent at the last moment has an unknown outcome.
_QUEUE_SHARE = 0.9
# The cluster remembers an idempotency key for ten minutes.
_KEY_MEMORY_SECONDS = 540
# The longest time by which a hung node delays the first call, which compares the endpoints.
_COMPARISON_SECONDS = 0.5
# A node confirms a watch every five seconds.
SILENCE_MAX_SECONDS = 15


class Kind(enum.Enum):
    READ = enum.auto()  # a request that is safe to repeat
    STREAM = enum.auto()  # a read whose body the caller consumes
    WRITE = enum.auto()
    WAIT = enum.auto()  # a write that the node holds until it gets a lock


@dataclass(slots=True)
class Call:
    kind: Kind
    method: str
    path: str
    query: Mapping[str, str | int] | None = None
    body: bytes = b""
    headers: dict[str, str] = field(default_factory=dict)
    timeout: float | None = None
    lane: Lane = Lane.ORDINARY
    # Whether the call is sent even if the client is closed.
    is_cleanup: bool = False
    # The limit for the first attempt, if it is shorter than usual. It doubles with each retry.
    first_limit: float = math.inf
    # Ends the retries early.
    is_abandoned: Callable[[], bool] = lambda: False
    attempts: int = 0
    # Whether an attempt may have been applied.
    is_in_doubt: bool = False
    # The connection of a successful stream, which the caller must close.
    connection: Connection | None = None
    # The connection of the current attempt.
    in_flight: Connection | None = None

    def interrupt(self) -> None:
        """Makes the current attempt fail. Any thread may do this."""
        if connection := self.in_flight:
            connection.interrupt()


def idempotency_key() -> dict[str, str]:
    """Returns a header that makes a write safe to repeat. A node whose leader has failed then sends it to the next one."""
    return {"idempotency-key": secrets.token_hex(16)}


def post(kind: Kind, path: str, data: Any) -> Call:
    return Call(kind, "POST", path, body=encode(data), headers={"content-type": "application/json"})


class KeyOwner(Protocol):
    """A registration or an election. The client's writes of its key keep its lease."""

    def _lease_id(self) -> int: ...

    def _remember(self, value: Any, content_type: str | None) -> None: ...


class Local:
    """All of a client's state that a forked process must not share. With the same session, its writes could pass for retries."""

    def __init__(self, settings: Settings) -> None:
        self.tls = settings.tls()
        self.mutex = threading.RLock()
        self.runtimes: dict[asyncio.AbstractEventLoop | None, Runtime] = {}
        self.session: Session | None = None
        self.opening = Queue(1)
        self.comparing = Queue(1)
        # An unfinished write makes the cluster keep all later responses of its session, so each wait borrows a whole session.
        self.idle_sessions: list[Session] = []
        # The updates of each contended key.
        self.updates: weakref.WeakValueDictionary[str, Queue] = weakref.WeakValueDictionary()
        # The callers that wait for each lock.
        self.waiters: weakref.WeakValueDictionary[str, Queue] = weakref.WeakValueDictionary()

    def runtime(self, loop: asyncio.AbstractEventLoop | None) -> Runtime:
        with self.mutex:
            if loop not in self.runtimes:
                self.runtimes = {key: other for key, other in self.runtimes.items() if other.is_running() or other.at_exit}
                self.runtimes[loop] = TaskRuntime(self.tls) if loop else ThreadRuntime(self.tls)
            return self.runtimes[loop]


class Transport:
    def __init__(self, settings: Settings, blocks: bool) -> None:
        self.settings = settings
        self.blocks = blocks
        self._closed = Event(blocks)
        self._endpoints = {url: Endpoint(url) for url in settings.endpoints}
        self._silence = SilenceDetector(settings.endpoints)
        self._preferred = random.randrange(len(settings.endpoints))
        #: The clusters that this client has followed, unless a setting names its cluster.
        self.lineage = Lineage()
        self._must_compare = len(settings.endpoints) > 1 and not settings.expected_cluster
        #: The registrations and elections of this client, by their keys.
        self.key_owners: dict[str, KeyOwner] = {}
        self._is_closing = False
        self._cleanup_deadline = math.inf
        # A child keeps its parent's entry, so that no finalizer acts on it.
        self._locals = {process_id(): Local(settings)}

    @property
    def local(self) -> Local:
        process = process_id()
        return self._locals.get(process) or self._locals.setdefault(process, Local(self.settings))

    @property
    def runtime(self) -> Runtime:
        return self.local.runtime(None if self.blocks else asyncio.get_running_loop())

    def blocking(self) -> Transport:
        """Returns a view of this transport that needs no event loop."""
        view = copy.copy(self)
        view.blocks = True
        return view

    def disown(self, key: str, owner: KeyOwner) -> None:
        if self.key_owners.get(key) is owner:
            self.key_owners.pop(key, None)

    def begin_to_close(self) -> None:
        self._is_closing = True

    async def close(self) -> None:
        self._closed.set()
        await self.local.runtime(None).close()
        await self.runtime.close()

    def event(self) -> Event:
        return Event(self.blocks)

    async def sleep(self, seconds: float) -> None:
        await self.event().wait_for(seconds)

    async def json(self, call: Call) -> Any:
        return (await self.send(call)).json()

    async def clean_up(
        self, method: str, path: str, timeout: float, query: dict[str, int] | None = None, headers: dict[str, str] | None = None
    ) -> Any:
        """Makes an idempotent call that frees something. While the client closes, an outage delays all of them by one timeout."""
        started = now()
        timeout = min(timeout, self.settings.timeout, self._cleanup_deadline - started)
        if timeout <= 0:
            raise Unavailable("the cluster has not responded in time")
        call = Call(Kind.READ, method, path, query, headers=headers or {}, timeout=timeout, lane=Lane.UPKEEP, is_cleanup=True)
        try:
            return await self.json(call)
        except Unavailable:
            if self._is_closing:
                self._cleanup_deadline = min(self._cleanup_deadline, started + self.settings.timeout)
            raise

    async def identity(self) -> Identity | None:
        """Returns the identity of the client's cluster, or `None` if the node that responds has no leader."""
        return identity_of((await self.send(Call(Kind.READ, "GET", "/livez", lane=Lane.UPKEEP))).headers)

    async def send(self, call: Call) -> Response:
        """Returns the successful response to a call. A write is applied at most once."""
        for name, value in (call.query or {}).items():
            if not isinstance(value, str | int):
                raise TypeError(f"`{name}` cannot be {type(value).__name__}")
        timeout = self.settings.timeout if call.timeout is None else call.timeout
        deadline, queue, turn = now() + timeout, self.runtime.queues[call.lane], self.event()
        try:
            if not await queue.enter(turn, timeout * _QUEUE_SHARE):
                raise Unavailable("the call was not sent, because this client's earlier calls did not finish within the timeout")
            if self._is_closed_for(call):
                raise NotApplied("the client is closed")
            if self._must_compare:
                await self._compare_endpoints(call, (deadline - now()) / 3)
            if call.kind in (Kind.READ, Kind.STREAM):
                return await self._retry(call, deadline, None)
            while True:
                if response := await self._write(call, deadline):
                    return response
        except NotApplied as error:
            if call.kind in (Kind.WRITE, Kind.WAIT) and call.is_in_doubt and not isinstance(error, Conflict):
                raise OutcomeUnknown(f"unknown whether the write was applied: {error}", error.code) from error
            raise
        finally:
            queue.leave(turn)

    def _is_closed_for(self, call: Call) -> bool:
        return self._closed.is_set() and not call.is_cleanup

    async def _compare_endpoints(self, call: Call, limit: float) -> None:
        """Raises if the endpoints belong to several clusters. Otherwise, the client would use whichever it tries first."""
        queue, turn = self.local.comparing, self.event()
        try:
            await queue.enter(turn, limit)
            if self._must_compare and not self.lineage.current:
                found = await self._survey(call, min(limit / len(self.settings.endpoints), _COMPARISON_SECONDS))
                check_one_cluster(found)
                for endpoint, identity in found.items():
                    self.lineage.start_with([identity.cluster])
                    self._preferred = self.settings.endpoints.index(endpoint)
            self._must_compare = False
        finally:
            queue.leave(turn)

    async def _survey(self, call: Call, limit: float) -> dict[str, Identity]:
        """Returns the identities of the endpoints that respond within `limit`, with the preferred one last."""
        endpoints, after = self.settings.endpoints, self._preferred + 1
        found = {}
        for endpoint in endpoints[after:] + endpoints[:after]:
            if identity := await self._identify(endpoint, limit):
                found[endpoint] = identity
        return found

    async def _identify(self, endpoint: str, limit: float) -> Identity | None:
        """Returns an endpoint's identity, if it responds within `limit` and has a leader."""
        node, started = self._endpoints[endpoint], now()
        with contextlib.suppress(OSError), contextlib.closing(self.runtime.new_connection(node)) as connection:
            await connection.send(encode_request(node, "GET", "/livez", {}, {}, b""), limit, limit)
            response = await connection.response(limit)
            if response.is_success and (identity := identity_of(response.headers)):
                self._silence.probed(endpoint, now() - started)
                return identity
        return None

    async def _probe(self, endpoint: str, limit: float) -> bool:
        """Returns whether an endpoint can serve this client."""
        identity = await self._identify(endpoint, limit)
        return identity is not None and (self.settings.expected_cluster or self.lineage.current) in (None, identity.cluster)

    async def _write(self, call: Call, deadline: float) -> Response | None:
        """Returns `None` if the session has expired and the write can be sent in a new one."""
        local = self.local
        session = await (self._borrow_session if call.kind is Kind.WAIT else self._shared_session)(local, deadline)
        if session is None:
            call.headers.pop("balsa-session", None)
            call.headers |= idempotency_key()
            return await self._retry(call, min(deadline, now() + _KEY_MEMORY_SECONDS), None)
        sequence, is_usable = session.begin(), True
        try:
            return await self._retry(call, deadline, lambda: session.header(sequence))
        except NotApplied as error:
            is_usable = error.code not in ("session_expired", "request_mismatch")
            if is_usable or call.is_in_doubt:
                raise
            return None
        finally:
            session.finish(sequence)
            if call.kind is Kind.WAIT and is_usable:
                local.idle_sessions.append(session)
            elif local.session is session and not is_usable:
                local.session = None

    async def _borrow_session(self, local: Local, deadline: float) -> Session | None:
        try:
            return local.idle_sessions.pop()
        except IndexError:
            return await self._open_session(deadline)

    async def _shared_session(self, local: Local, deadline: float) -> Session | None:
        """Returns the session for ordinary writes. Concurrent first writes usually open only one."""
        if session := local.session:
            return session
        turn = self.event()
        try:
            # A signal handler may have interrupted the caller whose turn it is.
            await local.opening.enter(turn, min((deadline - now()) / 4, 1))
            session = local.session = local.session or await self._open_session(deadline)
            return session
        finally:
            local.opening.leave(turn)

    async def _open_session(self, deadline: float) -> Session | None:
        """Returns `None` if the cluster has no room for another session."""
        try:
            deadline = min(deadline, now() + self.settings.timeout)
            return Session((await self._retry(Call(Kind.READ, "POST", "/v1/sessions"), deadline, None)).json()["session"])
        except Unavailable as error:
            if error.code != "reply_table_full":
                raise
            return None

    async def _retry(self, call: Call, deadline: float, session_header: Callable[[], str] | None) -> Response:
        # An attempt is shorter than the call, so that a hung node leaves time to try others.
        limit = min(max(min(deadline - now(), self.settings.timeout) / 3, 0.2), 10)
        endpoints, place, retries = self.settings.endpoints, self._preferred, 0
        while True:
            if session_header:
                call.headers["balsa-session"] = session_header()
            started, token = now(), self.settings.token.current()
            try:
                seconds = min(limit, call.first_limit * 2 ** min(retries, 10), deadline - started)
                return await self._attempt(endpoints[place], call, token, max(seconds, 0.05))
            except Denied as error:
                if error.code == "forbidden" or self.settings.token.reread() == token:
                    raise
                continue
            except Unavailable as error:
                if error.code == "reply_table_full" and call.path == "/v1/sessions":
                    raise
                failure = error
            is_waiting = call.kind is Kind.WAIT and now() - started >= limit
            if self._preferred == place and not is_waiting:
                self._preferred = (place + 1) % len(endpoints)
            place, retries = (place + 1) % len(endpoints), 0 if is_waiting else retries + 1
            pause = random.uniform(0.5, 1) * min(0.005 * 2 ** min(retries, 10), _BACKOFF_MAX_SECONDS) if retries > 1 else 0
            if now() + pause >= deadline or call.is_abandoned() or self._is_closed_for(call):
                raise failure
            await self.sleep(pause)

    async def _attempt(self, endpoint: str, call: Call, token: str | None, limit: float) -> Response:
        """Sends a call once. Raises `Unavailable` if another attempt can help."""
        if not (expected := self.settings.expected_cluster):
            return await self._attempt_in_lineage(endpoint, call, token, limit)
        if endpoint in self.settings.unproven:
            await self._request(endpoint, Call(Kind.READ, "GET", "/livez", lane=call.lane), None, limit, {})
            self.settings.unproven.discard(endpoint)
        return await self._request(endpoint, call, token, limit, {"expected_cluster": expected})

    async def _attempt_in_lineage(self, endpoint: str, call: Call, token: str | None, limit: float) -> Response:
        """Sends a call to the cluster that the client follows, and looks for that cluster if the endpoint has another one."""
        if not (cluster := self.lineage.current):
            return await self._request(endpoint, call, token, limit, {})
        try:
            return await self._request(endpoint, call, token, limit, {"expected_cluster": cluster})
        except ClusterChanged:
            pass
        if self.lineage.current == cluster:
            endpoints = len(self.settings.endpoints)
            self.lineage.choose(await self._survey(call, limit / endpoints), endpoints)
        raise Unavailable(f"{endpoint} does not belong to cluster {cluster}")

    async def _request(self, endpoint: str, call: Call, token: str | None, limit: float, more: dict[str, str]) -> Response:
        node, headers = self._endpoints[endpoint], call.headers.copy()
        if call.method != "GET":
            headers["balsa-keep-text"] = "true"
            for name, value in self.settings.inherited.items():
                headers[name] = f"{value} {headers.get(name, '')}".strip()
        if token and node.protects_tokens:
            headers["authorization"] = f"Bearer {token}"
        if limit >= 1.2 and call.kind is not Kind.WAIT:
            # The node's own timeout comes first, so that its response states the outcome.
            headers["balsa-timeout-ms"] = str(round((limit - 0.2) * 1000))

        request = encode_request(node, call.method, call.path, {**(call.query or {}), **more}, headers, call.body)
        try:
            response = await self._exchange(node, request, call, limit)
        except NotConnected as error:
            raise self._not_connected(endpoint, error) from error
        except OSError as error:
            call.is_in_doubt = True
            raise Unavailable(f"no response from {endpoint}: {str(error) or 'timed out'}") from error

        mismatch = self._mismatch(endpoint, call, response)
        if response.is_success and "balsa-revision" in response.headers and not mismatch:
            return response
        if call.connection:
            call.connection.close()
        raise mismatch or self._error_of(endpoint, call, response, is_token_withheld=bool(token) and not node.protects_tokens)

    async def _exchange(self, node: Endpoint, request: bytes, call: Call, limit: float) -> Response:
        """Sends a request and reads the response. Gives up after `limit` without progress, or once the node is found silent."""
        # Half of a short attempt is less than one round trip on a slow link.
        connect_limit = max(limit / 2, min(limit, 1))
        if not call.attempts:
            connect_limit = min(connect_limit, 2 * self._silence.patience(node.url))
        call.attempts += 1

        runtime, started = self.runtime, now()
        connection = call.in_flight = runtime.take(call.lane, node)
        try:
            await connection.send(request, connect_limit, limit)
            await self._await_first_byte(connection, len(call.body) / SLOW_UPLOAD_BYTES_PER_SECOND, limit)
            response_time = None if call.kind is Kind.WAIT else now() - started
            response = await connection.response(limit, is_stream=call.kind is Kind.STREAM)
        except BaseException:
            connection.close()
            raise
        finally:
            call.in_flight = None

        if "balsa-leader" in response.headers:
            self._silence.heard(node.url, response_time)
        if call.kind is Kind.STREAM:
            call.connection = connection
        else:
            runtime.put_back(call.lane, connection)
        return response

    async def _await_first_byte(self, connection: Connection, upload_time: float, limit: float) -> None:
        endpoint, sent_at, waited = connection.endpoint.url, now(), 0.0
        # The pause grows, so that a slow node gets few probes.
        while not await connection.receive(min(self._silence.patience(endpoint) + (waited / 2 or upload_time), limit - waited)):
            left = sent_at + limit - now()
            has_time_to_probe = left > 2 * self._silence.patience(endpoint)
            is_over = left <= 0 or (has_time_to_probe and await self._silence.is_silent(endpoint, sent_at, self._probe))
            if is_over:
                # The response may have arrived during the probes.
                if await connection.receive(0):
                    return
                raise TimeoutError
            waited = now() - sent_at

    def _error_of(self, endpoint: str, call: Call, response: Response, is_token_withheld: bool) -> BalsaError:
        status = response.status
        if response.is_success or not response.headers.get("content-type", "").startswith("application/problem+json"):
            call.is_in_doubt |= not response.is_client_error  # a proxy may have forwarded the request
            return _errors.of_response(status, None, f"{endpoint} did not respond like a Balsa node: status {status}")
        problem = response.json()
        # For an expired session, the node's doubt concerns only earlier attempts, which this client knows about.
        if problem.get("code") != "session_expired":
            call.is_in_doubt |= problem.get("outcome", "unknown" if status >= 500 else "not_applied") != "not_applied"
        hint = "; the token is not sent to another machine without https://" if status == 401 and is_token_withheld else ""
        return _errors.of_response(status, problem.get("code"), f"{problem.get('detail')}{hint}")

    def _not_connected(self, endpoint: str, error: Exception) -> Unavailable:
        hint = ""
        if "CERTIFICATE_VERIFY_FAILED" in str(error):
            hint = "; set BALSA_CA to the file that `balsa-node ca` prints"
            with contextlib.suppress(SettingsError):
                self.settings.load_ca(self.local.tls)  # the cluster key may have been rotated
        return Unavailable(f"cannot connect to {endpoint}: {error}{hint}")

    def _mismatch(self, endpoint: str, call: Call, response: Response) -> BalsaError | None:
        """Returns the error for a response from another cluster than the client's. The first response chooses that cluster."""
        found, expected = response.headers.get("balsa-cluster"), self.settings.expected_cluster
        has_leader = "balsa-leader" in response.headers
        if "balsa-revision" not in response.headers:
            return None

        if expected is None:
            if found and has_leader:
                self.lineage.start_with([found])
            # Only a request that was sent before the first response has named no cluster, and can be served by another one.
            if not found or not self.lineage.current or found in self.lineage.clusters or response.status == 421:
                return None
            call.is_in_doubt |= not response.is_client_error
            return self.lineage.unrelated(endpoint, found)

        if found == expected:
            return None
        call.is_in_doubt |= not response.is_client_error
        # A node without a leader may be a former member, while other endpoints are right.
        kind = ClusterChanged if has_leader else Unavailable
        return kind(f"{endpoint} belongs to cluster {found}, not {expected}; after a restore, run `balsa context accept`")
