"""The leader loop: campaigns, works while it leads, and campaigns again after a loss."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable
from typing import Any

from ._errors import BalsaError, LeaseLost, LockLost, OutcomeUnknown, Unavailable
from ._locks import Lock
from ._resource import Resource, log
from ._transport import Transport

_CAMPAIGN_PAUSE_SECONDS = 0.5


class Candidate(Resource):
    """Closing it ends the loop. The lock is released only after the work has stopped."""

    def __init__(self, transport: Transport, name: str, value: Any, ttl: float) -> None:
        super().__init__(transport)
        self._name, self._value, self._ttl = name, value, ttl
        self._lock: Lock | None = None

    async def run(self, work: Callable[[Lock], Any]) -> Any:
        while self._is_open_here():
            lock = self._lock = Lock(self._transport, self._name, self._ttl)
            try:
                async with lock:
                    await lock._acquire(None, {"key": self._name, "value": self._value})
                    if self._is_open_here():
                        result = await self._work(work, lock)
                        lock._check_on_exit()
                        return result
            except BalsaError as error:
                if self._closed.is_set():
                    break
                is_outage = isinstance(error, Unavailable | OutcomeUnknown) or error.code == "storage_full"
                if not (is_outage or isinstance(error, LockLost | LeaseLost)):
                    raise
                log.warning("campaigning for %r again: %s", self._name, error)
            await self._closed.wait_for(_CAMPAIGN_PAUSE_SECONDS)
        return None

    async def _work(self, work: Callable[[Lock], Any], lock: Lock) -> Any:
        result = work(lock)
        if inspect.isawaitable(result) == self._transport.blocks:
            raise TypeError("`work` must be a coroutine function for an asyncio client, and a plain one for a blocking client")
        if self._transport.blocks:
            return result
        working, lost = asyncio.ensure_future(result), asyncio.ensure_future(lock.await_lost())
        cancellation: asyncio.CancelledError | None = None
        try:
            await asyncio.wait([working, lost], return_when=asyncio.FIRST_COMPLETED)
        except asyncio.CancelledError as error:
            cancellation = error
        lost.cancel()
        while working.cancel():
            try:
                await asyncio.wait([working])
            except asyncio.CancelledError as error:
                cancellation = error
        if cancellation:
            raise cancellation
        if working.cancelled():
            raise lock._error()
        return working.result()

    async def _release(self) -> None:
        if self._lock and self._lock.token:
            self._lock._lost.set()
        elif self._lock:
            await self._lock.aclose()
