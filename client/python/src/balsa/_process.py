"""The identity of the process, by which a forked child recognizes what it has inherited."""

import os
import sys
import threading

ProcessId = tuple[int, int]
_forks = 0


def process_id() -> ProcessId:
    """Neither part is enough: the system reuses IDs, and hosts that are written in C fork without running Python's hooks."""
    return os.getpid(), _forks


def is_preloading() -> bool:
    """Returns whether uWSGI is about to fork its workers, which hang if another thread wants the interpreter at that moment."""
    uwsgi = sys.modules.get("uwsgi")
    if uwsgi is None or not hasattr(uwsgi, "worker_id"):
        return False
    return (
        uwsgi.worker_id() == 0 and uwsgi.masterpid() in (0, os.getpid()) and threading.current_thread() is threading.main_thread()
    )


def _count_fork() -> None:
    global _forks
    _forks += 1


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_count_fork)
