"""The I/O that the protocol needs, for asyncio and for threads."""

import asyncio
import contextlib
import socket
import ssl
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from typing import Any, Protocol, TypeVar, cast

import httpx

T = TypeVar("T")
_LIMITS = httpx.Limits(max_connections=None, max_keepalive_connections=64)
_CLOCK = getattr(time, "CLOCK_BOOTTIME", None)


def now() -> float:
    """Reads a monotonic clock. Where possible, it includes suspends, during which leases keep expiring."""
    return time.monotonic() if _CLOCK is None else time.clock_gettime(_CLOCK)


def run(work: Awaitable[T]) -> T:
    """Completes a coroutine that uses the `ThreadRuntime`, and so never suspends."""
    try:
        next(work.__await__())
    except StopIteration as done:
        return cast(T, done.value)
    raise RuntimeError("an asyncio client cannot be used in a blocking way")


class Event(Protocol):
    def set(self) -> None: ...

    def is_set(self) -> bool: ...

    async def wait_for(self, timeout: float | None) -> bool:
        """Waits until the event is set, and returns whether it is."""


class Runtime(Protocol):
    blocks: bool

    async def send(self, request: httpx.Request, stream: bool) -> httpx.Response: ...

    def chunks(self, response: httpx.Response) -> AsyncIterator[bytes]: ...

    async def close_response(self, response: httpx.Response) -> None: ...

    def interrupt(self, response: httpx.Response) -> None:
        """Ends another thread's or task's wait for the next chunk."""

    def event(self) -> Event: ...

    def spawn(self, work: Coroutine[Any, Any, None]) -> Callable[[], object]:
        """Starts background work, and returns a function that cancels it if the runtime can do that."""

    async def close(self) -> None: ...


def _shut_down(response: httpx.Response) -> None:
    connection = response.extensions["network_stream"].get_extra_info("socket")
    if connection is not None and not response.is_closed:
        # A duplicate bypasses the TLS layer, which another thread is using.
        with contextlib.suppress(OSError), socket.fromfd(connection.fileno(), connection.family, connection.type) as duplicate:
            duplicate.shutdown(socket.SHUT_RDWR)


class _TaskEvent(asyncio.Event):
    async def wait_for(self, timeout: float | None) -> bool:
        waiting = asyncio.ensure_future(self.wait())
        try:
            await asyncio.wait([waiting], timeout=timeout)
        finally:
            waiting.cancel()
        return self.is_set()


class TaskRuntime:
    blocks = False

    def __init__(self, tls: ssl.SSLContext) -> None:
        self._http = httpx.AsyncHTTPTransport(verify=tls, limits=_LIMITS)
        self._tasks: set[asyncio.Task[None]] = set()

    async def send(self, request: httpx.Request, stream: bool) -> httpx.Response:
        response = await self._http.handle_async_request(request)
        if not (stream and response.is_success):
            try:
                await response.aread()
            finally:
                await response.aclose()
        return response

    def chunks(self, response: httpx.Response) -> AsyncIterator[bytes]:
        return response.aiter_bytes()

    async def close_response(self, response: httpx.Response) -> None:
        await response.aclose()

    def interrupt(self, response: httpx.Response) -> None:
        _shut_down(response)

    def event(self) -> Event:
        return _TaskEvent()

    def spawn(self, work: Coroutine[Any, Any, None]) -> Callable[[], object]:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task.cancel

    async def close(self) -> None:
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self._http.aclose()


class _ThreadEvent(threading.Event):
    async def wait_for(self, timeout: float | None) -> bool:
        return self.wait(None if timeout is None else min(timeout, threading.TIMEOUT_MAX))


class ThreadRuntime:
    blocks = True

    def __init__(self, tls: ssl.SSLContext) -> None:
        self._http = httpx.HTTPTransport(verify=tls, limits=_LIMITS)
        self._mutex = threading.Lock()
        self._active: set[httpx.Request] = set()
        self._is_closed = False

    async def send(self, request: httpx.Request, stream: bool) -> httpx.Response:
        with self._mutex:
            self._active.add(request)
        try:
            response = self._http.handle_request(request)
            response.request = request
            if stream and response.is_success:
                return response
            with contextlib.closing(response):
                response.read()
        except BaseException:
            self._finish(request)
            raise
        self._finish(request)
        return response

    def _finish(self, request: httpx.Request | None) -> None:
        """Closes the connections once all are idle, so that no thread uses a descriptor that another file has reused."""
        with self._mutex:
            if request:
                self._active.discard(request)
            if self._is_closed and not self._active:
                self._http.close()

    def chunks(self, response: httpx.Response) -> AsyncIterator[bytes]:
        return _Chunks(response)

    async def close_response(self, response: httpx.Response) -> None:
        response.close()
        self._finish(response.request)

    def interrupt(self, response: httpx.Response) -> None:
        _shut_down(response)

    def event(self) -> Event:
        return _ThreadEvent()

    def spawn(self, work: Coroutine[Any, Any, None]) -> Callable[[], object]:
        threading.Thread(target=run, args=(work,), name="balsa", daemon=True).start()
        return lambda: None

    async def close(self) -> None:
        self._is_closed = True
        self._finish(None)


class _Chunks(AsyncIterator[bytes]):
    """A blocking response body. Unlike an asynchronous generator, it needs no event loop for its cleanup."""

    def __init__(self, response: httpx.Response) -> None:
        self._chunks = response.iter_bytes()

    async def __anext__(self) -> bytes:
        if (chunk := next(self._chunks, None)) is None:
            raise StopAsyncIteration
        return chunk
