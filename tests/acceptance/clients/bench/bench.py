"""Measures what callers see: each library's CPU time beside etcd's library, and one call during each kind of failover.

A worker is a program with one library. `cost STORE ENDPOINTS BYTES` prints its CPU time for a get and for a put, in µs.
`failover ENDPOINTS` connects, prints a line, and after a line of input, puts a key and prints another line.
"""

import argparse
import contextlib
import json
import os
import random
import re
import signal
import statistics
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

HERE = Path(__file__).parent
PAGE = HERE.parents[3] / "docs/internals/performance.md"
PEERS = {"Python": "aetcd", "TypeScript": "etcd3", "Rust": "etcd-client"}
SIZES = {"100 B": 100, "64 KiB": 64 << 10}
FAULTS = {"stops gracefully": signal.SIGTERM, "is killed": signal.SIGKILL, "freezes": signal.SIGSTOP}
START_SECONDS = 30

type Command = list[str | Path]


@dataclass
class Cluster:
    endpoints: list[str]
    members: list[subprocess.Popen[bytes]] = field(default_factory=list)
    #: The variables with which a client authenticates.
    variables: dict[str, str] = field(default_factory=dict)


def output(*command: str | Path, variables: dict[str, str] | None = None) -> str:
    return subprocess.run(command, env=os.environ | (variables or {}), stdout=subprocess.PIPE, text=True, check=True).stdout.strip()


@contextlib.contextmanager
def running(store: str, size: int, *, is_secure: bool = False) -> Iterator[Cluster]:
    first_port = random.randrange(20_000, 30_000)
    clients = [f"127.0.0.1:{first_port + slot}" for slot in range(size)]
    peers = [f"127.0.0.1:{first_port + size + slot}" for slot in range(size)]
    cluster = Cluster([f"{'https' if is_secure else 'http'}://{address}" for address in clients])

    with contextlib.ExitStack() as stack:
        work = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        security = secure(work, cluster) if is_secure else []
        for slot in range(size):
            command = (balsa_command if store == "balsa" else etcd_command)(slot, clients[slot], peers)
            member = stack.enter_context(subprocess.Popen([*command, *security], cwd=work, stderr=subprocess.DEVNULL))
            stack.callback(member.kill)
            cluster.members.append(member)

        for endpoint in cluster.endpoints:
            wait_until_ready(endpoint)
        yield cluster


def balsa_command(slot: int, address: str, peers: list[str]) -> Command:
    initial = ",".join(f"{number}={peer}" for number, peer in enumerate(peers))
    flags = f"--slot {slot} --data {slot} --listen {address} --peer-listen {peers[slot]} --initial-peers {initial}"
    return [os.environ["BALSA_NODE"], "serve", "--founding-wait-ms", "0", *flags.split()]


def etcd_command(slot: int, address: str, peers: list[str]) -> Command:
    initial = ",".join(f"{number}=http://{peer}" for number, peer in enumerate(peers))
    flags = f"--name {slot} --initial-cluster {initial} --listen-client-urls http://{address} --advertise-client-urls http://{address}"
    flags += f" --listen-peer-urls http://{peers[slot]} --initial-advertise-peer-urls http://{peers[slot]}"
    return [os.environ["BALSA_ETCD"], *flags.split()]


def secure(work: Path, cluster: Cluster) -> Command:
    """Creates a cluster key and a client's credentials, and returns the flags of a node."""
    node, key, ca = os.environ["BALSA_NODE"], work / "cluster.key", work / "ca.crt"
    key.touch(0o600)
    key.write_text(output(node, "new-key"))
    ca.write_text(output(node, "ca", "--cluster-key", key))
    cluster.variables = {"BALSA_CA": str(ca), "BALSA_TOKEN": output(node, "admin-token", "--cluster-key", key)}
    return ["--cluster-key", key]


def wait_until_ready(endpoint: str) -> None:
    # Balsa serves its probes without TLS too.
    url, deadline = f"{endpoint.replace('https:', 'http:')}/readyz", time.monotonic() + START_SECONDS
    while True:
        try:
            with urllib.request.urlopen(url, timeout=1):
                return
        except OSError:
            if time.monotonic() > deadline:
                raise
        time.sleep(0.1)


def cost_rows(workers: dict[str, Command], rounds: int) -> list[str]:
    def measure(worker: Command, store: str, size: int, *, is_secure: bool = False) -> list[float]:
        with running(store, 1, is_secure=is_secure) as cluster:
            costs = output(*worker, "cost", store, cluster.endpoints[0], str(size), variables=cluster.variables)
            return [float(cost) for cost in costs.split()]

    rows = ["library | call | Balsa | with TLS and a token | etcd's library | ratio"]
    for name, worker in workers.items():
        for size_name, size in SIZES.items():
            results = [
                (measure(worker, "balsa", size), measure(worker, "balsa", size, is_secure=True), measure(worker, "etcd", size))
                for _ in range(rounds)
            ]
            for index, call in enumerate(["get", "put"]):
                plain, secured, peer = (statistics.median(costs[index] for costs in setup) for setup in zip(*results, strict=True))
                figures = f"{plain:.0f} µs | {secured:.0f} µs | {peer:.0f} µs | {plain / peer:.2f}"
                rows.append(f"{name}, beside {PEERS[name]} | {call} of {size_name} | {figures}")
    return rows


@contextlib.contextmanager
def connected(worker: Command, cluster: Cluster) -> Iterator[Callable[[], object]]:
    """Starts a worker, and yields a function that makes its call."""
    command = [*worker, "failover", ",".join(cluster.endpoints)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as process:
        requests, replies = process.stdin, process.stdout
        assert requests and replies and replies.readline()

        def call() -> None:
            requests.write(b"\n")
            if not replies.readline():
                raise RuntimeError(f"the call of {worker} has failed")

        yield call


def failover_ms(caller: str, workers: dict[str, Command], fault: signal.Signals) -> float:
    with running("balsa", 3) as cluster, contextlib.ExitStack() as stack:
        members = json.load(urllib.request.urlopen(f"{cluster.endpoints[0]}/v1/cluster"))["members"]
        leader = next(member["slot"] for member in members if member["leader"])
        commands = {
            "curl": ["curl", "-fsS", "-X", "PUT", "-H", "Idempotency-Key: 1", "-d", '{"value":1}', f"{cluster.endpoints[leader - 1]}/a"],
            "`balsa put`": [os.environ["BALSA_CLI"], "--endpoints", ",".join(cluster.endpoints), "put", "a", "1"],
        }
        call = stack.enter_context(connected(workers[caller], cluster)) if caller in workers else lambda: output(*commands[caller])

        started = time.monotonic()
        cluster.members[leader].send_signal(fault)
        call()
        return 1000 * (time.monotonic() - started)


def failover_rows(workers: dict[str, Command], rounds: int) -> list[str]:
    callers = ["curl", "`balsa put`", *workers]
    rows = [" | ".join(["the leader", *callers])]
    for name, fault in FAULTS.items():
        times = (statistics.median(failover_ms(caller, workers, fault) for _ in range(rounds)) for caller in callers)
        rows.append(" | ".join([name, *(f"{ms:.0f} ms" for ms in times)]))
    return rows


def publish(name: str, rounds: int, rows: list[str]) -> None:
    """Prints a table. With BALSA_BLESS, also replaces the manual's section of that name."""
    lines = [rows[0], re.sub(r"[^|]+", " --- ", rows[0]).strip(), *rows[1:]]
    version = output(os.environ["BALSA_NODE"], "--version").split()[1]
    section = "\n" + "".join(f"| {line} |\n" for line in lines) + f"\nBalsa {version}, medians of {rounds} rounds.\n"
    print(section, flush=True)

    if "BALSA_BLESS" in os.environ:
        marker = f"<!-- {name} -->\n"
        before, _, after = PAGE.read_text().split(marker)
        PAGE.write_text(marker.join([before, section, after]))


def main() -> None:
    parser = argparse.ArgumentParser(prog="tests/benchmark bench-clients", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="one round instead of three")
    parser.add_argument("--installed", type=Path, required=True, help=argparse.SUPPRESS)
    options = parser.parse_args()

    rounds = 1 if options.quick else 3
    workers: dict[str, Command] = {
        "Python": [options.installed / "venv/bin/python", "-B", HERE / "worker.py"],
        "TypeScript": ["node", options.installed / "worker.mjs"],
        "Rust": [options.installed / "rust/release/bench-worker"],
    }
    publish("bench-calls", rounds, cost_rows(workers, rounds))
    publish("bench-failover", rounds, failover_rows(workers, rounds))


if __name__ == "__main__":
    main()
