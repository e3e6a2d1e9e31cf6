"""Client sessions, by which the cluster recognizes the retries of a write (Raft thesis, section 6.3)."""

import secrets
import threading
import time

_STEP_MAX = 1 << 24


class Session:
    """The sequence numbers of a session. Once a write is finished, the cluster may forget it, and rejects any late copy.

    The numbers grow by random steps. If a snapshot of the process is restored twice, one copy's writes therefore do not pass for
    retries of the other's: the cluster rejects the copy that falls behind, which then opens its own session.
    """

    def __init__(self, number: int) -> None:
        self._number = number
        self._mutex = threading.RLock()
        self._last = 0
        self._unfinished: set[int] = set()

    def begin(self) -> int:
        # The snapshot of a virtual machine includes the kernel's random state, but not the time.
        step = 1 + (secrets.randbelow(_STEP_MAX) + time.time_ns()) % _STEP_MAX
        with self._mutex:
            sequence = self._last = self._last + step
            self._unfinished.add(sequence)
            return sequence

    def header(self, sequence: int) -> str:
        with self._mutex:
            return f"{self._number}:{sequence}:{min(self._unfinished)}"

    def finish(self, sequence: int) -> None:
        with self._mutex:
            self._unfinished.discard(sequence)
