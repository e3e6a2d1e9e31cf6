"""Client sessions, by which the cluster recognizes the retries of a write (Raft thesis, section 6.3)."""

import threading


class Session:
    """The sequence numbers of a session. Once a write is finished, the cluster may forget it, and rejects any late copy."""

    def __init__(self, number: int) -> None:
        self._number = number
        self._mutex = threading.Lock()
        self._last = 0
        self._unfinished: set[int] = set()

    def begin(self) -> int:
        with self._mutex:
            self._last += 1
            self._unfinished.add(self._last)
            return self._last

    def header(self, sequence: int) -> str:
        with self._mutex:
            return f"{self._number}:{sequence}:{min(self._unfinished)}"

    def finish(self, sequence: int) -> None:
        with self._mutex:
            self._unfinished.discard(sequence)
