"""Runs a real Kubernetes API server on the store that ETCD starts, with lists that are large enough to be streamed.

Usage: lists.py WORK, where WORK/bin has kube-apiserver. Prints a line that starts with `ok` for each check.
"""

import concurrent.futures
import http.client
import json
import os
import ssl
import subprocess
import sys
import tempfile
import time
from pathlib import Path

WORK = Path(sys.argv[1])
STORE = "http://127.0.0.1:2379"
MAPS = "/api/v1/namespaces/default/configmaps"
MAPS_COUNT, PAGE = 1200, 500
# Each custom resource has its own list, which the API server reads when it starts.
KINDS, OBJECTS, OBJECT_BYTES = 24, 8, 500_000


def request(method, path, body=None):
    connection = http.client.HTTPSConnection("127.0.0.1", 6443, context=ssl._create_unverified_context(), timeout=60)
    headers = {"Authorization": "Bearer token", "Content-Type": "application/json"}
    connection.request(method, path, body and json.dumps(body), headers)
    response = connection.getresponse()
    text = response.read().decode()
    assert response.status < 300, f"{method} {path}: {response.status} {text[:300]}"
    return json.loads(text) if text.startswith("{") else text


def eventually(*arguments):
    deadline = time.monotonic() + 120
    while True:
        try:
            return request(*arguments)
        except (OSError, AssertionError):
            if time.monotonic() > deadline:
                raise
            time.sleep(0.2)


def start_api_server(data, *flags):
    key = data / "accounts.key"
    command = [WORK / "bin/kube-apiserver", f"--etcd-servers={STORE}", f"--cert-dir={data}", f"--token-auth-file={data}/tokens"]
    command += ["--bind-address=127.0.0.1", "--advertise-address=192.0.2.1", "--endpoint-reconciler-type=none"]
    command += ["--service-cluster-ip-range=10.0.0.0/24", "--service-account-issuer=https://issuer.invalid"]
    command += [f"--service-account-key-file={key}", f"--service-account-signing-key-file={key}", *flags]
    with (WORK / "kube-apiserver-server.log").open("a") as log:
        server = subprocess.Popen(command, stderr=log)
    eventually("GET", "/readyz")
    return server


def streamed_lists():
    lines = request("GET", "/metrics").splitlines()
    counts = (line for line in lines if line.startswith("etcd_requests_total") and '"listStream"' in line)
    return sum(float(line.split()[-1]) for line in counts)


def create_map(number):
    eventually("POST", MAPS, {"metadata": {"name": f"map-{number:04}"}, "data": {"text": "x" * 5000}})


def create_kind(number):
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    spec = {"group": "lists.test", "scope": "Cluster", "names": {"kind": f"Kind{number}", "plural": f"kinds{number}"}}
    spec["versions"] = [{"name": "v1", "served": True, "storage": True, "schema": schema}]
    definition = {"metadata": {"name": f"kinds{number}.lists.test"}, "spec": spec}
    request("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)
    for name in range(OBJECTS):
        body = {"apiVersion": "lists.test/v1", "kind": f"Kind{number}", "metadata": {"name": f"o{name}"}, "text": "x" * OBJECT_BYTES}
        eventually("POST", f"/apis/lists.test/v1/kinds{number}", body)


def check_pages():
    names, position = [], ""
    while True:
        page = request("GET", f"{MAPS}?limit={PAGE}&continue={position}")
        names += [item["metadata"]["name"] for item in page["items"]]
        assert page["metadata"].get("remainingItemCount", 0) == MAPS_COUNT - len(names), page["metadata"]
        position = page["metadata"].get("continue")
        if not position:
            break
    assert names == [f"map-{number:04}" for number in range(MAPS_COUNT)]


with tempfile.TemporaryDirectory() as directory, concurrent.futures.ThreadPoolExecutor(KINDS) as pool:
    data = Path(directory)
    (data / "tokens").write_text("token,admin,1,system:masters\n")
    subprocess.run(["openssl", "genrsa", "-out", data / "accounts.key", "2048"], check=True)
    peer = "http://127.0.0.1:2380"
    flags = ["--name=a", f"--data-dir={data}/store", f"--listen-client-urls={STORE}", f"--advertise-client-urls={STORE}"]
    flags += [f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}", f"--initial-cluster=a={peer}"]
    with (WORK / "kube-apiserver-store.log").open("w") as log:
        store = subprocess.Popen([os.environ["ETCD"], *flags], stdout=log, stderr=log)
    (WORK / "kube-apiserver-server.log").write_text("")

    # Without the watch cache, every list reaches the store.
    server = start_api_server(data, "--watch-cache=false")
    list(pool.map(create_map, range(MAPS_COUNT)))
    before = streamed_lists()
    assert len(request("GET", MAPS)["items"]) == MAPS_COUNT and streamed_lists() > before
    print("ok a whole list is streamed")
    check_pages()
    print("ok pages above 2 MiB have their revision and their remaining count")
    list(pool.map(create_kind, range(KINDS)))
    server.kill()
    server.wait()

    server = start_api_server(data)
    lists = pool.map(lambda number: eventually("GET", f"/apis/lists.test/v1/kinds{number}?resourceVersion=0"), range(KINDS))
    assert [len(found["items"]) for found in lists] == [OBJECTS] * KINDS
    failed = [line for line in request("GET", "/metrics").splitlines() if line.startswith("etcd_request_errors_total")]
    assert streamed_lists() >= KINDS and not any('"listStream"' in line for line in failed), failed
    print("ok a restarted API server fills all caches at once, without a failed stream")
    check_pages()
    print("ok the cache has the same pages")
    server.kill()
    server.wait()

    server = start_api_server(data, "--watch-cache=false")
    request("DELETE", MAPS)
    assert request("GET", f"{MAPS}?limit={PAGE}")["items"] == []
    print("ok a list of deleted objects is empty")
    for process in (server, store):
        process.kill()
        process.wait()
