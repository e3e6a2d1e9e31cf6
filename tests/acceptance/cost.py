"""Runs a node under valgrind once for each kind of request, and subtracts a run without those requests."""

import contextlib
import http.client
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

# Instructions in the release profile on x86-64. Lower a figure after an optimization, and raise it only with a reason.
EXPECTED = {"put": 111_500, "get": 62_800, "watch event": 10_300}
# The same with client threads. Each request then crosses threads alone, which is the worst case.
EXPECTED_WITH_THREADS = {"put": 121_000, "get": 64_300, "watch event": 10_500}
CLIENT_THREADS = 2
# Timers and waits between threads add up to 4% to a put on a busy machine.
TOLERANCE = 1.07
EXIT_MISSED = 3
REQUESTS = 2000
WATCHED_PUTS = 400
WATCHERS = 20
KEYS = 100
RULES = 1000
# The cost of a put under a quota and kept history, relative to one without rules.
RULES_RATIO_MAX = 1.15
INCREMENT_RATIO_MAX = 1.2
TIMEOUT_SECONDS = 60


def free_ports() -> tuple[int, int]:
    """Returns two unused ports. Both are bound at once, because the kernel may assign a released port again."""
    with socket.create_server(("127.0.0.1", 0)) as first, socket.create_server(("127.0.0.1", 0)) as second:
        return first.getsockname()[1], second.getsockname()[1]


def send(connection: http.client.HTTPConnection, method: str, path: str, body: str | None = None) -> http.client.HTTPResponse:
    connection.request(method, path, body, {"Content-Type": "application/json"})
    response = connection.getresponse()
    if response.status != 200:
        raise ConnectionError(f"{method} {path}: {response.status} {response.read()!r}")
    return response


def connect(port: int) -> http.client.HTTPConnection:
    """Returns a connection to the node, once it is ready."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while True:
        connection = http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_SECONDS)
        try:
            send(connection, "GET", "/readyz").read()
            return connection
        except ConnectionError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.1)


@contextlib.contextmanager
def running(command: list[str]) -> Iterator[None]:
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            yield
        finally:
            process.terminate()


def load(port: int, puts: int, gets: int, watchers: int, increments: int) -> None:
    """Sends one request at a time, and waits for all its events, so that timing cannot change how they are batched."""
    with contextlib.ExitStack() as connections:
        connection, *others = (connections.enter_context(contextlib.closing(connect(port))) for _ in range(1 + watchers))
        watches = [send(other, "GET", "/v1/watch?prefix=cost/") for other in others]
        for nth in range(KEYS + puts):
            value = f"{nth:0256}"
            send(connection, "PUT", f"/v1/kv/cost/{nth % KEYS}", f'{{"value":"{value}"}}').read()
            if not all(any(value.encode() in line for line in watch) for watch in watches):
                raise ConnectionError("a watch has ended")
        for nth in range(increments):
            send(connection, "POST", f"/v1/increment/count/{nth % KEYS}").read()
        for nth in range(gets):
            send(connection, "GET", f"/v1/kv/cost/{nth % KEYS}").read()


def count(node: str, threads: int = 0, puts: int = 0, gets: int = 0, watchers: int = 0, rules: int = 0, increments: int = 0) -> int:
    """Returns the instructions of a node from its start to its end."""
    with tempfile.TemporaryDirectory() as directory:
        port, peer_port = free_ports()
        counts, peers = Path(directory, "counts"), f"127.0.0.1:{peer_port}"
        command = [node, "serve", "--data", f"{directory}/data", "--listen", f"127.0.0.1:{port}"]
        command += ["--peer-listen", peers, "--initial-peers", f"0={peers}", "--client-threads", str(threads)]
        if rules:
            # Creating the rules is not counted, because its cost varies by more than the puts' difference.
            with running(command), contextlib.closing(connect(port)) as connection:
                for nth in range(rules):
                    send(connection, "PUT", f"/v1/prefixes?prefix=cost{nth or ''}/", '{"max_bytes":"1MiB","keep_history":"64KiB"}').read()
        with running(["valgrind", "--tool=cachegrind", "--cache-sim=no", f"--cachegrind-out-file={counts}", *command]):
            load(port, puts, gets, watchers, increments)
        return int(counts.read_text().rpartition("summary:")[2])


def measure(node: str, threads: int, base: int) -> dict[str, int]:
    """Returns the instructions for each kind of request, given those of a run without requests."""
    put = (count(node, threads, puts=REQUESTS) - base) // REQUESTS
    get = (count(node, threads, gets=REQUESTS) - base) // REQUESTS
    events = count(node, threads, puts=WATCHED_PUTS, watchers=WATCHERS) - base - put * WATCHED_PUTS
    return {"put": put, "get": get, "watch event": events // (WATCHERS * (KEYS + WATCHED_PUTS))}


def describe(measured: dict[str, int], expected: dict[str, int]) -> str:
    return ", ".join(f"{name} {figure:,} ({figure / expected[name]:.2f} of the expected)" for name, figure in measured.items())


def is_within(measured: dict[str, int], expected: dict[str, int]) -> bool:
    return all(figure <= expected[name] * TOLERANCE for name, figure in measured.items())


def main(node: str) -> int:
    base = count(node)
    measured = measure(node, 0, base)
    with_threads = measure(node, CLIENT_THREADS, count(node, CLIENT_THREADS))
    print(f"with {CLIENT_THREADS} client threads, instructions for each {describe(with_threads, EXPECTED_WITH_THREADS)}")

    put = measured["put"]
    ratio = (count(node, puts=REQUESTS, rules=RULES) - count(node, rules=RULES)) / REQUESTS / put
    increment = (count(node, increments=REQUESTS) - base) / REQUESTS / put
    print(f"an increment costs {increment:.2f} puts (limit {INCREMENT_RATIO_MAX})")

    passed = (
        is_within(measured, EXPECTED)
        and is_within(with_threads, EXPECTED_WITH_THREADS)
        and ratio <= RULES_RATIO_MAX
        and increment <= INCREMENT_RATIO_MAX
    )
    with_rules = f"with {RULES:,} prefix rules, a put costs {ratio:.2f} times as much (limit {RULES_RATIO_MAX})"
    figures = describe(measured, EXPECTED)
    print(f"cost: {'PASS' if passed else 'FAIL'} instructions for each {figures}; the limit is {TOLERANCE}; {with_rules}")
    return 0 if passed else EXIT_MISSED


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
