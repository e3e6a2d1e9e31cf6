"""Transactions: conditions and operations on several keys, at one revision."""

import base64
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from ._items import parse_item, raw_value
from ._leases import Lease
from ._locks import Lock
from ._transport import KeyOwner


class Txn:
    """A transaction. If all conditions hold, the operations before `otherwise()` run, and else those after it.

    Txn().if_revision("stock/1", 7).put("stock/1", 3).put("cart/9", 1).otherwise().get("stock/1")
    """

    def __init__(self) -> None:
        self._body: dict[str, list[dict[str, Any]]] = {"if": [], "then": [], "else": []}
        self._branch = "then"

    def if_revision(self, key: str, revision: int) -> Txn:
        """Requires that the key was last changed at this revision. 0 requires that it does not exist."""
        return self._add("if", {"key": key, "revision": revision})

    def if_exists(self, key: str) -> Txn:
        return self._add("if", {"key": key, "exists": True})

    def if_absent(self, key: str) -> Txn:
        return self._add("if", {"key": key, "exists": False})

    def if_value(self, key: str, value: Any) -> Txn:
        """Requires that the key has these bytes, or this value as compact JSON, which is how `put` stores it."""
        if raw := raw_value(value, None):
            return self._add("if", {"key": key, "value_base64": base64.b64encode(raw[0]).decode()})
        return self._add("if", {"key": key, "value": value})

    def if_lock(self, lock: Lock | str, token: int | None = None) -> Txn:
        """Requires that the lock is still held. For a lock of another process, give its name and its fencing token."""
        if isinstance(lock, str) == (token is None):
            raise TypeError("give either a lock, or its name and its fencing token")
        name, token = (lock, token) if isinstance(lock, str) else (lock.name, lock.token)
        return self._add("if", {"lock": name, "token": token})

    def otherwise(self) -> Txn:
        self._branch = "else"
        return self

    def get(self, key: str) -> Txn:
        """Reads a key as it was before the transaction. The result is an `Item` or `None`."""
        return self._add(self._branch, {"get": {"key": key}})

    def put(self, key: str, value: Any, *, content_type: str | None = None, lease: Lease | int | None = None) -> Txn:
        """Sets a key. The result is `None`."""
        put: dict[str, Any] = {"key": key, "value": value}
        if raw := raw_value(value, content_type):
            put = {"key": key, "value_base64": base64.b64encode(raw[0]).decode(), "content_type": raw[1]}
        if lease is not None:
            put["lease"] = lease if isinstance(lease, int) else lease.id
        return self._add(self._branch, {"put": put})

    def delete(self, key: str) -> Txn:
        """Deletes a key. The result is whether it existed."""
        return self._add(self._branch, {"delete": {"key": key}})

    def _written_keys(self) -> list[str]:
        operations = self._body["then"] + self._body["else"]
        return [write["key"] for operation in operations if (write := operation.get("put") or operation.get("delete"))]

    def _with_leases(self, owners: Mapping[str, KeyOwner]) -> dict[str, list[dict[str, Any]]]:
        """Returns the request, in which each put of a registered or elected key has a lease."""

        def leased(operation: dict[str, Any]) -> dict[str, Any]:
            owner = owners.get(operation["put"]["key"]) if "put" in operation else None
            return {"put": {"lease": owner._lease_id(), **operation["put"]}} if owner else operation

        return {part: list(map(leased, entries)) for part, entries in self._body.items()}

    def _report(self, succeeded: bool, owners: Mapping[str, KeyOwner]) -> None:
        """Tells the owners of keys the values that the transaction has put."""
        for operation in self._body["then" if succeeded else "else"]:
            if (put := operation.get("put")) and (owner := owners.get(put["key"])):
                value = put["value"] if "value" in put else base64.b64decode(put["value_base64"])
                owner._remember(value, put.get("content_type"))

    def _add(self, part: str, entry: dict[str, Any]) -> Txn:
        self._body[part].append(entry)
        return self


@dataclass(frozen=True, slots=True)
class TxnResult:
    """The outcome of a transaction, with one result for each operation that ran. It is true if the conditions held."""

    succeeded: bool
    revision: int
    results: list[Any]

    def __bool__(self) -> bool:
        return self.succeeded


def parse_result(data: dict[str, Any]) -> TxnResult:
    def parse(result: dict[str, Any]) -> Any:
        if result.get("get"):
            return parse_item(result["get"])
        return result["delete"]["deleted"] if "delete" in result else None

    return TxnResult(data["succeeded"], data["revision"], [parse(result) for result in data["results"]])
