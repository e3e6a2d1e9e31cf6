"""Mirrors: local copies of the keys with a prefix, which stay current in the background."""

import threading
from collections.abc import ItemsView, Iterator, Mapping, ValuesView
from typing import Any

from ._cache import CacheFile
from ._changes import Changes
from ._errors import BalsaError, Unavailable
from ._process import is_preloading
from ._replica import Replica
from ._resource import Resource
from ._settings import FilePath
from ._snapshot import Snapshot, copied
from ._transport import Transport
from ._waiting import now, run

_PIN_SECONDS = 0.5
# How long an application that uWSGI is loading reads one state.
_PRELOADED_SECONDS = 5


class _Pin:
    """The snapshot whose keys a thread has just listed.

    `dict(mirror)` lists the keys, and then looks them up one by one. To give it one revision, lookups that promptly follow the
    listing, with the same key objects in the same order, get the listed values.
    """

    def __init__(self, snapshot: Snapshot) -> None:
        self.snapshot = snapshot
        self._keys = iter(snapshot)
        self._until = now() + _PIN_SECONDS

    def take(self, key: str) -> bool:
        time = now()
        if next(self._keys, None) is not key or time > self._until:
            return False
        self._until = time + _PIN_SECONDS
        return True


class Mirror(Resource, Mapping[str, Any]):
    """The values under a prefix, by their keys without it. It survives compaction and restores, and keeps its last state during
    an outage, or if an unrelated cluster replaces its own. To read several keys at one revision, take a `snapshot`.
    """

    def __init__(self, transport: Transport, prefix: str, cache_file: FilePath | None) -> None:
        if not isinstance(prefix, str):
            raise TypeError(f"`prefix` cannot be {type(prefix).__name__}")
        super().__init__(transport)
        self.prefix = prefix
        self._cache = None if cache_file is None else CacheFile(cache_file, prefix)
        self._changed = transport.event()
        self._replica = Replica(transport, prefix, self._cache, self._announce)
        # When the keys were read, if that was done without starting the background work.
        self._preloaded_at: float | None = None
        self._thread = threading.local()

    @property
    def revision(self) -> int:
        """A revision at which the cluster had exactly these values, or 0 for the fallback."""
        return self._current().state.revision

    @property
    def staleness(self) -> float:
        """The mirror has every change that is older than this many seconds. It is infinite until the cluster was reached."""
        confirmed_at = self._current().confirmed_at
        return now() - confirmed_at

    @property
    def error(self) -> BalsaError | None:
        """The reason why the mirror cannot follow the cluster at present."""
        return BalsaError("the mirror is closed") if self._closed.is_set() else self._current().error

    def snapshot(self) -> Snapshot:
        self._thread.pin = None
        return self._current().state

    def changes(self, timeout: float | None = None) -> Changes:
        """Iterates over the keys that change. With `timeout`, yields an empty set after that many seconds without a change."""
        return Changes(self, timeout)

    async def await_change(self, seen: Snapshot | None = None, timeout: float | None = None) -> Snapshot:
        """Waits for another state than `seen`, by default the current one. After `timeout` seconds, returns the unchanged one."""
        if self._preloaded_at is not None:
            self._resume()
        seen = self.snapshot() if seen is None else seen
        end = None if timeout is None else now() + timeout
        while True:
            changed = self._changed
            if self._closed.is_set():
                raise BalsaError("the mirror is closed")
            if self.snapshot() is not seen or not await changed.wait_for(None if end is None else end - now()):
                return self.snapshot()

    def wait_change(self, seen: Snapshot | None = None, timeout: float | None = None) -> Snapshot:
        """The blocking form of `await_change`."""
        return self._block(lambda: self.await_change(seen, timeout))

    def __getitem__(self, key: str) -> Any:
        pin = getattr(self._thread, "pin", None)
        return (pin.snapshot if pin and pin.take(key) else self.snapshot())[key]

    def __contains__(self, key: object) -> bool:
        return key in self._current().state

    def __iter__(self) -> Iterator[str]:
        snapshot = self.snapshot()
        self._thread.pin = _Pin(snapshot)
        return iter(snapshot)

    def __len__(self) -> int:
        return len(self._current().state)

    def items(self) -> ItemsView[str, Any]:
        return self.snapshot().items()

    def values(self) -> ValuesView[Any]:
        return self.snapshot().values()

    def __repr__(self) -> str:
        return f"<Mirror of {self.prefix!r} at revision {self._replica.state.revision}>"

    async def _start(self, fallback: Mapping[str, Any] | None) -> None:
        replica = self._replica
        state = self._cache.read(self._transport.settings.expected_cluster) if self._cache else None
        if state is None and fallback is not None:
            state = Snapshot(copied(dict(fallback)), 0)
        if state is None:
            await replica.load()
        else:
            replica.state = state
        if self._transport.blocks and is_preloading():
            self._preload()
        else:
            replica.start()
            await replica.settle()
        if replica.error and not isinstance(replica.error, Unavailable):
            raise replica.error
        if self._cache:
            # If the cluster is down, the client must not go on with an empty replacement.
            self._transport.lineage.start_with(self._cache.lineage.clusters)
            await replica.runtime.offload(replica.save)

    def _stop(self) -> None:
        super()._stop()
        self._announce()

    async def _release(self) -> None:
        replica = self._replica
        self._announce()
        if replica.runtime.is_running():
            replica.stop()
            if self._cache:
                await self._transport.runtime.offload(replica.save)
                replica.runtime.at_exit.discard(replica.save)

    def _current(self) -> Replica:
        """Returns the replica. After a fork or the end of its event loop, this first catches up with the cluster."""
        if self._closed.is_set():
            return self._replica
        if self._preloaded_at is not None and is_preloading():
            if now() - self._preloaded_at > _PRELOADED_SECONDS:
                self._preload()
        elif not self._is_following():
            self._resume()
        if not self._replica.is_settled():
            run(self._replica.settle())
        return self._replica

    def _is_following(self) -> bool:
        return self._preloaded_at is None and self._replica.runtime.is_running()

    def _preload(self) -> None:
        try:
            if now() - self._replica.confirmed_at > _PRELOADED_SECONDS:
                run(self._replica.load())
        except BalsaError as error:
            self._replica.fail(error)
        self._preloaded_at = now()

    def _resume(self) -> None:
        """Follows the cluster in a thread, because the reader may have no event loop."""
        with self._transport.local.mutex:
            if not self._is_following():
                replica = Replica(self._transport.blocking(), self.prefix, self._cache, self._announce)
                replica.state, replica.confirmed_at = self._replica.state, self._replica.confirmed_at
                replica.start()
                self._replica, self._preloaded_at = replica, None

    def _announce(self) -> None:
        changed, self._changed = self._changed, self._transport.event()
        changed.set()
