"""The leader loop: campaigns, works while it leads, and campaigns again after a loss."""

import asyncio
import inspect
import threading
from collections.abc import Callable
from typing import Any

from ._errors import BalsaError, ClusterChanged, LeaseLost, LockLost, OutcomeUnknown, Unavailable
from ._leases import Lease
from ._locks import Lock, new_lock
from ._resource import Resource
from ._retries import Retries
from ._transport import Transport
from ._waiting import now


class Candidate(Resource):
    """Closing it ends the loop. The lock is released only after the work has stopped."""

    _release_order = 1

    def __init__(self, transport: Transport, name: str, value: Any, expiry: float | Lease) -> None:
        super().__init__(transport)
        self._name, self._value, self._expiry = name, value, expiry
        # When the work was told to stop.
        self._stopped_at: float | None = None
        self._lock: Lock | None = None
        # Only a renewal counts as a success. Work that fails at once would otherwise be reported after every campaign.
        self._retries = Retries(
            f"the campaign or the work for {name!r} is interrupted", f"the campaign or the work for {name!r} has resumed"
        )
        self._thread, self._ended = threading.get_ident(), transport.event()

    async def run(self, work: Callable[[Lock], Any]) -> Any:
        try:
            while self._is_open_here():
                lock = self._lock = new_lock(self._transport, self._name, self._expiry, self._retries)
                try:
                    await lock._acquire(None, {"key": self._name, "value": self._value})
                    if self._is_open_here():
                        result = await self._work(work, lock)
                        lock._check_on_exit()
                        return result
                except Exception as error:
                    if self._closed.is_set() and isinstance(error, BalsaError):
                        break
                    if isinstance(self._expiry, Lease) and self._expiry.is_lost:
                        raise LeaseLost(f"the lease of the campaign for {self._name!r} was lost", "lease_not_found") from error
                    # An empty replacement of the cluster is an outage, which a restore ends.
                    is_replaced = isinstance(error, ClusterChanged) and self._transport.lineage.current is not None
                    if not (is_replaced or _is_temporary(error) or (lock.token and lock.is_lost)):
                        raise
                    self._retries.failed(error)
                finally:
                    await lock.aclose()
                await self._closed.wait_for(self._retries.pause)
            return None
        finally:
            self._ended.set()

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

    def _stop(self) -> None:
        super()._stop()
        self._stopped_at = self._stopped_at or now()
        if self._lock and self._lock.token:
            self._lock._resign()
        elif self._lock:
            self._lock._stop()

    async def _release(self) -> None:
        self._stop()
        if self._lock and self._lock.token and self._stopped_at:
            # The work cannot stop while a signal handler has interrupted it.
            if not (self._is_inherited() or (self._transport.blocks and threading.get_ident() == self._thread)):
                await self._ended.wait_for(self._stopped_at + self._lock.ttl - now())
        elif self._lock:
            await self._lock.aclose()


def _is_temporary(error: BaseException) -> bool:
    if isinstance(error, BalsaError):
        return isinstance(error, Unavailable | OutcomeUnknown | LockLost | LeaseLost) or error.code == "storage_full"
    return isinstance(error, BaseExceptionGroup) and all(map(_is_temporary, error.exceptions))  # raised by a task group
