"""A test case with its own directory and its own node."""

import os
import socket
import subprocess
import tempfile
import time
import unittest
from pathlib import Path

from local_cluster import LocalCluster

TIMEOUT_SECONDS = 60


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as server:
        return server.getsockname()[1]


def eventually(what, condition):
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.05)


class ProgramTest(unittest.TestCase):
    def setUp(self):
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.work = Path(directory.name)
        self.work.chmod(0o755)

        cluster = self.enterContext(LocalCluster(self.work, 1))
        cluster.start_node(0)
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("BALSA_")}
        self.environment["BALSA_ENDPOINTS"] = cluster.address(0)

    def start(self, command, directory=None):
        """Starts a process as a supervisor would. Its output goes to the file `log` in its directory."""
        directory = directory or self.work
        with open(directory / "log", "a") as log:
            process = subprocess.Popen(
                command, cwd=directory, env=self.environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )
        self.addCleanup(process.wait, TIMEOUT_SECONDS)
        self.addCleanup(process.terminate)
        return process

    def run_command(self, *command):
        return subprocess.run(command, cwd=self.work, env=self.environment, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False)

    def balsa(self, *arguments):
        done = self.run_command("balsa", *arguments)
        self.assertEqual(done.returncode, 0, done.stderr)

    def start_redis(self, *arguments):
        """Starts Redis, and returns a function that sends it a command."""
        port = str(free_port())
        self.start(["redis-server", *arguments, "--port", port, "--bind", "127.0.0.1"])

        def redis(*command):
            return self.run_command("redis-cli", "-p", port, *command).stdout.strip()

        eventually("Redis", lambda: redis("ping") == "PONG")
        self.environment["BROKER_PORT"] = port
        return redis
