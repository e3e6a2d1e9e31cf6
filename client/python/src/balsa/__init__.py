"""The Python client for Balsa, with failover and exactly-once writes. Start with `connect` or `connect_async`.

The protocol is written once, as coroutines that do their I/O through `_runtime`. The blocking client runs the same coroutines on
a runtime that blocks instead of suspending.
"""

from ._blocking import Client, connect
from ._changes import Changes
from ._client import AsyncClient, connect_async
from ._errors import (
    BalsaError,
    ClusterChanged,
    Compacted,
    Conflict,
    Denied,
    LeaseLost,
    LockBusy,
    LockLost,
    NotApplied,
    OutcomeUnknown,
    SettingsError,
    Unavailable,
)
from ._items import Item
from ._leases import Lease
from ._locks import Holder, Lock
from ._mirror import Mirror
from ._ranges import Keys, Range
from ._registration import Registration
from ._snapshot import Snapshot
from ._txn import Txn, TxnResult
from ._watch import Change, Watch

__all__ = [
    "AsyncClient",
    "BalsaError",
    "Change",
    "Changes",
    "Client",
    "ClusterChanged",
    "Compacted",
    "Conflict",
    "Denied",
    "Holder",
    "Item",
    "Keys",
    "Lease",
    "LeaseLost",
    "Lock",
    "LockBusy",
    "LockLost",
    "Mirror",
    "NotApplied",
    "OutcomeUnknown",
    "Range",
    "Registration",
    "SettingsError",
    "Snapshot",
    "Txn",
    "TxnResult",
    "Unavailable",
    "Watch",
    "connect",
    "connect_async",
]
