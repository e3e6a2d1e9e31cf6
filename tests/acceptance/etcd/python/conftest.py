"""Fits the tests of python-etcd3 to the nodes in ETCD_URLS and ETCD_PIDS, so that they touch no other port and no other process."""

import contextlib
import functools
import os
import signal
from urllib.parse import urlparse

import etcd3
import hypothesis
import pytest

URL = os.environ["ETCD_URLS"].split(",")[0]
OTHER_NODES = [int(pid) for pid in os.environ["ETCD_PIDS"].split()[1:]]

os.environ.update(PYTHON_ETCD_HTTP_URL=URL, TEST_ETCD_VERSION="v3.6.14")
etcd3.client = functools.partial(etcd3.client, host=urlparse(URL).hostname, port=urlparse(URL).port)

# The tests are older than these health checks. Each example starts etcdctl, so there are 10, not 100.
hypothesis.settings.register_profile("short", max_examples=10, suppress_health_check=list(hypothesis.HealthCheck))
hypothesis.settings.load_profile("short")


@contextlib.contextmanager
def without_quorum():
    with contextlib.ExitStack() as undo:
        for pid in OTHER_NODES:
            os.kill(pid, signal.SIGSTOP)
            undo.callback(os.kill, pid, signal.SIGCONT)
        yield


@pytest.fixture(autouse=True)
def pause_nodes_by_pid(request, monkeypatch):
    monkeypatch.setattr(request.module, "_out_quorum", without_quorum)
