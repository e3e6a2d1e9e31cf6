"""The base of everything that must be closed, and the result of the methods that open it."""

import functools
import logging
from collections.abc import Awaitable, Callable, Coroutine, Generator
from types import TracebackType
from typing import Any, Concatenate, Generic, ParamSpec, TypeVar

from ._runtime import run
from ._transport import Transport

log = logging.getLogger("balsa")
P = ParamSpec("P")
R = TypeVar("R", bound="Resource")
T = TypeVar("T")


class Resource:
    """Use `with` and `close` for a resource of a blocking client, and `async with` and `aclose` for one of an asyncio client."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._closed = transport.runtime.event()
        self._cancel: Callable[[], object] = lambda: None
        self._on_close: Callable[[], object] = lambda: None

    async def aclose(self) -> None:
        if not self._closed.is_set():
            self._closed.set()
            self._on_close()
            self._cancel()
            await self._release()

    def close(self) -> None:
        self._block(self.aclose)

    async def _release(self) -> None:
        """Frees what the resource holds, after its background work was told to stop."""

    def _check_on_exit(self) -> None:
        """Raises an error if the block must not end as a success."""

    def _block(self, work: Callable[[], Awaitable[T]]) -> T:
        if not self._transport.runtime.blocks:
            raise RuntimeError("this belongs to an asyncio client; use `async with`, `async for`, `aclose` or `await_…`")
        return run(work())

    async def __aenter__(self: R) -> R:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        try:
            if error is None and not self._closed.is_set():
                self._check_on_exit()
        finally:
            await self.aclose()

    def __enter__(self: R) -> R:
        return self._block(self.__aenter__)

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        run(self.__aexit__(kind, error, trace))


class Opening(Generic[R]):
    """A resource that is not open yet. Use it with `await` or `async with`."""

    def __init__(self, work: Coroutine[Any, Any, R]) -> None:
        self._work = work

    def __await__(self) -> Generator[Any, None, R]:
        return self._work.__await__()

    async def __aenter__(self) -> R:
        self._resource = await self._work
        return self._resource

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        await self._resource.__aexit__(kind, error, trace)


class Owner:
    """The open resources of a client, which it closes when it is closed."""

    def __init__(self) -> None:
        self._resources: dict[int, tuple[int, Resource]] = {}

    def _adopt(self, resource: R) -> R:
        self._resources[id(resource)] = (resource._transport.pid, resource)
        resource._on_close = lambda: self._resources.pop(id(resource), None)
        return resource

    async def _close_resources(self, pid: int) -> None:
        for opened_by, resource in reversed(list(self._resources.values())):
            if opened_by == pid:  # a forked process must not release its parent's locks
                await resource.aclose()


C = TypeVar("C", bound=Owner)


def opens(method: Callable[Concatenate[C, P], Coroutine[Any, Any, R]]) -> Callable[Concatenate[C, P], Opening[R]]:
    """Lets the result of a method be used with `async with`, and ties it to its client."""

    @functools.wraps(method)
    def opening(owner: C, /, *args: P.args, **kwargs: P.kwargs) -> Opening[R]:
        async def work() -> R:
            return owner._adopt(await method(owner, *args, **kwargs))

        return Opening(work())

    return opening
