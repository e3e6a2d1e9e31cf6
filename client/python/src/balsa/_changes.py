"""The keys that change in a mirror."""

from collections.abc import Awaitable, Callable
from typing import Protocol

from ._errors import BalsaError
from ._snapshot import Snapshot
from ._waiting import now


class _Source(Protocol):
    def snapshot(self) -> Snapshot: ...

    async def await_change(self, seen: Snapshot | None = None, timeout: float | None = None) -> Snapshot: ...

    def _block[T](self, work: Callable[[], Awaitable[T]]) -> T: ...


class Changes:
    """Sets of keys, for `for` or `async for`: first all keys, and then those whose values have changed since the previous set.

    The iteration ends when the mirror is closed.
    """

    def __init__(self, mirror: _Source, timeout: float | None) -> None:
        self._mirror, self._timeout = mirror, timeout
        self._seen: Snapshot | None = None

    def __aiter__(self) -> Changes:
        return self

    async def __anext__(self) -> set[str]:
        if self._seen is None:
            self._seen = self._mirror.snapshot()
            return set(self._seen)

        end = None if self._timeout is None else now() + self._timeout
        while True:
            try:
                current = await self._mirror.await_change(self._seen, None if end is None else end - now())
            except BalsaError:
                raise StopAsyncIteration from None
            changed, self._seen = current._keys_changed_since(self._seen), current
            if changed or (end is not None and now() >= end):
                return changed

    def __iter__(self) -> Changes:
        return self

    def __next__(self) -> set[str]:
        try:
            return self._mirror._block(self.__anext__)
        except StopAsyncIteration:
            raise StopIteration from None
