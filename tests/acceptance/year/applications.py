"""The cluster's clients. None of them may notice any event."""

import base64
import json
import time

from world import PATIENCE_SECONDS, Failure

# Each holder records its fencing token. The directory exists only while one of them holds the lock.
LOCKED_JOB = "mkdir held && echo $BALSA_LOCK_TOKEN >>fencing && sleep 0.2 && rmdir held"


class Applications:
    def __init__(self, world, token_seconds):
        self.world, self.token_seconds = world, token_seconds
        # The time at which each token expires, by its ID.
        self.token_ends = {}
        self.is_stopping = False
        self.threads = []
        self.checked_operations = 0
        self.etcd_writes = 0

    def deploy_token(self, name, command):
        """Runs a command that creates a token, and gives that to the application."""
        token = json.loads(self.world.run(f"{command} -o json"))
        self.token_ends[token["id"]] = time.monotonic() + token["ttl_ms"] / 1000
        self.world.write(f"{name}.token", token["token"])

    def start(self):
        world = self.world
        for name in "shop", "checker":
            self.deploy_token(name, f"balsa token new {name} --ttl {self.token_seconds}s")
        self.as_shop = {"BALSA_TOKEN_FILE": "shop.token"}

        world.run("balsa put shop/version 0", **self.as_shop)
        self.services = self.start_services()
        work = [self.check_history, self.hold_lock, self.hold_lock, self.use_etcd_api, self.check_services]
        self.threads = [world.thread(self.repeat, step) for step in work]

    def start_services(self):
        commands = ["balsa register shop/instances/1 here --ttl 30s -- sleep infinity", "balsa sync shop/version version.txt --raw"]
        return [self.world.start(command, "services.log", **self.as_shop) for command in commands]

    def stop(self):
        self.is_stopping = True
        for thread in self.threads:
            thread.join()
        self.world.check()

        tokens = [int(line) for line in (self.world.root / "fencing").read_text().split()]
        if tokens != sorted(set(tokens)):
            raise Failure("the fencing tokens do not rise")
        return f"{self.checked_operations} operations linearizable, {len(tokens)} lock holders, {self.etcd_writes} etcd writes"

    def repeat(self, step):
        while not self.is_stopping:
            step()
            self.world.pause(1)

    def check_history(self):
        rates = f"--writes-per-second 20 --reads-per-second 20 --clients 4 --operation-timeout {PATIENCE_SECONDS}s"
        report = self.world.ask(f"load --duration 10s {rates} --clean", BALSA_TOKEN_FILE="checker.token")
        self.checked_operations += report["writes"]["ok"] + report["reads"]["ok"]

    def hold_lock(self):
        self.world.run(f"balsa lock shop/nightly --ttl 30s --wait 60s -- sh -c '{LOCKED_JOB}'", **self.as_shop)

    def use_etcd_api(self):
        """Writes and reads as a client that trusts only the company's CA, and has a certificate."""
        self.etcd_writes += 1
        key, value = (base64.b64encode(text.encode()).decode() for text in ("legacy/count", str(self.etcd_writes)))
        self.call_etcd("put", {"key": key, "value": value})
        found = self.call_etcd("range", {"key": key})["kvs"][0]["value"]
        if found != value:
            raise Failure(f"the etcd API returned {found} after a put of {value}")

    def call_etcd(self, method, body):
        errors = {}

        def try_members():
            for port in range(2379, 2382):
                curl = f"curl -sS --fail-with-body -m 10 --cacert pki/root-1.crt --cert legacy.pem https://localhost:{port}/v3/kv/{method}"
                result = self.world.attempt(f"{curl} -d '{json.dumps(body)}'")
                if result.returncode == 0:
                    return json.loads(result.stdout)
                errors[port] = result.stderr + result.stdout

                # A member may be down, but no retry excuses a certificate.
                if "certificate" in errors[port]:
                    raise Failure(f"the etcd client cannot connect: {errors[port]}")
            return None

        return self.world.wait(lambda: f"the etcd API: {errors}", try_members, PATIENCE_SECONDS)

    def check_services(self):
        world = self.world
        version = world.run("balsa increment shop/version", **self.as_shop)
        file = world.root / "version.txt"
        world.wait("the synced file", lambda: file.exists() and file.read_text().strip() == version, PATIENCE_SECONDS)
        world.wait("the registration", lambda: world.run("balsa get shop/instances/1 --default ''", **self.as_shop), PATIENCE_SECONDS)
        if any(service.poll() is not None for service in self.services):
            raise Failure("`register` or `sync` has exited")
