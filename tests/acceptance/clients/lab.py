"""Three nodes with TLS and tokens, each behind a TCP proxy that injects faults, and the drivers that use them."""

import asyncio
import contextlib
import copy
import itertools
import json
import os
import random
import shutil
import signal
import ssl
import subprocess
from pathlib import Path

import httpx
from local_cluster import LocalCluster


async def eventually(what, check, seconds=40):
    end = asyncio.get_running_loop().time() + seconds
    while not (result := await check()):
        assert asyncio.get_running_loop().time() < end, f"timed out waiting for {what}"
        await asyncio.sleep(0.05)
    return result


class Lab(LocalCluster):
    def __init__(self, work):
        super().__init__(Path(work), 3, has_key=True, spare_ports=3)
        self.proxies, self.connections = self.spare_ports, set()
        # The proxies' faults: the share of responses that are lost with their connection, and whether they accept connections.
        self.loss, self.dropped, self.is_cut = 0, 0, False

    async def start(self):
        tls = ssl.create_default_context(cafile=self.ca)
        self.http = httpx.AsyncClient(verify=tls, headers={"authorization": f"Bearer {self.admin_token}"}, trust_env=False)
        for slot in range(3):
            await asyncio.start_server(lambda *ends, slot=slot: self.relay(slot, *ends), "127.0.0.1", self.proxies[slot])
        await self.recreate()

    async def recreate(self):
        """Starts an empty cluster, in place of any other."""
        self.stop()
        for slot in range(3):
            shutil.rmtree(self.work / f"data-{slot}", ignore_errors=True)
            self.start_node(slot)
        await self.wait_until_ready()
        allow = [{"prefix": prefix, "can": ["read", "write", "lock"]} for prefix in ("app/", "pool/")]
        await self.admin("PUT", "/v1/roles/app", json={"allow": allow, "members": ["app"]})
        await self.rotate_token()

    def run(self, *command, **variables):
        done = subprocess.run(command, cwd=self.work, capture_output=True, text=True, env={"PATH": os.environ["PATH"], **variables}, check=False)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def start_node(self, slot, *origin):
        super().start_node(slot, "--advertise", f"127.0.0.1:{self.proxies[slot]}", origin=origin)

    @contextlib.contextmanager
    def paused(self, slot):
        self.nodes[slot].send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.nodes[slot].send_signal(signal.SIGCONT)

    @contextlib.contextmanager
    def cut_off(self):
        """Separates all drivers from all nodes."""
        self.is_cut = True
        for connection in list(self.connections):
            connection.transport.abort()
        try:
            yield
        finally:
            self.is_cut = False

    async def relay(self, slot, from_client, to_client):
        async def forward(source, sink):
            while data := await source.read(1 << 16):
                if sink is to_client and random.random() < self.loss:
                    self.dropped += 1
                    return
                sink.write(data)
                await sink.drain()

        self.connections.add(to_client)
        with contextlib.suppress(OSError, asyncio.CancelledError), contextlib.closing(to_client):
            if not self.is_cut:
                from_node, to_node = await asyncio.open_connection("127.0.0.1", self.ports[slot])
                copies = [asyncio.create_task(forward(from_client, to_node)), asyncio.create_task(forward(from_node, to_client))]
                await asyncio.wait(copies, return_when=asyncio.FIRST_COMPLETED)
                to_node.close()
                to_client.close()
                await asyncio.gather(*copies, return_exceptions=True)
        self.connections.discard(to_client)

    async def wait_until_ready(self):
        async def all_are_ready():
            with contextlib.suppress(httpx.TransportError):
                return all([(await self.http.get(f"https://127.0.0.1:{self.ports[slot]}/readyz")).is_success for slot in self.nodes])

        await eventually("the nodes", all_are_ready)

    async def admin(self, method, path, **options):
        """Sends a request past the proxies, and returns the response of the first node that serves it."""
        headers = {"idempotency-key": os.urandom(16).hex()} if method != "GET" and not path.startswith(("/v1/roles", "/v1/tokens")) else {}
        slots = itertools.cycle(range(3))

        async def attempt():
            with contextlib.suppress(httpx.TransportError):
                response = await self.http.request(method, f"https://127.0.0.1:{self.ports[next(slots)]}{path}", headers=headers, **options)
                return response if response.status_code < 500 else None

        return await eventually(f"{method} {path}", attempt)

    async def leader(self):
        async def find():
            return [member["slot"] for member in (await self.admin("GET", "/v1/cluster")).json()["members"] if member.get("leader")]

        return (await eventually("a leader", find))[0]

    async def kill_leader(self):
        slot = await self.leader()
        self.kill(slot)
        self.start_node(slot)
        await self.wait_until_ready()

    async def restart_each_node(self):
        for slot, node in list(self.nodes.items()):
            node.terminate()
            await asyncio.to_thread(node.wait)
            self.start_node(slot)
            await self.wait_until_ready()

    async def rotate_token(self):
        """Revokes the drivers' token, and replaces their file."""
        await self.admin("DELETE", "/v1/tokens?name=app")
        (self.work / "new.token").write_text((await self.admin("POST", "/v1/tokens", json={"name": "app"})).json()["token"] + "\n")
        (self.work / "new.token").replace(self.work / "app.token")

    def variables(self, ports):
        endpoints = ",".join(f"https://127.0.0.1:{port}" for port in ports)
        files = {"BALSA_CA": str(self.work / "ca.crt"), "BALSA_TOKEN_FILE": str(self.work / "app.token")}
        return {"PATH": os.environ["PATH"], "BALSA_ENDPOINTS": endpoints, **files}


class Failed(Exception):
    """A call has failed with an outcome, `not_applied` or `unknown`, and an error code."""

    def __init__(self, outcome, code, message):
        super().__init__(outcome, code, message)
        self.outcome, self.code = outcome, code


class Driver:
    """A program that makes the calls of one client library. Requests and replies are JSON lines, matched by their `id`."""

    def __init__(self, name, command):
        self.name, self.command, self.prefix = name, command, f"app/{name}/"
        self.pending, self.ids = {}, itertools.count()

    async def start(self, variables):
        pipe = asyncio.subprocess.PIPE
        self.process = await asyncio.create_subprocess_exec(*self.command, stdin=pipe, stdout=pipe, env=variables, limit=1 << 26)
        self.reader = asyncio.create_task(self.read())

    def under(self, prefix):
        """Returns the same driver for the keys with another prefix."""
        other = copy.copy(self)
        other.prefix = prefix
        return other

    async def read(self):
        async for line in self.process.stdout:
            reply = json.loads(line)
            self.pending.pop(reply["id"]).set_result(reply)
        for waiting in self.pending.values():
            if not waiting.done():
                waiting.set_result({"error": ["exited", None, ""]})

    async def __call__(self, op, key="", **arguments):
        number = next(self.ids)
        self.pending[number] = asyncio.get_running_loop().create_future()
        self.process.stdin.write(json.dumps({"id": number, "op": op, "key": self.prefix + key, **arguments}).encode() + b"\n")
        reply = await asyncio.wait_for(asyncio.shield(self.pending[number]), 300)
        if "error" in reply:
            outcome, code, message = reply["error"]
            raise Failed(outcome, code, f"{self.name}, {op} {key}: {message}")
        return reply.get("result")

    async def fails(self, op, key="", **arguments):
        """Returns the outcome and the code of a call that must fail."""
        try:
            result = await self(op, key, **arguments)
        except Failed as failure:
            return failure.outcome, failure.code
        raise AssertionError(f"{self.name}: {op} {key} has returned {result}")
