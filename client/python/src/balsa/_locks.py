"""Fair locks with fencing tokens. By default, each has its own lease, so revoking that lease cleans up after any failure."""

import contextlib
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote

from ._errors import BalsaError, LeaseLost, LockBusy, LockLost, NotApplied
from ._items import duration, path
from ._leases import Lease
from ._retries import Retries
from ._runtime import Lane
from ._sharing import owner_label
from ._transport import Call, Kind, Transport, post
from ._waiting import Queue, now

_WAIT_MAX_SECONDS = 365 * 86_400
# The time after the end of a wait in which the node's response can still arrive.
_GRACE_SECONDS = 1
# The pause between requests while a client of the etcd API holds the lock, behind which none can queue.
_POLL_SECONDS = 0.5
# How many of a client's callers wait in the cluster for one lock. Each costs a socket and renewals, so the others wait here.
_WAITERS_MAX = 32


@dataclass(frozen=True, slots=True)
class Holder:
    """The holder of a lock, with its fencing token. The libraries set `owner` to their host name and process ID."""

    token: int
    owner: str | None


class Lock(Lease):
    """A held lock. `is_lost` becomes true before the next holder can start, unless this process is paused or the lock is forced
    open. Pass the lock as `fence` to make a write safe in those cases too. A `with` block raises `LockLost` if it was lost.
    """

    _release_order = 0

    def __init__(self, transport: Transport, name: str, ttl: float, retries: Retries | None = None) -> None:
        retries = retries or Retries(
            f"the lease for the lock {name!r} cannot be renewed, so the lock will be lost",
            f"the lease for the lock {name!r} is renewed again",
        )
        super().__init__(transport, ttl, ends_at_exit=True, retries=retries)
        self.name = name
        #: The fencing token, which is greater than that of every earlier holder.
        self.token = 0
        self._path = path("locks", name)
        self._lane, self._turn = Lane.WAITER_RENEWAL, transport.event()
        # The request for the lock, once it was sent.
        self._request: Call | None = None

    async def _acquire(self, wait: float | None, shown: dict[str, Any]) -> Lock:
        wait = _WAIT_MAX_SECONDS if wait is None else min(wait, _WAIT_MAX_SECONDS)
        end = now() + wait
        queue = self._transport.local.waiters.setdefault(self.name, Queue(_WAITERS_MAX))
        try:
            if wait:
                await queue.enter(self._turn, wait)
            if not self._closed.is_set():
                await self._prepare(end)
            if self._closed.is_set():
                return self

            self.token = await self._request_until(end, shown)
            self._lane = Lane.RENEWAL
            if self.is_lost:
                raise LockLost(f"the lock {self.name!r} was lost before it could be used", "lock_lost")
            if shown:
                self._transport.key_owners[self.name] = self
            return self
        except BalsaError as error:
            raise self._not_acquired(error, self.id != 0 and self.is_lost, end) from None
        finally:
            queue.leave(self._turn)

    async def _prepare(self, end: float) -> None:
        """Provides the lease for the request."""
        await self._grant()

    async def _request_until(self, end: float, shown: dict[str, Any]) -> int:
        """Requests the lock, and returns its token."""
        while True:
            wait = max(end - now(), 0)
            call = post(Kind.WAIT if wait else Kind.WRITE, self._path, {"lease": self.id, "wait": duration(wait), **shown})
            call.headers["balsa-owner"] = quote(owner_label())
            call.lane = Lane.LASTING if wait else Lane.ORDINARY
            call.timeout, call.is_abandoned = wait + _GRACE_SECONDS if wait else None, lambda: self.is_lost
            self._request = call
            try:
                return int((await self._transport.json(call))["token"])
            except BalsaError as error:
                is_early = error.code == "lock_busy" and end - now() > 2 * _POLL_SECONDS
                if not is_early or await self.await_lost(_POLL_SECONDS):
                    raise

    def _lease_id(self) -> int:
        return self.id

    def _remember(self, value: Any, content_type: str | None) -> None:
        """Keeps nothing, because the key of an election is written only once."""

    def _stop(self) -> None:
        self._closed.set()
        self._lost.set()
        self._turn.set()
        if self._request:
            self._request.interrupt()

    async def _release(self) -> None:
        self._stop()
        try:
            await self._give_back()
        finally:
            self._transport.disown(self.name, self)

    async def _give_back(self) -> None:
        await super()._release()

    def _not_acquired(self, error: BalsaError, was_lost: bool, end: float) -> BalsaError:
        """Restates an error. The outcome is always known, because the request has been withdrawn or is about to be."""
        if error.code == "lock_busy" or (error.code == "lock_lost" and not was_lost and now() + _GRACE_SECONDS >= end):
            holder = "a client of the etcd API" if str(error).endswith("etcd API") else "another client"
            return LockBusy(f"{holder} holds the lock {self.name!r}", "lock_busy")
        if was_lost or error.code in ("lock_lost", "lease_not_found"):
            return LeaseLost(self._with_cause(f"the lease was lost while waiting for the lock {self.name!r}"), "lease_not_found")
        return error.__cause__ if isinstance(error.__cause__, NotApplied) else error

    async def _after_renewal(self, seconds: float) -> None:
        # The lease survives `balsa unlock`, so renewals do not prove that the lock is still held.
        if token := self.token:
            with contextlib.suppress(Exception):
                call = Call(Kind.READ, "GET", self._path, timeout=seconds / 2, lane=Lane.UPKEEP)
                holder = (await self._transport.json(call))["holder"]
                if holder is None or holder["token"] != token:
                    self._lost.set()

    def _error(self) -> LockLost:
        self._lost.set()
        return LockLost(self._with_cause(f"the lock {self.name!r} was lost"), "lock_lost")

    def _check_on_exit(self) -> None:
        if self.is_lost:
            raise self._error()


class SharedLock(Lock):
    """A lock that uses a lease of the caller, and is lost with it."""

    def __init__(self, transport: Transport, name: str, lease: Lease) -> None:
        super().__init__(transport, name, lease.ttl)
        self.id, self._lease, self._shared = lease.id, lease, lease._share()
        self._claimants = self._shared.turns.setdefault(name, Queue(1))
        self._claim_turn = transport.event()
        self._shared.users.add(self)

    @property
    def is_lost(self) -> bool:
        return not self._is_open_here() or self._lost.is_set() or self._lease.is_lost

    def _time_left(self) -> float:
        return self._lease._time_left()

    def _with_cause(self, loss: str) -> str:
        return self._lease._with_cause(loss)

    async def _prepare(self, end: float) -> None:
        """Waits until no other lock with this name uses the lease."""
        self._lease._lost.link(self._lost)
        self._lost.link(self._claim_turn)
        is_first = await self._claimants.enter(self._claim_turn, end - now())
        if self.is_lost:
            raise self._error()
        if not is_first:
            raise LockBusy("the lease already holds the lock", "lock_busy")
        self._shared.claims[self.name] = self

    def _lose(self) -> None:
        self._lost.set()
        self._drop_claim()
        self._claimants.leave(self._claim_turn)

    def _drop_claim(self) -> None:
        if self._shared.claims.get(self.name) is self:
            self._shared.claims.pop(self.name, None)

    async def _give_back(self) -> None:
        self._lease._lost.unlink(self._lost)
        self._drop_claim()
        try:
            # After a failure, the lease tries again.
            with contextlib.suppress(BalsaError):
                if self.token and not self._lease.is_lost:
                    await self._shared.release(self.name, self.token, self._time_left())
                elif self._request and not self._lease.is_lost:
                    await self._shared.reconcile_locks(self._time_left())
        finally:
            self._claimants.leave(self._claim_turn)
            self._shared.users.discard(self)


def new_lock(transport: Transport, name: str, expiry: float | Lease, retries: Retries | None = None) -> Lock:
    """Returns a lock with its own lease of this time to live, or with a shared one."""
    return SharedLock(transport, name, expiry) if isinstance(expiry, Lease) else Lock(transport, name, expiry, retries)
