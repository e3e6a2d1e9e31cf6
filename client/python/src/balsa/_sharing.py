"""The locks and registered keys that share one lease.

The lease outlives them, so each must be removed by itself. That can fail, and a cancelled request can still arrive later. After
each renewal, the lease's entries in the cluster are therefore compared with those that are in use here.
"""

import contextlib
import os
import socket
import weakref
from typing import Any, Protocol

from ._errors import BalsaError, Conflict, NotApplied
from ._items import path
from ._resource import Resource
from ._transport import Transport, idempotency_key
from ._waiting import Queue, now


class Claim(Protocol):
    """A lock that is held or requested with a shared lease."""

    token: int

    def _lose(self) -> None: ...


def owner_label() -> str:
    return f"{socket.gethostname()[:64]}: {os.getpid()}"


class Sharing:
    def __init__(self, transport: Transport, lease: int) -> None:
        #: The lock that is in use under each name. Several callers take turns, so that their requests can be told apart.
        self.claims: dict[str, Claim] = {}
        self.turns: weakref.WeakValueDictionary[str, Queue] = weakref.WeakValueDictionary()
        #: The keys of closed registrations, which may still exist.
        self.abandoned_keys: set[str] = set()
        #: The open locks and registrations, which are closed with the lease.
        self.users: set[Resource] = set()
        self._transport, self._lease = transport, lease

    async def reconcile(self, timeout: float) -> None:
        """Notices lost locks, and removes what nobody uses. After a failure, the next call tries again."""
        deadline = now() + timeout
        with contextlib.suppress(BalsaError):
            await self.reconcile_locks(timeout)
        with contextlib.suppress(BalsaError):
            for key in self.abandoned_keys.copy():
                await self.delete_abandoned(key, deadline - now())
                self.abandoned_keys.discard(key)

    async def reconcile_locks(self, timeout: float) -> None:
        deadline = now() + timeout
        held = [(claim, claim.token) for claim in self.claims.copy().values() if claim.token]
        state = await self._transport.clean_up("GET", f"/v1/leases/{self._lease}", timeout)
        if "locks" not in state:
            return  # a node that is not upgraded yet

        # The lease survives `balsa unlock`, so renewals do not prove that a lock is still held.
        tokens = {entry["token"] for entry in state["locks"]}
        for claim, token in held:
            if token not in tokens:
                claim._lose()

        for name, token in self._unused(state["locks"]):
            await self.release(name, token, deadline - now())

    async def release(self, name: str, token: int, timeout: float) -> None:
        await self._transport.clean_up("DELETE", path("locks", name), timeout, {"token": token}, idempotency_key())

    async def delete_abandoned(self, key: str, timeout: float) -> None:
        """Deletes a key, unless it has another lease by now, or is registered again."""
        deadline = now() + timeout
        try:
            item = await self._transport.clean_up("GET", path("kv", key), timeout)
        except NotApplied as error:
            if error.code == "key_not_found":
                return
            raise
        if item.get("lease") == self._lease and key in self.abandoned_keys:
            try:
                condition = {"if-match": f'"{item["revision"]}"'}
                await self._transport.clean_up("DELETE", path("kv", key), deadline - now(), headers=condition)
            except Conflict:
                await self.delete_abandoned(key, deadline - now())

    def _unused(self, entries: list[dict[str, Any]]) -> list[tuple[str, int]]:
        """Returns the names and tokens of this process's requests that no lock stands for."""
        requests: dict[str, list[int]] = {}
        label = owner_label()
        for entry in entries:
            if entry.get("owner") == label:
                requests.setdefault(entry["name"], []).append(entry["token"])

        unused: list[tuple[str, int]] = []
        for name, tokens in requests.items():
            claim = self.claims.get(name)
            own = claim.token if claim else 0
            if claim and not own:
                if len(tokens) == 1:
                    continue
                # The wait may be stuck behind an abandoned request, which only the token could tell from its own.
                claim._lose()
            unused += [(name, token) for token in tokens if token != own]
        return unused
