"""The clock, events and queues, for threads and tasks alike.

A signal handler can use the client in the middle of any other call, so this package has only reentrant mutexes.
"""

import asyncio
import contextlib
import threading
import time
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from typing import cast

_CLOCK = getattr(time, "CLOCK_BOOTTIME", None)


def now() -> float:
    """Reads a monotonic clock. Where possible, it includes suspends, during which leases keep expiring."""
    return time.monotonic() if _CLOCK is None else time.clock_gettime(_CLOCK)


def run[T](work: Awaitable[T]) -> T:
    """Completes a coroutine that blocks instead of suspending."""
    try:
        next(work.__await__())
    except StopIteration as done:
        return cast(T, done.value)
    raise RuntimeError("an asyncio client cannot be used in a blocking way")


def call_in(loop: asyncio.AbstractEventLoop, callback: Callable[[], object]) -> None:
    """Schedules a callback from any thread, unless the loop is closed."""
    with contextlib.suppress(RuntimeError):
        (loop.call_soon if asyncio._get_running_loop() is loop else loop.call_soon_threadsafe)(callback)


class _ThreadWaiter:
    def __init__(self) -> None:
        self._gate = threading.Lock()
        self._gate.acquire()

    def wake(self) -> None:
        with contextlib.suppress(RuntimeError):  # already woken
            self._gate.release()

    async def wait(self, timeout: float | None) -> None:
        self._gate.acquire(timeout=-1 if timeout is None else min(max(timeout, 0), threading.TIMEOUT_MAX))


class _TaskWaiter:
    def __init__(self) -> None:
        self._woken: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def wake(self) -> None:
        call_in(self._woken.get_loop(), self._woken.cancel)

    async def wait(self, timeout: float | None) -> None:
        await asyncio.wait([self._woken], timeout=timeout)


class Event:
    """A flag that any thread, event loop or signal handler can set. `blocks` tells whether threads or tasks wait for it."""

    def __init__(self, blocks: bool) -> None:
        self._blocks = blocks
        self._is_set = False
        self._waiters: set[_ThreadWaiter | _TaskWaiter | Event] = set()

    def set(self) -> None:
        self._is_set = True
        for waiter in self._waiters.copy():
            waiter.wake()

    wake = set

    def is_set(self) -> bool:
        return self._is_set

    def link(self, other: Event) -> None:
        """Sets another event with this one, until `unlink`."""
        self._waiters.add(other)
        if self._is_set:
            other.set()

    def unlink(self, other: Event) -> None:
        self._waiters.discard(other)

    async def wait_for(self, timeout: float | None) -> bool:
        """Waits until the event is set, and returns whether it is."""
        waiter = _ThreadWaiter() if self._blocks else _TaskWaiter()
        try:
            self._waiters.add(waiter)
            if not self._is_set:
                await waiter.wait(timeout)
        finally:
            self._waiters.discard(waiter)
        return self._is_set


class Queue:
    """Admits a limited number of callers at a time, in order. Each brings an event, which is set when its turn comes."""

    def __init__(self, limit: float) -> None:
        self._limit = limit
        self._mutex = threading.RLock()
        self._admitted: set[Event] = set()
        self._waiting: OrderedDict[Event, None] = OrderedDict()

    async def enter(self, turn: Event, timeout: float) -> bool:
        """Returns whether the caller was admitted in time. It must `leave` in any case."""
        with self._mutex:
            if not turn.is_set():
                self._waiting[turn] = None
                self._admit()
        return turn.is_set() or await turn.wait_for(timeout)

    def leave(self, turn: Event) -> None:
        with self._mutex:
            self._waiting.pop(turn, None)
            self._admitted.discard(turn)
            self._admit()

    def _admit(self) -> None:
        while self._waiting and len(self._admitted) < self._limit:
            try:
                turn, _ = self._waiting.popitem(last=False)
            except KeyError:  # a signal handler has admitted the last caller meanwhile
                return
            self._admitted.add(turn)
            turn.set()
