"""Keys that exist for as long as their process does."""

import contextlib
from collections.abc import Awaitable, Callable
from typing import Any

from ._errors import BalsaError, Conflict, LeaseLost
from ._items import Item
from ._leases import RENEWALS_PER_TTL, Lease
from ._resource import Resource
from ._retries import Retries
from ._transport import Transport

#: Sets the key to a value with a content type, if it has a revision, and attaches it to a lease.
Write = Callable[[Any, str | None, int, Lease], Awaitable[object]]


class _OwnLease(Lease):
    def _report_renewal(self) -> None:
        """Reports nothing, because a renewal does not prove that the key exists."""


class Registration(Resource):
    """A key that exists until this is closed or the process dies. If it is deleted or expires, it is written again, with the last
    value that this client has put. With a shared lease, it ends when that lease is lost.
    """

    def __init__(
        self, transport: Transport, key: str, expiry: float | Lease, read: Callable[[], Awaitable[Item | None]], write: Write
    ) -> None:
        super().__init__(transport)
        self._key, self._read, self._write = key, read, write
        self._value: tuple[Any, str | None] = None, None
        self._sharing = expiry._share() if isinstance(expiry, Lease) else None
        self._lease = expiry if isinstance(expiry, Lease) else Lease(transport, expiry)
        self._retries = Retries(f"the key {key!r} cannot be kept registered", f"the key {key!r} is registered again")

    @property
    def is_registered(self) -> bool:
        return self._is_open_here() and not self._lease.is_lost

    def _lease_id(self) -> int:
        return self._lease.id

    def _remember(self, value: Any, content_type: str | None) -> None:
        self._value = value, content_type

    async def _start(self, value: Any) -> Registration:
        self._remember(value, None)
        if self._sharing:
            self._sharing.users.add(self)
            self._sharing.abandoned_keys.discard(self._key)
            await self._take_over(self._lease)
        else:
            await self._register()
        self._transport.key_owners[self._key] = self
        self._cancel = self._transport.runtime.spawn(self._keep_registered())
        return self

    async def _register(self) -> None:
        """Writes the key with a new lease."""
        lease = _OwnLease(self._transport, self._lease.ttl, ends_at_exit=True, retries=self._retries)
        try:
            await lease._grant()
            await self._take_over(lease)
        except BaseException:
            await lease.aclose()
            raise
        self._lease._at_exit.discard(self._lease._exit)
        self._lease = lease
        if self._closed.is_set():
            await lease.aclose()

    async def _take_over(self, lease: Lease) -> None:
        """Creates the key, or replaces an earlier registration. A permanent key would be deleted with the lease."""
        revision = 0
        while True:
            with contextlib.suppress(Conflict):
                await self._write(*self._value, revision, lease)
                return
            item = await self._read()
            if item and item.lease is None:
                raise Conflict(
                    f"the key {self._key!r} exists without a lease, and would be deleted with the registration; delete it, or "
                    "register another key",
                    "precondition_failed",
                )
            revision = item.revision if item else 0

    async def _keep_registered(self) -> None:
        while True:
            is_lost = await self._wait_for_loss()
            if not (self._is_open_here() and self._lease._is_open_here()) or (is_lost and self._sharing):
                return

            try:
                await (self._register() if is_lost else self._rewrite_if_deleted())
            except LeaseLost:
                continue
            except Exception as error:
                if not self._closed.is_set():
                    self._retries.failed(error)
                await self._closed.wait_for(self._retries.pause)
                continue
            self._retries.succeeded()

    async def _wait_for_loss(self) -> bool:
        interval = self._lease.ttl / RENEWALS_PER_TTL
        if not self._sharing:
            return await self._lease.await_lost(interval)
        await self._closed.wait_for(interval)
        return self._lease.is_lost

    async def _rewrite_if_deleted(self) -> None:
        with contextlib.suppress(Conflict):
            await self._write(*self._value, 0, self._lease)

    async def _release(self) -> None:
        owner = self._transport.key_owners.get(self._key)
        try:
            if not self._sharing:
                await self._lease.aclose()
            elif not self._lease.is_lost and (owner is None or owner is self or owner._lease_id() != self._lease.id):
                self._sharing.abandoned_keys.add(self._key)
                with contextlib.suppress(BalsaError):  # the lease tries again
                    await self._sharing.delete_abandoned(self._key, self._lease._time_left())
        finally:
            self._transport.disown(self._key, self)
            if self._sharing:
                self._sharing.users.discard(self)
