"""The state of a mirror in one process or event loop, and the background work that keeps it current."""

import contextlib
import math
import threading
from collections.abc import Callable

from ._cache import CacheFile
from ._errors import BalsaError, ClusterChanged, Compacted, Unavailable
from ._ranges import read_values
from ._retries import Retries
from ._runtime import Lane
from ._snapshot import DELETED, Snapshot
from ._transport import Call, Kind, Transport
from ._waiting import now
from ._watch import Change, Stream

# How long a reader waits for a silent cluster before it gets the state that is at hand.
_PATIENCE_SECONDS = 2
_SAVE_PAUSE_SECONDS = 1


class Replica:
    def __init__(self, transport: Transport, prefix: str, cache: CacheFile | None, on_change: Callable[[], None]) -> None:
        self.state = Snapshot({}, 0)
        #: A time at which the cluster had no change that `state` lacks.
        self.confirmed_at = -math.inf
        self.error: BalsaError | None = None
        self.runtime = transport.runtime
        self._transport, self._prefix, self._cache, self._on_change = transport, prefix, cache, on_change
        self._retries = Retries(f"the mirror of {prefix!r} keeps its last state", f"the mirror of {prefix!r} is updated again")
        self._stream: Stream | None = None
        self._cluster: str | None = None
        # A revision, and the value of `confirmed_at` from when the stream reaches it.
        self._target: tuple[int, float] | None = None
        self._stopped, self._settled = transport.event(), transport.event()
        self._advanced_at = now()
        self._cancels: list[Callable[[], object]] = []
        # The last state that has come from the cluster, and the one in the cache file.
        self._live: Snapshot | None = None
        self._saved: Snapshot | None = None
        self._saving = threading.RLock()

    def start(self) -> None:
        self._cancels.append(self.runtime.spawn(self._follow()))
        if self._cache:
            self.runtime.at_exit.add(self.save)
            self._cancels.append(self.runtime.spawn(self._keep_saved()))

    def stop(self) -> None:
        self._stopped.set()
        self._settled.set()
        if stream := self._stream:
            stream.stop()
        for cancel in self._cancels:
            cancel()

    def is_settled(self) -> bool:
        return self._settled.is_set()

    async def settle(self) -> None:
        """Waits until the first read has ended, or has made no progress for a while."""
        while not await self._settled.wait_for(self._advanced_at + _PATIENCE_SECONDS - now()):
            if now() >= self._advanced_at + _PATIENCE_SECONDS:
                self.fail(Unavailable(f"the cluster has not responded within {_PATIENCE_SECONDS} s"))

    def fail(self, error: Exception) -> None:
        if not self._stopped.is_set():
            self._retries.failed(error)
        self.error = error if isinstance(error, BalsaError) else BalsaError(repr(error))
        self._settled.set()

    async def load(self) -> None:
        started = now()
        values = await read_values(self._transport, self._prefix, self._advance)
        cluster = values._cluster
        if self._cache and cluster:
            await self._cache.follow(cluster, self._transport.identity)
        self._stream = Stream(self._transport, {"prefix": self._prefix}, values.revision, cluster)
        self._cluster, self._target = cluster, None
        self.state = self._live = Snapshot(values, values.revision)
        self.confirmed_at, self.error = started, None
        self._retries.succeeded()
        self._settled.set()
        self._on_change()

    def save(self, _deadline: float = 0) -> None:
        with self._saving:
            state = self._live
            if self._cache and state is not None and state is not self._saved and self._cache.write(state, self._cluster):
                self._saved = state

    def _advance(self) -> None:
        self._advanced_at = now()

    def _is_active(self) -> bool:
        return not self._stopped.is_set() and self.runtime.is_running()

    async def _follow(self) -> None:
        try:
            while self._is_active():
                try:
                    await (self._receive(self._stream) if self._stream else self.load())
                except Exception as error:
                    if self._stream and isinstance(error, (Compacted, ClusterChanged)):
                        self._drop_stream()
                        continue
                    if not isinstance(error, BalsaError):
                        self._drop_stream()  # the state may have missed a change
                    self.fail(error)
                    await self._stopped.wait_for(self._retries.pause)
        finally:
            self.error = BalsaError("the mirror's task was cancelled")
            self._drop_stream()

    def _drop_stream(self) -> None:
        stream, self._stream = self._stream, None
        if stream:
            stream.disconnect()

    async def _receive(self, stream: Stream) -> None:
        heartbeats = stream.heartbeats
        if changes := await stream.read():
            self._apply(changes)
        if changes or stream.heartbeats > heartbeats:
            self.error = None
            self._retries.succeeded()
        revision = stream.revision or 0
        self._confirm(revision)
        # A heartbeat proves nothing about the present, because it may have waited in a buffer. The response to a request does.
        if stream.heartbeats > heartbeats and self._target is None:
            asked_at = now()
            with contextlib.suppress(Unavailable):
                self._target = await self._last_change(revision), asked_at
            self._confirm(revision)

    def _confirm(self, revision: int) -> None:
        if self._target and revision >= self._target[0]:
            self.confirmed_at, self._target = self._target[1], None

    async def _last_change(self, since: int) -> int:
        """Returns a revision after which the keys have not changed."""
        query: dict[str, str | int] = {"since": since, "prefix": self._prefix, "limit": 1}
        call = Call(Kind.READ, "GET", "/v1/history", query, lane=Lane.UPKEEP, is_abandoned=lambda: True)
        response = await self._transport.send(call)
        if response.headers.get("balsa-cluster") != self._cluster:
            raise ClusterChanged("the endpoints now belong to another cluster")

        page = response.json()
        if page["revisions"]:
            return int(page["revisions"][0]["revision"])
        is_complete = not (page.get("next") or page.get("compacted"))
        return since if is_complete else int(response.headers["balsa-revision"])

    def _apply(self, changes: list[Change]) -> None:
        values = ((change.key[len(self._prefix) :], change.item.value if change.item else DELETED) for change in changes)
        self.state = self._live = self.state._changed(values, changes[-1].revision)
        self._on_change()

    async def _keep_saved(self) -> None:
        while self._is_active():
            started = now()
            if self._live is not self._saved:
                await self.runtime.offload(self.save)
            # A large mirror spends at most a twentieth of the time on saving.
            await self._stopped.wait_for(max(_SAVE_PAUSE_SECONDS, 20 * (now() - started)))
