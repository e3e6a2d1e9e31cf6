"""The errors. A failed write raises either `NotApplied` or `OutcomeUnknown`."""


class BalsaError(Exception):
    """A call has failed. `code` is the stable error code, if there is one."""

    def __init__(self, message: str, code: str | None = None) -> None:
        super().__init__(message)
        self.code = code


class SettingsError(BalsaError, ValueError):
    """The endpoints, the context, the token file or the CA certificates are unusable."""


class OutcomeUnknown(BalsaError):
    """The write may have been applied, once. Read the key to find out, because repeating the call is a new write."""


class NotApplied(BalsaError):
    """The call had no effect, and never will."""


class Unavailable(NotApplied):
    """No node could serve the call within its timeout."""


class Denied(NotApplied):
    """The token is missing or invalid, or lacks a permission."""


class Conflict(NotApplied):
    """The key does not have the expected revision."""


class Compacted(NotApplied):
    """The revision is no longer in the history. Read the current state, and continue from there."""


class ClusterChanged(NotApplied):
    """The endpoints lead to another cluster than the client's, or a watch or a range cannot continue after a restore."""


class LeaseLost(NotApplied):
    """The lease has expired or was revoked."""


class LockBusy(NotApplied):
    """Another client still held the lock at the end of the wait."""


class LockLost(NotApplied):
    """The lock may now belong to another client."""


_BY_CODE: dict[str, type[NotApplied]] = {
    "compacted": Compacted,
    "lease_not_found": LeaseLost,
    "lock_busy": LockBusy,
    "lock_lost": LockLost,
    "precondition_failed": Conflict,
    "wrong_cluster": ClusterChanged,
}


def of_response(status: int, code: str | None, detail: str) -> NotApplied:
    """Returns the error for a response. It is `Unavailable` if a retry can help."""
    if status in (401, 403):
        return Denied(detail, code)
    if (status >= 500 and code != "storage_full") or code in ("request_timeout", "incomplete_body"):
        return Unavailable(detail, code)
    return _BY_CODE.get(code or "", NotApplied)(detail, code)
