"""Leases that renew themselves.

A lease counts as valid from when its last confirmed renewal was sent, so it ends here before it does in the cluster. Once it
has ended, it stays lost.
"""

import threading

from ._errors import BalsaError, Denied, LeaseLost
from ._items import duration
from ._resource import Resource, log
from ._retries import Retries
from ._runtime import Lane
from ._sharing import Sharing
from ._transport import Call, Kind, Transport, idempotency_key, post
from ._waiting import now, run

RENEWALS_PER_TTL = 3
# The part of the time to live that is relied on. The rest allows for late timers and for clocks that drift.
_TRUSTED_SHARE = 0.9
_RETRY_PAUSE_SECONDS = 0.1


class Lease(Resource):
    """A lease that is renewed until it is closed. That deletes its keys, and closes the locks and registrations that share it."""

    # The work of a leader may still need the lease.
    _release_order = 2

    def __init__(self, transport: Transport, ttl: float, ends_at_exit: bool = False, retries: Retries | None = None) -> None:
        super().__init__(transport)
        self.id = 0
        self.ttl = ttl
        self._mutex = threading.RLock()
        self._valid_until = 0.0
        self._lane = Lane.RENEWAL
        self._is_resigning = False
        self._lost = transport.event()
        self._at_exit = transport.runtime.at_exit if ends_at_exit else set()
        # A helper that owns this lease passes its own `retries`, so that both report a failure only once.
        self._retries = retries or Retries(
            "a lease cannot be renewed, so it will expire with its keys", "a lease is renewed again"
        )
        # The error of the last renewal, if it has failed.
        self._failure: Exception | None = None
        self._sharing: Sharing | None = None

    @property
    def is_lost(self) -> bool:
        """Whether it may have expired, is closed, or belongs to the process from which this one was forked."""
        if not self._is_open_here():
            return True
        with self._mutex:
            if now() >= self._valid_until:
                self._lost.set()
            return self._lost.is_set()

    async def await_lost(self, timeout: float | None = None) -> bool:
        """Waits up to `timeout` seconds until it `is_lost`, and returns whether it is."""
        end = now() + (float("inf") if timeout is None else timeout)
        while not self.is_lost and now() < end:
            # Timers stop during a suspend, so one long wait could end too late.
            await self._lost.wait_for(min(self._time_left(), end - now(), 1))
        return self.is_lost

    def wait_lost(self, timeout: float | None = None) -> bool:
        """The blocking form of `await_lost`."""
        return self._block(lambda: self.await_lost(timeout))

    def _time_left(self) -> float:
        return self._valid_until - now()

    def _share(self) -> Sharing:
        """Returns the lease's locks and registrations. Like them, it now ends with the program."""
        with self._mutex:
            if self._sharing is None:
                self._sharing, self._at_exit = Sharing(self._transport, self.id), self._transport.runtime.at_exit
                self._at_exit.add(self._exit)
            return self._sharing

    def _stop(self) -> None:
        self._resign()

    def _resign(self) -> None:
        """Tells the holder to stop, but keeps renewing until it has."""
        self._is_resigning = True
        self._lost.set()

    def _is_renewed(self) -> bool:
        return not self.is_lost or (self._is_resigning and self._is_open_here() and now() < self._valid_until)

    async def _grant(self) -> None:
        sent = now()
        self.id = (await self._transport.json(post(Kind.WRITE, "/v1/leases", {"ttl": duration(self.ttl)})))["lease"]
        self._at_exit.add(self._exit)
        if now() - sent > self.ttl / RENEWALS_PER_TTL:
            # After a slow grant, a valid lease could count as lost before its first renewal.
            sent = now()
            await self._renew(self._transport.settings.timeout)
        self._valid_until = sent + self.ttl * _TRUSTED_SHARE
        self._cancel = self._transport.runtime.spawn(self._keep_alive(sent))

    async def _renew(self, timeout: float) -> None:
        path = f"/v1/leases/{self.id}/keepalive"
        call = Call(Kind.READ, "POST", path, timeout=timeout, lane=self._lane, is_cleanup=True, is_abandoned=self._closed.is_set)
        await self._transport.send(call)

    async def _keep_alive(self, sent: float) -> None:
        due = sent + self.ttl / RENEWALS_PER_TTL
        while self._is_renewed():
            if now() < due:
                await self._closed.wait_for(min(due - now(), 1))
                continue
            sent = now()
            try:
                await self._renew(self._valid_until - sent)
            except LeaseLost:
                return self._lost.set()
            except Exception as error:
                self._renewal_failed(error)
                due = now() + self._retry_pause()
                continue

            with self._mutex:
                is_in_time = now() < self._valid_until
                if is_in_time:
                    self._valid_until = sent + self.ttl * _TRUSTED_SHARE
            if is_in_time:
                self._failure = None
                self._report_renewal()

            due = sent + self.ttl / RENEWALS_PER_TTL
            await self._after_renewal(due - now())

    def _renewal_failed(self, error: Exception) -> None:
        if not self._closed.is_set():
            self._failure = error
            self._retries.failed(error)

    def _retry_pause(self) -> float:
        """Backs off after a denial, but leaves time to save the lease if access returns."""
        if not isinstance(self._failure, Denied):
            return _RETRY_PAUSE_SECONDS
        return max(min(self._retries.pause, (self._valid_until - now()) / 2), _RETRY_PAUSE_SECONDS)

    def _report_renewal(self) -> None:
        self._retries.succeeded()

    def _with_cause(self, loss: str) -> str:
        return f"{loss}: {self._failure}" if self._failure else loss

    async def _after_renewal(self, seconds: float) -> None:
        """Does further checks within the time until the next renewal."""
        if self._sharing:
            await self._sharing.reconcile(seconds / 2)

    async def _release(self) -> None:
        self._lost.set()
        for user in self._sharing.users.copy() if self._sharing else ():
            await user.aclose()
        if self.id and not self._is_inherited():
            await self._revoke(self._transport, max(self._time_left(), 1))
            self._at_exit.discard(self._exit)

    def _exit(self, deadline: float) -> None:
        self._closed.set()
        self._on_close()
        if now() < deadline:
            run(self._revoke(self._transport.blocking(), deadline - now()))

    async def _revoke(self, transport: Transport, timeout: float) -> None:
        try:
            await transport.clean_up("DELETE", f"/v1/leases/{self.id}", timeout, headers=idempotency_key())
        except LeaseLost:
            pass
        except BalsaError as error:
            if not self._retries.is_failing:
                log.warning("lease %d was not revoked, and will expire instead: %s", self.id, error)
