"""The cluster of every suite in Python. `tests/run` puts this directory on the module path."""

import contextlib
import os
import random
import socket
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Self


def free_ports(count: int) -> list[int]:
    """Returns ports below the range of outgoing connections, which could otherwise take the port of a killed node."""
    found: list[int] = []
    for port in range(random.randrange(20_000, 30_000), 32_000):
        with socket.socket() as probe, contextlib.suppress(OSError):
            probe.bind(("127.0.0.1", port))
            found.append(port)
        if len(found) == count:
            return found
    raise RuntimeError(f"there are fewer than {count} free ports")


def node_binary() -> str:
    """Returns the node under test."""
    return os.environ.get("BALSA_NODE", "balsa-node")


class LocalCluster:
    """Nodes on loopback, with their data and logs in `work`. As a context manager, it kills them at the end."""

    def __init__(self, work: Path, size: int, *, has_key: bool = False, spare_ports: int = 0) -> None:
        ports = free_ports(2 * size + spare_ports)
        self.work = work
        self.ports = ports[:size]
        self.peer_ports = ports[size : 2 * size]
        self.spare_ports = ports[2 * size :]
        self.nodes: dict[int, subprocess.Popen[bytes]] = {}

        self.key = work / "cluster.key"
        self.ca = work / "ca.crt"
        self.admin_token: str | None = None
        if has_key:
            self.key.touch(0o600)
            self.key.write_text(self.node_command("new-key"))
            self.ca.write_text(self.node_command("ca", "--cluster-key", self.key))
            self.admin_token = self.node_command("admin-token", "--cluster-key", self.key).strip()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def address(self, slot: int) -> str:
        return f"127.0.0.1:{self.ports[slot]}"

    def log(self, slot: int = 0) -> str:
        return (self.work / f"node-{slot}.log").read_text()

    def node_command(self, *arguments: str | Path) -> str:
        return subprocess.check_output([node_binary(), *arguments], text=True, env={"PATH": os.environ["PATH"]})

    def start_node(self, slot: int, *flags: str, origin: Sequence[str] = ()) -> None:
        """Starts a node without waiting for it. `origin` replaces the flags for its data and its initial peers."""
        peers = ",".join(f"{at}=127.0.0.1:{port}" for at, port in enumerate(self.peer_ports))
        command = [node_binary(), "serve", "--slot", str(slot), "--founding-wait-ms", "0"]
        command += ["--listen", self.address(slot), "--peer-listen", f"127.0.0.1:{self.peer_ports[slot]}"]
        command += origin or ["--data", f"data-{slot}", "--initial-peers", peers]
        if self.admin_token:
            command += ["--cluster-key", str(self.key)]

        with open(self.work / f"node-{slot}.log", "a") as log:
            self.nodes[slot] = subprocess.Popen(
                [*command, *flags], cwd=self.work, stdout=log, stderr=log, env={"PATH": os.environ["PATH"]}
            )

    def kill(self, slot: int) -> None:
        node = self.nodes.pop(slot)
        node.kill()
        node.wait()

    def stop(self) -> None:
        for slot in list(self.nodes):
            self.kill(slot)
