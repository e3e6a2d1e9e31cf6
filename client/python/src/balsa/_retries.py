"""The failures of background work: one warning when they start, one message when they end, and backoff in between."""

import enum
import threading

from ._errors import BalsaError, Denied, LeaseLost, LockLost, NotApplied, Unavailable
from ._resource import log

_PAUSE_MIN_SECONDS = 0.5
_PAUSE_MAX_SECONDS = 5


class _Severity(enum.IntEnum):
    """The kind of a failure. Messages cannot be compared, because they contain times and endpoints."""

    NONE = enum.auto()
    TEMPORARY = enum.auto()
    REJECTED = enum.auto()
    DENIED = enum.auto()


class Retries:
    """The state of one background activity. It warns again only if a failure gets more severe, as when a denial follows an
    outage.
    """

    def __init__(self, consequence: str, recovery: str) -> None:
        #: The time to wait before the next attempt, in seconds.
        self.pause = _PAUSE_MIN_SECONDS
        self._consequence, self._recovery = consequence, recovery
        self._reported = _Severity.NONE
        self._mutex = threading.RLock()

    @property
    def is_failing(self) -> bool:
        return self._reported is not _Severity.NONE

    def failed(self, error: Exception) -> None:
        severity = _severity_of(error)
        with self._mutex:
            is_new = severity > self._reported
            self._reported = max(severity, self._reported)

            # During an outage, the transport has already backed off. A rejection arrives at once.
            backs_off = not is_new and severity > _Severity.TEMPORARY
            self.pause = min(2 * self.pause, _PAUSE_MAX_SECONDS) if backs_off else _PAUSE_MIN_SECONDS

        if is_new:
            log.warning("%s: %s", self._consequence, error if isinstance(error, BalsaError) else repr(error))

    def succeeded(self) -> None:
        with self._mutex:
            was_failing = self.is_failing
            self._reported, self.pause = _Severity.NONE, _PAUSE_MIN_SECONDS

        # A lower level would be missing from logs that show the failure.
        if was_failing:
            log.warning("%s", self._recovery)


def _severity_of(error: Exception) -> _Severity:
    if isinstance(error, Denied):
        return _Severity.DENIED
    if isinstance(error, NotApplied) and not isinstance(error, Unavailable | LeaseLost | LockLost):
        return _Severity.REJECTED
    return _Severity.TEMPORARY
