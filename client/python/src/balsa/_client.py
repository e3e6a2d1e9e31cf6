"""The asyncio client. The blocking client has the same methods."""

import contextlib
import functools
import inspect
import itertools
import random
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Self
from urllib.parse import quote

from ._errors import BalsaError, Conflict, LeaseLost, NotApplied, OutcomeUnknown
from ._items import ITEM_WITH_BYTES, Item, duration, parse_item, path, raw_value, split_item, value_of
from ._json import UNPARSED, encode
from ._leader import Candidate
from ._leases import Lease
from ._locks import Holder, Lock, new_lock
from ._mirror import Mirror
from ._ranges import Keys, Range, count_keys, read_keys, read_query, read_range
from ._registration import Registration
from ._resource import Owner, opens
from ._settings import FilePath, resolve
from ._transport import Call, Kind, Transport, post
from ._txn import Txn, TxnResult, parse_result
from ._waiting import Queue, now
from ._watch import Watch

_TTL_SECONDS = 10
_CONFLICT_PAUSE_MAX_SECONDS = 0.1
# A slow `change` or a long wait for its turn can use up an update's timeout, although the key is hardly contended.
_UPDATE_ATTEMPTS_MIN = 20


def connect_async(
    endpoints: str | list[str] | None = None,
    *,
    context: str | None = None,
    token: str | None = None,
    token_file: FilePath | None = None,
    ca: FilePath | None = None,
    timeout: float | None = None,
) -> AsyncClient:
    """Creates a client for asyncio. The arguments are those of `connect`."""
    return AsyncClient(Transport(resolve(endpoints, context, token, token_file, ca, timeout), blocks=False))


class AsyncClient(Owner):
    """A client of one cluster, for any number of tasks and event loops. Times are in seconds."""

    def __init__(self, transport: Transport) -> None:
        super().__init__()
        self._transport = transport

    async def aclose(self) -> None:
        """Releases the client's locks and leases, and closes its mirrors, watches and connections."""
        await self._transport.runtime.shield(self._close())

    async def _close(self) -> None:
        self._transport.begin_to_close()
        try:
            await self._close_resources()
        finally:
            await self._transport.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    async def get(self, key: str, default: Any = None, *, stale: bool = False) -> Any:
        """Returns a key's value, or `default` if the key does not exist.

        A `stale` read returns one node's state. It works without a quorum, but can miss writes, even those of this client.
        """
        found = await self._read(key, read_query(stale=True) if stale else {})
        return default if found is None else value_of(found)

    async def item(self, key: str, *, revision: int | None = None, stale: bool = False) -> Item | None:
        """Returns a key's value with its revision, now or as it was at `revision`."""
        found = await self._read(key, read_query(revision=revision, stale=stale))
        return None if found is None else parse_item(found)

    async def ttl(self, key: str) -> float | None:
        """Returns an estimate of the time until a key expires, or `None` if the key does not exist or does not expire."""
        found = await self._read(key, {})
        remaining_ms: int | None = None if found is None else found.get("ttl_ms")
        return None if remaining_ms is None else remaining_ms / 1000

    async def range(
        self,
        prefix: str | None = None,
        *,
        start: str | None = None,
        end: str | None = None,
        limit: int | None = None,
        revision: int | None = None,
        cursor: str | None = None,
        descending: bool = False,
        stale: bool = False,
    ) -> Range | Any:  # always a `Range`; `Any` lets the caller assign a plain list to the same variable
        """Returns the items with a prefix, or from `start` up to but not including `end`, in key order and at one revision.

        If `limit` leaves items out, the result has a `cursor`. Repeat the call with it to get the next items.
        """
        query = read_query(
            prefix=prefix, start=start, end=end, revision=revision, cursor=cursor, descending=descending, stale=stale
        )
        return await read_range(self._transport, query, limit)

    async def keys(
        self,
        prefix: str | None = None,
        *,
        start: str | None = None,
        end: str | None = None,
        limit: int | None = None,
        revision: int | None = None,
        cursor: str | None = None,
        descending: bool = False,
        stale: bool = False,
        delimiter: str | None = None,
    ) -> Keys:
        """Returns the keys of a `range`, without transferring their values.

        With `delimiter`, lists one level like a directory: deeper keys appear once as their folder, such as `shop/eu/`.
        """
        query = read_query(
            prefix=prefix,
            start=start,
            end=end,
            revision=revision,
            cursor=cursor,
            descending=descending,
            stale=stale,
            delimiter=delimiter,
        )
        return await read_keys(self._transport, query, limit)

    async def count(
        self,
        prefix: str | None = None,
        *,
        start: str | None = None,
        end: str | None = None,
        revision: int | None = None,
        stale: bool = False,
    ) -> int:
        """Returns the number of keys in a `range`, without transferring them."""
        return await count_keys(self._transport, read_query(prefix=prefix, start=start, end=end, revision=revision, stale=stale))

    async def put(
        self,
        key: str,
        value: Any,
        *,
        if_revision: int | None = None,
        fence: Lock | None = None,
        ttl: float | None = None,
        lease: Lease | None = None,
        content_type: str | None = None,
    ) -> int:
        """Sets a key, and returns the revision. Bytes, and text with a `content_type`, are stored as they are; the rest as JSON.

        With `if_revision`, raises `Conflict` unless the key has that revision, where 0 means that it does not exist. With
        `fence`, raises `LockLost` unless that lock is still held. With `ttl` or `lease`, the key expires. A key that this client
        has registered or is elected for keeps its lease.
        """
        if ttl is not None and (lease or fence):
            raise ValueError("ttl cannot be combined with lease or fence; use a lease instead")
        owner = self._transport.key_owners.get(key) if ttl is None else None
        if isinstance(owner, Lock):
            fence = fence or owner
        if fence or owner or content_type == "":
            write = Txn().put(key, value, content_type=content_type, lease=lease)
            return (await self._conditional(write, key, if_revision, fence)).revision
        query = {"ttl": duration(ttl)} if ttl is not None else {"lease": str(lease.id)} if lease else None
        return await self._put(key, value, content_type, if_revision, query)

    async def delete(self, key: str, *, if_revision: int | None = None, fence: Lock | None = None) -> bool:
        """Deletes a key, and returns whether it existed. The conditions are those of `put`."""
        if not fence and isinstance(owner := self._transport.key_owners.get(key), Lock):
            fence = owner
        if fence:
            return bool((await self._conditional(Txn().delete(key), key, if_revision, fence)).results[0])
        call = Call(Kind.WRITE, "DELETE", path("kv", key), headers=_precondition(if_revision))
        return bool((await self._transport.json(call))["deleted"])

    async def delete_prefix(self, prefix: str) -> int:
        """Deletes the keys with a prefix, 1,000 in each revision, and returns their number. The timeout applies to each batch."""
        if not prefix:
            raise ValueError("the prefix is empty")
        return await self._delete_batches({"prefix": prefix})

    async def delete_range(self, start: str, end: str) -> int:
        """Deletes the keys from `start` up to but not including `end`, like `delete_prefix`."""
        if not start or not end:
            raise ValueError("the start or the end of the range is empty")
        return await self._delete_batches({"start": start, "end": end})

    async def _delete_batches(self, bounds: dict[str, str]) -> int:
        deleted = 0
        cursor: str | None = None
        while True:
            try:
                batch = await self._delete_batch(bounds, cursor)
            except BalsaError as error:
                if not deleted:
                    raise
                message = f"the deletion stopped after at least {deleted} keys; repeat it to delete the rest: {error}"
                raise OutcomeUnknown(message, error.code) from error

            deleted += int(batch["deleted"])
            cursor = batch.get("cursor")
            if not cursor:
                return deleted

    async def _delete_batch(self, bounds: dict[str, str], cursor: str | None) -> Any:
        query = {**bounds, "one_batch": "true"}
        if cursor:
            query["cursor"] = cursor
        return await self._transport.json(Call(Kind.WRITE, "DELETE", "/v1/kv", query))

    async def increment(self, key: str, by: int = 1, *, ttl: float | None = None) -> int:
        """Adds to the integer in a key exactly once, and returns the result. A missing key counts as 0.

        With `ttl`, a key that does not expire yet is deleted after that time. Any other keeps its lease.
        """
        query = {"by": str(by)}
        if ttl is not None:
            query["ttl"] = duration(ttl)

        headers = self._fences([key])
        if key in self._transport.key_owners:
            headers["balsa-leased-keys"] = quote(key, safe="")
        counter = await self._transport.json(Call(Kind.WRITE, "POST", path("increment", key), query, headers=headers))
        return int(counter["value"])

    async def update(self, key: str, change: Callable[[Any], Any], *, fence: Lock | None = None) -> Any:
        """Replaces a value with `change(value)` exactly once, and returns the result. A missing key has the value `None`.

        `change` runs again if another client writes the key first. The key keeps its content type and its lease.

        If the client was given a timeout, this raises `Conflict` once that has passed and 20 attempts have failed.
        """
        settings = self._transport.settings
        deadline, pause = now() + settings.update_timeout, 0.0

        # After a conflict, this client's updates of the key take turns, so that they do not defeat each other.
        queues, turn = self._transport.local.updates, self._transport.event()
        queue = queues.get(key)
        try:
            for attempts in itertools.count(1):
                if queue:
                    # The wait is limited, because the `change` whose turn it is may be waiting for this update.
                    await queue.enter(turn, settings.timeout)

                started, old = now(), await self.item(key)
                if old and old.content_type == UNPARSED:
                    raise NotApplied(f"Python cannot parse the value of {key!r}; replace it with `put`")
                value = change(old.value if old else None)
                if inspect.isawaitable(value):
                    value = await value
                with contextlib.suppress(Conflict):
                    await self._replace(key, old, value, fence)
                    return value

                if attempts >= _UPDATE_ATTEMPTS_MIN and now() >= deadline:
                    break
                queue = queue or queues.setdefault(key, Queue(1))
                pause = min(max(2 * pause, now() - started), _CONFLICT_PAUSE_MAX_SECONDS)
                await self._transport.sleep(random.uniform(0, 2 * pause))
        finally:
            if queue:
                queue.leave(turn)
        raise Conflict(f"other updates of {key!r} kept coming first until the timeout", "precondition_failed")

    async def txn(self, txn: Txn) -> TxnResult:
        """Runs a transaction. A condition that does not hold is not an error: check `succeeded`."""
        writes = any("get" not in operation for operation in txn._body["then"] + txn._body["else"])
        owners = self._transport.key_owners
        call = post(Kind.WRITE if writes else Kind.READ, "/v1/txn", txn._with_leases(owners))
        call.headers |= self._fences(txn._written_keys())
        result = parse_result(await self._transport.json(call))
        txn._report(result.succeeded, owners)
        return result

    @opens
    async def watch(
        self, prefix: str | None = None, *, key: str | None = None, after: int | None = None, previous: bool = False
    ) -> Watch:
        """Watches the keys with a prefix, or one key, from now on or after a revision.

        With `previous`, each change also has the item that it replaced or deleted.
        """
        if (prefix is None) == (key is None):
            raise ValueError("give either a prefix or a key")
        query = {"prefix": prefix or ""} if key is None else {"key": key}
        if previous:
            query["prev"] = "true"
        return await self._open(Watch(self._transport, query, after), Watch._start)

    @opens
    async def mirror(
        self, prefix: str, *, fallback: Mapping[str, Any] | None = None, cache_file: FilePath | None = None
    ) -> Mirror:
        """Reads the keys with a prefix, and keeps them current in the background.

        If the cluster is down, the mirror starts with the state that it has saved in `cache_file`, or else with `fallback`.
        """
        return await self._open(Mirror(self._transport, prefix, cache_file), lambda mirror: mirror._start(fallback))

    @opens
    async def lease(self, ttl: float = _TTL_SECONDS) -> Lease:
        """Grants a lease, and renews it in the background. Keys, registrations, locks and elections can share it."""
        return await self._open(Lease(self._transport, ttl), Lease._grant)

    @opens
    async def register(self, key: str, value: Any, *, ttl: float | None = None, lease: Lease | None = None) -> Registration:
        """Sets a key that is deleted when the registration is closed, or at most `ttl` (10) after this process dies.

        With `lease`, the key shares that lease. Raises `Conflict` if the key exists without one.
        """

        def write(value: Any, content_type: str | None, revision: int, lease: Lease) -> Awaitable[int]:
            return self._put(key, value, content_type, revision, {"lease": str(lease.id)})

        registration = Registration(self._transport, key, self._expiry(ttl, lease), functools.partial(self.item, key), write)
        return await self._open(registration, lambda registration: registration._start(value))

    @opens
    async def lock(self, name: str, *, ttl: float | None = None, wait: float | None = None, lease: Lease | None = None) -> Lock:
        """Acquires a lock, in order of arrival. Waits without a limit by default, or raises `LockBusy` after `wait`.

        If this process dies, the lock is released after `ttl` (10). An outage of that length ends the wait with `LeaseLost`. With
        `lease`, the lock shares that lease, and is lost with it.
        """
        return await self._open(new_lock(self._transport, name, self._expiry(ttl, lease)), lambda lock: lock._acquire(wait, {}))

    async def holder(self, name: str) -> Holder | None:
        """Returns the holder of a lock or the leader of an election, or `None` if there is none."""
        holder = (await self._transport.json(Call(Kind.READ, "GET", path("locks", name))))["holder"]
        return None if holder is None else Holder(holder["token"], holder.get("owner"))

    @opens
    async def elect(
        self, name: str, value: Any, *, ttl: float | None = None, wait: float | None = None, lease: Lease | None = None
    ) -> Lock:
        """Waits to become the leader, like `lock`. While this candidate leads, the key `name` has its value.

        Raises `Conflict` if that key exists without a lease.
        """
        election = new_lock(self._transport, name, self._expiry(ttl, lease))
        return await self._open(election, lambda lock: lock._acquire(wait, {"key": name, "value": value}))

    async def lead(
        self, name: str, value: Any, work: Callable[[Lock], Any], *, ttl: float | None = None, lease: Lease | None = None
    ) -> Any:
        """Runs `work(lock)` whenever this candidate leads, and campaigns again after each loss or outage.

        A loss cancels a coroutine. A blocking function must return once `lock.is_lost`. Returns the result of a `work` that ends
        while it still leads, or `None` when the client is closed. Raises `LeaseLost` once a given `lease` is lost.
        """
        async with self._own(Candidate(self._transport, name, value, self._expiry(ttl, lease))) as candidate:
            return await candidate.run(work)

    def _fences(self, keys: list[str]) -> dict[str, str]:
        """Returns the header that lets only a current leader write the keys of this client's elections."""
        owners = [self._transport.key_owners.get(key) for key in dict.fromkeys(keys)]
        cluster = self._transport.settings.expected_cluster or self._transport.lineage.current
        fences = [f"{cluster}:{lock.token}:{quote(lock.name, safe='')}" for lock in owners if isinstance(lock, Lock)]
        return {"balsa-fences": " ".join(fences)} if fences and cluster else {}

    def _expiry(self, ttl: float | None, lease: Lease | None) -> float | Lease:
        """Returns the lease to share, or else the time to live of a new one."""
        if lease is None:
            return _TTL_SECONDS if ttl is None else ttl
        if ttl is not None:
            raise ValueError("ttl cannot be combined with lease, which has its own")
        if type(lease) is not Lease or lease._transport is not self._transport:
            raise TypeError("`lease` must be the result of this client's `lease`")
        if lease.is_lost:
            raise LeaseLost(lease._with_cause("the lease was lost"), "lease_not_found")
        return lease

    async def _read(self, key: str, query: Mapping[str, str | int]) -> Any:
        """Returns the response for a key, or `None` if the key does not exist."""
        call = Call(Kind.READ, "GET", path("kv", key), query, headers={"accept": f"{ITEM_WITH_BYTES}, application/json"})
        try:
            response = await self._transport.send(call)
        except NotApplied as error:
            if error.code != "key_not_found":
                raise
            return None
        return split_item(response.content) if response.headers.get("content-type") == ITEM_WITH_BYTES else response.json()

    async def _put(self, key: str, value: Any, kind: str | None, revision: int | None, query: dict[str, str] | None) -> int:
        body, kind = raw_value(value, kind) or (encode({"value": value}), "application/json")
        call = Call(Kind.WRITE, "PUT", path("kv", key), query, body, {"content-type": kind, **_precondition(revision)})
        return int((await self._transport.json(call))["revision"])

    async def _replace(self, key: str, old: Item | None, value: Any, fence: Lock | None) -> None:
        revision, content_type, lease = (old.revision, old.content_type, old.lease) if old else (0, None, None)
        owner = self._transport.key_owners.get(key)
        if not fence and not owner and content_type != "":
            await self._put(key, value, content_type, revision, {"lease": "keep"} if lease else None)
            return
        try:
            await self._conditional(Txn().put(key, value, content_type=content_type, lease=lease), key, revision, fence)
        except LeaseLost:
            if owner:
                raise
            raise NotApplied(f"a transaction cannot keep the TTL of {key!r}; attach the key to a lease of this client") from None

    async def _conditional(self, write: Txn, key: str, revision: int | None, fence: Lock | None) -> TxnResult:
        """Runs a transaction with the conditions of `put`, and raises the error for the one that does not hold."""
        if fence:
            write.if_lock(fence)
        if revision is not None:
            write.if_revision(key, revision).otherwise().get(key)
        if result := await self.txn(write):
            return result
        current = result.results[0].revision if result.results and result.results[0] else 0
        if fence and revision in (None, current):
            raise fence._error()
        raise Conflict(f"the key {key!r} has the revision {current}", "precondition_failed")


def _precondition(revision: int | None) -> dict[str, str]:
    if revision is None:
        return {}
    return {"if-match": f'"{revision}"'} if revision else {"if-none-match": "*"}
