"""Mirrors: local copies of the keys with a prefix, which stay current in the background."""

from __future__ import annotations

import os
import threading
from collections.abc import ItemsView, Iterator, Mapping, ValuesView
from typing import Any

from ._errors import BalsaError, ClusterChanged, Compacted, NotApplied
from ._ranges import read_range
from ._resource import Resource, log
from ._runtime import now, run
from ._transport import Transport
from ._watch import Change, Stream

_RETRY_PAUSE_SECONDS = 0.5
_PIN_SECONDS = 0.5


class Snapshot(Mapping[str, Any]):
    """The values of a mirror at one revision, by their keys without the prefix. Values are shared, so do not modify them."""

    def __init__(self, values: dict[str, Any], revision: int) -> None:
        self.revision = revision
        self._values = values

    def __getitem__(self, key: str) -> Any:
        return self._values[key]

    def __iter__(self) -> Iterator[str]:
        return iter(self._values)

    def __len__(self) -> int:
        return len(self._values)

    def __repr__(self) -> str:
        return f"Snapshot({self._values!r}, revision={self.revision})"


class _Pin:
    """The snapshot whose keys a thread has just listed.

    `dict(mirror)` lists the keys, and then looks them up one by one. To give it one revision, lookups that promptly follow the
    listing, with the same key objects in the same order, get the listed values.
    """

    def __init__(self, snapshot: Snapshot) -> None:
        self._items = iter(snapshot._values.items())
        self._until = now() + _PIN_SECONDS

    def take(self, key: str) -> tuple[str, Any] | None:
        item, time = next(self._items, None), now()
        if item is None or item[0] is not key or time > self._until:
            return None
        self._until = time + _PIN_SECONDS
        return item


class Mirror(Resource, Mapping[str, Any]):
    """The values under a prefix, by their keys without it. It survives compaction and restores, and keeps its last state during
    an outage. To read several keys at one revision, take a `snapshot`.
    """

    def __init__(self, transport: Transport, prefix: str) -> None:
        super().__init__(transport)
        self.prefix = prefix
        #: The reason why the mirror cannot follow the cluster at present.
        self.error: BalsaError | None = None
        self._mutex = threading.Lock()
        self._state = Snapshot({}, 0)
        # Whether a caller has `_state`, so that the next change must copy it.
        self._is_shared = False
        self._changed = transport.runtime.event()
        self._confirmed_at = now()
        self._stream: Stream | None = None
        self._thread = threading.local()

    @property
    def revision(self) -> int:
        """A revision at which the cluster had exactly these values."""
        return self._state.revision

    @property
    def staleness(self) -> float:
        """The seconds since the cluster last confirmed that the mirror was current. A healthy cluster does so every 5 s."""
        return now() - self._confirmed_at

    def snapshot(self) -> Snapshot:
        with self._reading():
            self._is_shared, self._thread.pin = True, None
            return self._state

    async def await_change(self, seen: Snapshot | None = None, timeout: float | None = None) -> Snapshot:
        """Waits for another state than `seen`, by default the current one. After `timeout` seconds, returns the unchanged one."""
        with self._reading():
            changed, is_current = self._changed, seen is None or seen is self._state
        if is_current:
            await changed.wait_for(timeout)
        if self._closed.is_set():
            raise BalsaError("the mirror is closed")
        return self.snapshot()

    def wait_change(self, seen: Snapshot | None = None, timeout: float | None = None) -> Snapshot:
        """The blocking form of `await_change`."""
        return self._block(lambda: self.await_change(seen, timeout))

    def __getitem__(self, key: str) -> Any:
        if pin := getattr(self._thread, "pin", None):
            if item := pin.take(key):
                return item[1]
            self._thread.pin = None
        with self._reading():
            return self._state[key]

    def __iter__(self) -> Iterator[str]:
        snapshot = self.snapshot()
        self._thread.pin = _Pin(snapshot)
        return iter(snapshot)

    def __len__(self) -> int:
        with self._reading():
            return len(self._state)

    def items(self) -> ItemsView[str, Any]:
        return self.snapshot().items()

    def values(self) -> ValuesView[Any]:
        return self.snapshot().values()

    def __repr__(self) -> str:
        return f"<Mirror of {self.prefix!r} at revision {self.revision}>"

    def _reading(self) -> threading.Lock:
        """Returns the mutex. A forked process has no background thread, so its first read starts one."""
        if self._pid != (pid := os.getpid()) and self._transport.runtime.blocks:
            previous, self._pid = self._pid, pid
            if previous != pid and not self._closed.is_set():
                was_changing, self._mutex, self._stream = self._mutex.locked(), threading.Lock(), None
                self._changed = self._transport.runtime.event()
                self._transport.runtime.spawn(self._follow(run(self._load()) if was_changing else None))
        return self._mutex

    async def _start(self) -> Mirror:
        self._cancel = self._transport.runtime.spawn(self._follow(await self._load()))
        return self

    async def _release(self) -> None:
        self._changed.set()
        if self._stream:
            self._stream.stop()

    async def _load(self) -> Stream:
        started = now()
        items, revision, cluster = await read_range(self._transport, {"prefix": self.prefix})
        if (expected := self._transport.settings.expected_cluster) not in (None, cluster):
            raise NotApplied(f"the endpoints belong to cluster {cluster}, not {expected}; after a restore, accept it and restart")
        with self._mutex:
            self._publish({item.key[len(self.prefix) :]: item.value for item in items}, revision)
        self._confirmed_at = started
        self._stream = Stream(self._transport, {"prefix": self.prefix}, revision, cluster)
        return self._stream

    async def _follow(self, stream: Stream | None) -> None:
        try:
            while not self._closed.is_set():
                try:
                    if stream is None:
                        stream = await self._load()
                    else:
                        self._apply(await stream.read())
                    self._confirmed_at, self.error = stream.confirmed_at or self._confirmed_at, None
                except (Compacted, ClusterChanged):
                    if stream:
                        await stream.disconnect()
                    stream = None
                except BalsaError as error:
                    if self.error is None and not self._closed.is_set():
                        log.warning("the mirror of %r keeps its last state: %s", self.prefix, error)
                    self.error = error
                    await self._closed.wait_for(_RETRY_PAUSE_SECONDS)
        finally:
            self.error = BalsaError("the mirror is closed")
            if stream:
                await stream.disconnect()

    def _apply(self, changes: list[Change]) -> None:
        if not changes:
            return
        with self._mutex:
            values = dict(self._state._values) if self._is_shared else self._state._values
            for change in changes:
                if change.item is None:
                    values.pop(change.key[len(self.prefix) :], None)
                else:
                    values[change.key[len(self.prefix) :]] = change.item.value
            self._publish(values, changes[-1].revision)

    def _publish(self, values: dict[str, Any], revision: int) -> None:
        self._state, self._is_shared = Snapshot(values, revision), False
        self._changed.set()
        if not self._closed.is_set():
            self._changed = self._transport.runtime.event()
