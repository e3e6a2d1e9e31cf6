"""The base of everything that must be closed, and the result of the methods that open it."""

import functools
import logging
from collections.abc import Awaitable, Callable, Coroutine, Generator
from types import TracebackType
from typing import Any, Concatenate, Self

from ._errors import NotApplied
from ._process import process_id
from ._transport import Transport
from ._waiting import run

log = logging.getLogger("balsa")


class Resource:
    """Use `with` and `close` for a resource of a blocking client, and `async with` and `aclose` for one of an asyncio client."""

    #: A client releases the resources with lower numbers first.
    _release_order = 0

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._process = process_id()
        self._closed = transport.event()
        self._is_released = False
        self._cancel: Callable[[], object] = lambda: None
        self._on_close: Callable[[], object] = lambda: None

    async def aclose(self) -> None:
        self._closed.set()
        if not self._is_released:
            await self._end()

    def close(self) -> None:
        self._block(self.aclose)

    async def _end(self) -> None:
        async def release() -> None:
            await self._release()
            self._on_close()  # only now, so that closing the client repeats an interrupted release
            self._is_released = True

        self._cancel()
        await self._transport.runtime.shield(release())

    def _is_inherited(self) -> bool:
        """Returns true in a forked process, which must neither renew nor release its parent's locks."""
        return self._process != process_id()

    def _is_open_here(self) -> bool:
        return not (self._is_inherited() or self._closed.is_set())

    def _stop(self) -> None:
        """Tells the background work and the resource's users to stop, without waiting for them."""
        self._closed.set()

    async def _release(self) -> None:
        """Frees what the resource holds, after its background work was told to stop."""

    def _check_on_exit(self) -> None:
        """Raises an error if the block must not end as a success."""

    def _block[T](self, work: Callable[[], Awaitable[T]]) -> T:
        if not self._transport.blocks:
            raise RuntimeError("this belongs to an asyncio client; use `async with`, `async for`, `aclose` or `await_…`")
        return run(work())

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        try:
            if error is None and self._is_open_here():
                self._check_on_exit()
        finally:
            await self.aclose()

    def __enter__(self) -> Self:
        return self._block(self.__aenter__)

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        run(self.__aexit__(kind, error, trace))


class Opening[R: Resource]:
    """A resource that is not open yet. Use it with `await` or `async with`."""

    def __init__(self, work: Callable[[], Coroutine[Any, Any, R]]) -> None:
        self._work = work

    def __await__(self) -> Generator[Any, None, R]:
        return self._work().__await__()

    async def __aenter__(self) -> R:
        self._resource = await self._work()
        return self._resource

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        await self._resource.__aexit__(kind, error, trace)


class Owner:
    """The open resources of a client, which it closes when it is closed."""

    def __init__(self) -> None:
        self._resources: dict[int, Resource] = {}

    def _own[R: Resource](self, resource: R) -> R:
        resource._on_close = lambda: self._resources.pop(id(resource), None)
        self._resources[id(resource)] = resource
        return resource

    async def _open[R: Resource](self, resource: R, start: Callable[[R], Awaitable[object]]) -> R:
        """Starts a resource. Closing the client also ends the start."""
        try:
            await start(self._own(resource))
            if not resource._closed.is_set():
                return resource
        except BaseException as error:
            if not resource._closed.is_set() or not isinstance(error, Exception):
                await resource.aclose()
                raise
        await resource._end()  # the start may have created more since the resource was closed
        raise NotApplied("the client is closed")

    async def _close_resources(self) -> None:
        """Stops all resources before it waits for any, so that their times to stop do not add up."""
        while resources := list(self._resources.values())[::-1]:
            resources.sort(key=lambda resource: resource._release_order)
            for resource in resources:
                resource._stop()
            for resource in resources:
                await resource.aclose()


def opens[C: Owner, **P, R: Resource](
    method: Callable[Concatenate[C, P], Coroutine[Any, Any, R]],
) -> Callable[Concatenate[C, P], Opening[R]]:
    """Lets the result of a method be used with `async with`."""

    @functools.wraps(method)
    def opening(owner: C, /, *args: P.args, **kwargs: P.kwargs) -> Opening[R]:
        return Opening(lambda: method(owner, *args, **kwargs))

    return opening
