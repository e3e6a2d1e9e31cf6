"""A client's connections and background work, for the threads of one process or the tasks of one event loop."""

import abc
import asyncio
import atexit
import contextlib
import enum
import functools
import math
import multiprocessing.util
import ssl
import threading
import weakref
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any

from ._endpoints import Endpoint
from ._http import Connection
from ._process import ProcessId, process_id
from ._sockets import Socket, TaskSocket, ThreadSocket
from ._waiting import Queue, call_in, now, run

_IDLE_CONNECTIONS_MAX = 64
_RECEIVE_BYTES = 256 << 10
# The longest delay that cleaning up adds to the end of a process or an event loop.
_EXIT_SECONDS = 2
_all: set[weakref.ref[Runtime]] = set()


class Lane(enum.IntEnum):
    """A class of calls with its own queue and connections, so that no other class can delay it."""

    ORDINARY = enum.auto()
    RENEWAL = enum.auto()
    WAITER_RENEWAL = enum.auto()  # for locks that are not held yet
    UPKEEP = enum.auto()  # releases, checks of locks, and reads for mirrors
    LASTING = enum.auto()  # streams, and waits for locks


_CALLS_MAX = {Lane.ORDINARY: 64, Lane.RENEWAL: 128, Lane.WAITER_RENEWAL: 32, Lane.UPKEEP: 16, Lane.LASTING: math.inf}


class Runtime(abc.ABC):
    def __init__(self, tls: ssl.SSLContext) -> None:
        self.queues = {lane: Queue(limit) for lane, limit in _CALLS_MAX.items()}
        #: Blocking functions that run at the end of the process or the event loop. Their argument is a deadline.
        self.at_exit: set[Callable[[float], None]] = set()
        self._tls, self._process = tls, process_id()
        self._idle: dict[Lane, list[Connection]] = {lane: [] for lane in Lane}
        self._is_closed = False
        _all.add(weakref.ref(self, _all.discard))
        _prepare_exit(self._process)

    def is_running(self) -> bool:
        """Returns whether the background work still runs, and does so in this process."""
        return self._process == process_id()

    def take(self, lane: Lane, endpoint: Endpoint) -> Connection:
        """Returns an idle connection to an endpoint, or a new one."""
        while True:
            try:
                connection = self._idle[lane].pop()
            except IndexError:
                return self.new_connection(endpoint)
            if connection.endpoint is endpoint and connection.is_reusable():
                return connection
            connection.close()

    def new_connection(self, endpoint: Endpoint) -> Connection:
        return Connection(endpoint, self._new_socket(), self._tls)

    def put_back(self, lane: Lane, connection: Connection) -> None:
        if self._is_closed or len(self._idle[lane]) >= _IDLE_CONNECTIONS_MAX:
            connection.close()
        else:
            self._idle[lane].append(connection)

    async def close(self) -> None:
        """Closes the idle connections, and each other one when its call ends."""
        self._is_closed = True
        for idle in self._idle.values():
            with contextlib.suppress(IndexError):
                while True:
                    idle.pop().close()

    def exit(self, deadline: float) -> None:
        while self.at_exit and self._process == process_id():
            self.at_exit.pop()(deadline)

    @abc.abstractmethod
    def spawn(self, work: Coroutine[Any, Any, None]) -> Callable[[], object]:
        """Starts background work, and returns a function that cancels it if the runtime can do that."""

    @abc.abstractmethod
    async def shield(self, work: Coroutine[Any, Any, None]) -> None:
        """Does work that continues if the caller is cancelled."""

    @abc.abstractmethod
    async def offload[T](self, work: Callable[[], T]) -> T:
        """Does work that blocks, without blocking other callers."""

    @abc.abstractmethod
    def _new_socket(self) -> Socket: ...


class ThreadRuntime(Runtime):
    def spawn(self, work: Coroutine[Any, Any, None]) -> Callable[[], object]:
        def main() -> None:
            run(work)
            if not self.is_running():
                threading.Event().wait()  # a thread of gevent that has survived a fork cannot end without an error

        threading.Thread(target=main, name="balsa", daemon=True).start()
        return lambda: None

    async def shield(self, work: Coroutine[Any, Any, None]) -> None:
        await work

    async def offload[T](self, work: Callable[[], T]) -> T:
        return work()

    def _new_socket(self) -> Socket:
        return ThreadSocket()


class TaskRuntime(Runtime):
    def __init__(self, tls: ssl.SSLContext) -> None:
        super().__init__(tls)
        self._loop = asyncio.get_running_loop()
        self._tasks: set[asyncio.Future[Any]] = set()
        self._sockets: weakref.WeakSet[Socket] = weakref.WeakSet()
        self._buffer = memoryview(bytearray(_RECEIVE_BYTES))
        self._lifetime = self._live()
        run(anext(self._lifetime))

    def is_running(self) -> bool:
        return super().is_running() and not self._loop.is_closed()

    def spawn(self, work: Coroutine[Any, Any, None]) -> Callable[[], object]:
        task = self._start(work)
        return lambda: call_in(self._loop, task.cancel)

    async def shield(self, work: Coroutine[Any, Any, None]) -> None:
        await asyncio.shield(self._start(work))

    async def offload[T](self, work: Callable[[], T]) -> T:
        return await asyncio.to_thread(work)

    async def close(self) -> None:
        await super().close()
        # A task that waits here must not be waited for.
        self._tasks -= {asyncio.current_task()}
        deadline = now() + _EXIT_SECONDS
        while self._tasks and now() < deadline:
            await asyncio.wait(self._tasks, timeout=deadline - now())

    def _new_socket(self) -> Socket:
        socket = TaskSocket(self._buffer, self._track)
        self._sockets.add(socket)
        return socket

    def _start[T](self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        task = self._loop.create_task(work)
        self._track(task)
        return task

    def _track(self, work: asyncio.Future[Any]) -> None:
        """Makes `close` and the end of the event loop wait for some work."""
        self._tasks.add(work)
        work.add_done_callback(self._forget)

    def _forget(self, work: asyncio.Future[Any]) -> None:
        self._tasks.discard(work)
        if not work.cancelled():
            work.exception()  # the caller of shielded work may have been cancelled

    async def _live(self) -> AsyncIterator[None]:
        """Cleans up when the loop ends. asyncio has no hook for that, but it closes the asynchronous generators last."""
        try:
            yield
        finally:
            if self.is_running():
                self.exit(now() + _EXIT_SECONDS)
                for socket in self._sockets:
                    socket.close()
                if self._tasks:
                    await asyncio.wait(self._tasks, timeout=_EXIT_SECONDS)


@atexit.register
def _exit() -> None:
    deadline = now() + _EXIT_SECONDS
    for reference in _all.copy():
        if runtime := reference():
            runtime.exit(deadline)


@functools.cache
def _prepare_exit(_: ProcessId) -> None:
    """A process of `multiprocessing` skips `atexit`. Its own hook runs before its threads have ended, which may hold locks."""

    def exit_if_alone() -> None:
        if sum(not thread.daemon for thread in threading.enumerate()) == 1:
            _exit()

    if multiprocessing.parent_process():
        multiprocessing.util.Finalize(None, exit_if_alone, exitpriority=-1)
