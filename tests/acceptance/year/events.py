"""The ordinary events of a year. Each one ends with a healthy cluster."""

import base64
import json
import signal
import time

from machines import Machine
from world import Failure

VALUE_BYTES = 500_000
# The working set takes half of what a volume can hold for keys.
WORKING_KEYS = 100
# These keys take two fifths of what a volume can hold, and their deletion takes as much again.
SMALL_KEYS, SMALL_KEY_NAME_BYTES = 32_000, 1_000
DOWN = ("BalsaMemberDown", "BalsaQuorumAtRisk", "BalsaMemberLags", "BalsaNoLeader")
SPACE = ("BalsaDiskFilling", "BalsaWriterThrottled")


class Events:
    def __init__(self, world, machines, operator, random, previous):
        self.world, self.machines, self.operator, self.random, self.previous = world, machines, operator, random, previous
        self.settings = {}

    def set_up(self):
        run = self.world.run
        self.world.write("operator.token", run("balsa-node admin-token --cluster-key cluster.key"))
        run("balsa role put admin --member operator")
        self.world.write("operator.token", run("balsa token new operator"))

        run("balsa role put shop --allow shop/=read,write,lock --member shop")
        run("balsa role put checker --allow =read,write,lock --allow-prefix empty-prefix --member checker")
        run("balsa role put legacy --allow legacy/=read,write --member legacy")
        run("balsa prefix put config/ --keep-history 10MiB; balsa prefix put team/ --max-keys 1000")

        self.settings = {f"setting-{number}": self.random.random() for number in range(600)}
        self.import_keys("config/", self.settings)
        self.write_values("data/", range(WORKING_KEYS))

    def draw(self, only, resources):
        """Lives through shuffled rounds of all events until the year's time is over."""
        kinds = [
            self.growth, self.wrong_import, self.member_away, self.lost_disk, self.scaling,
            self.key_rotation, self.restore, self.crash, self.full_quota, self.amplified_writes, self.mass_deletion,
        ]  # fmt: skip
        kinds = [kind for kind in kinds if not only or kind.__name__ in only]
        if not only or "rollback" in only:
            self.live(self.rollback)
        self.world.thread(resources.sample)

        rounds = 0
        while kinds and (rounds == 0 or self.world.elapsed() < self.world.seconds):
            for kind in self.random.sample(kinds, len(kinds)):
                if rounds == 0 or self.world.elapsed() < self.world.seconds:
                    self.live(kind)
                    self.world.pause(self.random.uniform(0, self.world.seconds / 60 - 3))
            rounds += 1

    def live(self, event):
        self.world.note(f"event: {event.__name__}")
        self.world.count(event.__name__.replace("_", " "))
        event()
        self.operator.wait_until_healthy()

    def import_keys(self, prefix, keys, flags=""):
        self.world.write("import.json", json.dumps(keys))
        return self.world.run(f"balsa import {prefix} import.json {flags}")

    def write_values(self, prefix, numbers):
        """Writes incompressible values."""
        for number in numbers:
            (self.world.root / "value").write_bytes(self.random.randbytes(VALUE_BYTES))
            self.world.run(f"balsa put {prefix}{number} --file value --content-type application/octet-stream")

    def victim(self):
        return self.machines.all[self.random.choice([1, 2])]

    def install(self, binaries):
        with self.world.causing(*DOWN):
            for machine in self.machines.all.values():
                machine.is_reachable = False
                machine.stop()
                machine.binaries = binaries
                machine.start()
                machine.is_reachable = True
                machine.wait_until_ready()
                self.operator.wait_until_healthy()

    def upgrade(self):
        self.world.note("event: upgrade")
        self.world.count("upgrade")
        self.install(self.world.binaries)

    def rollback(self):
        """Returns to the previous release for a while, right after the tokens were renewed."""
        applications = self.operator.applications
        self.world.wait("the first tokens to be renewed", lambda: self.world.counts.count("token rotation") >= 2, applications.token_seconds)
        self.operator.is_calendar_held = True
        self.install(self.previous)
        self.upgrade()
        self.operator.is_calendar_held = False

    def growth(self):
        """An archive grows until status has made the operator act. Then it is deleted."""
        self.operator.may_enlarge = self.random.random() < 0.5
        remedies = ("volumes enlarged", "old keys deleted on advice")
        acted_before = sum(map(self.world.counts.count, remedies))

        with self.world.causing(*SPACE):
            written = 0
            while sum(map(self.world.counts.count, remedies)) == acted_before:
                self.write_values("archive/", range(written, written + 4))
                written += 4
                if written > WORKING_KEYS / 2:
                    self.world.pause(0.5)
            self.operator.wait_until_healthy()

            self.world.run("balsa delete-prefix archive/")
            self.operator.may_enlarge = True
            self.restore_other_files()

    def restore_other_files(self):
        """Shrinks the volumes again, once the history no longer needs the space."""
        if all((machine.volume / "other-files").exists() for machine in self.machines.all.values()):
            return
        self.world.run(f"balsa compact {self.operator.status['store']['revision']}")
        for machine in self.machines.all.values():
            self.world.wait("a volume to have space again", lambda machine=machine: machine.has_space_for_other_files(), 180)
            machine.add_other_files()

    def amplified_writes(self):
        """Bursts of small requests copy a large value into recorded responses, and into more history than a volume holds."""
        key = base64.b64encode(b"data/0").decode()
        self.world.write("rewrite.json", json.dumps({"key": key, "ignore_value": True}))
        self.world.write("read.json", json.dumps({"then": [{"put": {"key": "drill", "value": 0}}, {"get": {"key": "data/0"}}]}))
        curl = 'curl -fsS --retry 30 --retry-delay 1 --retry-all-errors --cacert ca.crt -H "Authorization: Bearer $(cat operator.token)"'

        with self.world.causing(*SPACE):
            keyed = f"-H 'Idempotency-Key: {time.monotonic_ns()}-%' -d @read.json https://127.0.0.1:3000/v1/txn"
            self.world.run(f"seq 16 | xargs -P 16 -I % {curl} {keyed} >/dev/null")
            self.world.run(f"{curl} --parallel --fail-early -d @rewrite.json 'https://127.0.0.1:2379/v3/kv/put#[1-600]' >/dev/null")
            self.operator.wait_until_healthy()
            self.restore_other_files()

    def mass_deletion(self):
        """Deletes many keys whose names are longer than their values."""
        with self.world.causing(*SPACE):
            names = (self.random.randbytes(SMALL_KEY_NAME_BYTES // 2).hex() for _ in range(SMALL_KEYS))
            self.import_keys("index/", dict.fromkeys(names, 1))
            deleted = self.world.ask("delete-prefix index/")["deleted"]
            if deleted != SMALL_KEYS:
                raise Failure(f"{deleted} of {SMALL_KEYS} keys were deleted")
            self.operator.wait_until_healthy()
            self.restore_other_files()

    def wrong_import(self):
        revision = self.world.ask("put config/setting-0 0")["revision"]
        self.settings["setting-0"] = 0
        wrong = {f"setting-{number}": "wrong" for number in self.random.sample(range(900), 400)}
        self.import_keys("config/", wrong, "--prune --allow becomes-text,mass-delete")
        self.write_values("data/", self.random.sample(range(WORKING_KEYS), 10))

        self.world.run(f"balsa undo --prefix config/ --to {revision}")
        if json.loads(self.world.run("balsa export config/")) != self.settings:
            raise Failure("the undo has not restored the settings")

    def member_away(self):
        """A machine is in repair for a week, in which the working set is overwritten four times."""
        machine = self.victim()
        with self.world.causing(*DOWN, *SPACE):
            machine.is_reachable = False
            machine.stop(signal.SIGKILL)
            self.write_values("data/", 4 * list(range(WORKING_KEYS)))
            machine.is_reachable = True
            self.operator.wait_until_healthy()
            self.restore_other_files()

    def lost_disk(self):
        machine = self.victim()
        with self.world.causing(*DOWN):
            machine.is_reachable = False
            machine.stop(signal.SIGKILL)
            machine.insert_disk()
            machine.has_lost_disk = machine.is_reachable = True
            self.world.wait("the operator to replace the member", lambda: machine.process)
            machine.wait_until_ready()
            self.operator.wait_until_healthy()

    def crash(self):
        machine = self.victim()
        with self.world.causing(*DOWN):
            self.world.run(f"balsa transfer --slot {machine.slot}")
            machine.stop(signal.SIGKILL)
            self.world.wait("the operator to start the member", lambda: machine.process)
            self.operator.wait_until_healthy()

    def scaling(self):
        with self.world.causing(*DOWN):
            for slot in 3, 4:
                machine = self.machines.spare.get(slot) or Machine(self.world, slot, self.machines.settings)
                self.machines.spare[slot] = machine
                machine.start(f"serve --slot {slot} --data {machine.data} {machine.addresses()} --join http://127.0.0.1:3000")
                self.machines.all[slot] = machine
            self.operator.wait_until_healthy(5)

            for slot in 4, 3:
                machine = self.machines.all.pop(slot)
                self.world.run(f"balsa members remove --slot {slot}")
                machine.stop()
                machine.insert_disk()

    def key_rotation(self):
        """Follows the steps of the security guide."""
        world = self.world
        old, new = (world.root / "cluster.key").read_text(), world.run("balsa-node new-key") + "\n"
        for keys in [old, new], [new, old], [new]:
            before = self.loaded_keys()
            world.write("cluster.key", "".join(keys))
            self.machines.publish_ca()
            world.wait("all members to load the keys", lambda before=before: not self.loaded_keys() & before)

    def loaded_keys(self):
        """Returns the different lists of keys that the members have."""
        statuses = [json.loads(self.world.run(f"curl -fsS --cacert ca.crt -u :$(cat operator.token) https://127.0.0.1:{3000 + slot}/v1/cluster")) for slot in range(3)]
        return {tuple(status["security"]["keys"]) for status in statuses}

    def restore(self):
        """Restores the next scheduled backup beside the cluster, and compares it."""
        world = self.world
        marker = str(time.monotonic_ns())
        revision = world.ask(f"put drill {marker}")["revision"]
        expected = world.run("balsa export data/ --format items | sha256sum; balsa export config/ | sha256sum")

        def has_backup():
            return any(json.loads(line)["revision"] >= revision for line in world.run("balsa -o json backup --list backups").splitlines())

        world.wait("a scheduled backup", has_backup, 90 + world.seconds / 10)
        addresses = "--advertise 127.0.0.1:4000 --peer-advertise 127.0.0.1:4300"
        world.run(f"rm -rf restored; balsa-node restore backups --backup-key backup.key --data restored {addresses} --yes")

        listeners = "--listen 127.0.0.1:4000 --peer-listen 127.0.0.1:4300"
        node = world.start(f"balsa-node serve --data restored {listeners} --cluster-key cluster.key", "restored.log")
        there = {"BALSA_ENDPOINTS": "https://127.0.0.1:4000"}
        found = world.run("balsa export data/ --format items | sha256sum; balsa export config/ | sha256sum", **there)
        if found != expected or world.run("balsa get drill", **there) != marker:
            raise Failure("the restored backup differs from the cluster")
        node.kill()
        node.wait()

    def full_quota(self):
        """A team grows by 5% of its quota between two readings of status, beyond its first limit."""
        with self.world.causing("BalsaQuotaFilling"):
            self.import_keys("team/", {f"first-{number}": 0 for number in range(750)})
            for step in range(6):
                self.import_keys("team/", {f"{step}-{number}": 0 for number in range(50)})
                self.operator.wait_for_round()
            self.world.run("balsa delete-prefix team/; balsa prefix put team/ --max-keys 1000")
