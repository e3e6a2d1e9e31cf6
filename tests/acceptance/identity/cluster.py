"""A cluster with authentication and token issuers, and the ways to call it."""

import itertools
import json
import os
import subprocess
import tempfile
import time
import unittest
from pathlib import Path

import grpc
import requests
from local_cluster import LocalCluster

# The ports of the issuers, below those of the nodes.
PORTS = itertools.count(10_000, 10)


def wait_for(what, condition, seconds=30):
    """Returns the first true result of `condition`."""
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.1)
    return result


def self_signed(directory, name):
    """Creates a certificate for localhost, and returns its file and that of its key."""
    certificate, key = directory / f"{name}.crt", directory / f"{name}.key"
    request = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", f"/CN={name}"]
    subprocess.run([*request, "-addext", "subjectAltName=DNS:localhost", "-keyout", key, "-out", certificate], check=True, capture_output=True)
    return certificate, key


class Test(unittest.TestCase):
    """A test with a directory, whose processes end with it."""

    def setUp(self):
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.root = Path(directory.name)

    def spawn(self, command, **options):
        process = subprocess.Popen(command, **options)
        self.addCleanup(lambda: (process.kill(), process.communicate()))
        return process


class Cluster(LocalCluster):
    def __init__(self, test, issuers, size=1, flags=()):
        super().__init__(test.root, size, has_key=True, spare_ports=size)
        self.issuers, self.flags, self.admin = issuers, flags, self.admin_token
        test.addCleanup(self.stop)

        for slot in range(size):
            self.start(slot)
        self.wait_until_ready()

    def start(self, slot, issuers=None):
        flags = ["--etcd-listen", f"127.0.0.1:{self.spare_ports[slot]}", "--watch-progress-ms", "500", *self.flags]
        self.start_node(slot, *flags, "--issuers", json.dumps(self.issuers if issuers is None else issuers))

    def restart(self, slot, issuers=None):
        self.kill(slot)
        self.start(slot, issuers)
        self.wait_until_ready()

    def wait_until_ready(self):
        def is_ready(slot):
            assert self.nodes[slot].poll() is None, self.log(slot)
            try:
                return self.http("GET", "/v1/roles", self.admin, slot=slot).ok
            except requests.ConnectionError:
                return False

        wait_for("the nodes", lambda: all(map(is_ready, self.nodes)))

    def url(self, slot=0):
        return f"https://127.0.0.1:{self.ports[slot]}"

    def http(self, method, path, token, slot=0, headers=None, **options):
        headers = (headers or {}) | ({"Authorization": f"Bearer {token}"} if token else {})
        return requests.request(method, self.url(slot) + path, headers=headers, verify=self.ca, timeout=60, **options)

    def put(self, key, token, slot=0):
        return self.http("PUT", f"/v1/kv/{key}", token, slot, json={"value": 1})

    def grpc(self, method, fields, token=None, key=None, certificate=None):
        """Calls the etcd API with a message of strings. Returns the gRPC status and its text."""
        message = b""
        for number, text in enumerate(fields, 1):
            length = bytes([len(text)] if len(text) < 128 else [len(text) & 127 | 128, len(text) >> 7])
            message += bytes([number << 3 | 2]) + length + text.encode()

        credentials = grpc.ssl_channel_credentials(self.ca.read_bytes(), key, certificate)
        options = [("grpc.max_metadata_size", 1 << 16), ("grpc.enable_http_proxy", 0)]
        with grpc.secure_channel(f"127.0.0.1:{self.spare_ports[0]}", credentials, options) as channel:
            try:
                channel.unary_unary(f"/etcdserverpb.{method}")(message, timeout=30, metadata=[("token", token)] if token else [])
            except grpc.RpcError as error:
                return error.code().value[0], error.details()
        return 0, ""

    def as_admin(self, *arguments):
        """Runs `balsa` as an administrator, and returns all that it prints."""
        variables = {"BALSA_ENDPOINTS": self.url(), "BALSA_CA": str(self.ca), "BALSA_TOKEN": self.admin}
        result = subprocess.run(["balsa", *arguments], env=os.environ | variables, text=True, capture_output=True, check=False)
        assert result.returncode == 0, result.stderr
        return result.stdout + result.stderr

    def status(self, slot=0):
        return self.http("GET", "/v1/cluster", self.admin, slot).json()

    def note(self, code, slot=0):
        return next((finding["sentence"] for finding in self.status(slot)["findings"] if finding["code"] == code), None)
