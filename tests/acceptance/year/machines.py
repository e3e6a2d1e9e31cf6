"""The members' machines: a small ext4 volume and a process each."""

import os
import shutil
import signal
import subprocess

from world import Failure

VOLUME_MIB = 768
# Other files take this much of each volume, so the operator has something to remove.
BALLAST_MIB = 256
HEADROOM_MIB = 256


class Machine:
    def __init__(self, world, slot, settings):
        self.world, self.slot, self.settings = world, slot, settings
        self.volume = world.root / f"volume-{slot}"
        self.data = self.volume / "data"
        self.binaries = world.binaries
        self.arguments = ""
        self.process = None
        # Whether the operator can reach the machine, and whether the member's data is gone.
        self.is_reachable = True
        self.has_lost_disk = False
        self.insert_disk()

    def insert_disk(self):
        image = self.world.root / f"volume-{self.slot}.ext4"
        if self.volume in self.world.mounts:
            subprocess.run(["umount", self.volume], check=True)
            image.unlink()
        else:
            self.world.mounts.append(self.volume)

        make = f"truncate -s {VOLUME_MIB}M {image} && mkfs.ext4 -q -m 0 {image} && mkdir -p {self.volume}"
        subprocess.run(f"{make} && mount -o loop {image} {self.volume}", shell=True, check=True)
        self.add_other_files()

    def add_other_files(self):
        subprocess.run(["fallocate", "-l", f"{BALLAST_MIB}M", self.volume / "other-files"], check=True)

    def has_space_for_other_files(self):
        return (self.volume / "other-files").exists() or shutil.disk_usage(self.volume).free >> 20 > BALLAST_MIB + HEADROOM_MIB

    def remove_other_files(self):
        (self.volume / "other-files").unlink(missing_ok=True)

    def addresses(self):
        return f"--listen 127.0.0.1:{3000 + self.slot} --peer-listen 127.0.0.1:{3300 + self.slot}"

    def start(self, arguments=None):
        self.arguments = arguments or self.arguments
        own = f"--etcd-listen 127.0.0.1:{2379 + self.slot} {self.settings}"
        self.process = self.world.start(f"{self.binaries}/balsa-node {self.arguments} {own}", f"node-{self.slot}.log")

    def stop(self, how=signal.SIGTERM):
        process, self.process = self.process, None
        os.kill(process.pid, how)
        self.world.wait(f"slot {self.slot} to stop", lambda: process.poll() is not None)

    def is_ready(self):
        return self.world.attempt(f"curl -fs -m 2 http://127.0.0.1:{3000 + self.slot}/readyz").returncode == 0

    def wait_until_ready(self):
        self.world.wait(f"slot {self.slot} to be ready", self.is_ready)

    def metrics(self):
        text = self.world.attempt(f"curl -fs -m 2 http://127.0.0.1:{3000 + self.slot}/metrics").stdout
        return dict(line.rsplit(" ", 1) for line in text.splitlines() if not line.startswith("#"))


class Machines:
    def __init__(self, world, client_threads):
        self.world = world
        world.write("cluster.key", world.run("balsa-node new-key") + "\n")
        world.write("backup.key", world.run("balsa-node new-backup-key") + "\n")
        world.run("mkdir backups")
        self.publish_ca()

        backup_seconds = max(30, round(world.seconds / 15))
        self.settings = (
            f"--cluster-key cluster.key --tls tls --etcd-client-ca clients.crt --client-threads {client_threads} "
            f"--backup-to {world.root}/backups --backup-key backup.key --backup-interval-ms {backup_seconds}s "
            "--backup-retention last=3"
        )
        self.all = {slot: Machine(world, slot, self.settings) for slot in range(3)}
        # The machines that have been members, and may be again.
        self.spare = {}
        # No fault strikes this member, so that its process lives long enough to show a leak.
        self.elder = self.all[0]

    def publish_ca(self):
        self.world.write("ca.crt", self.world.run("balsa-node ca --cluster-key cluster.key") + "\n")

    def bootstrap(self, binaries):
        peers = ",".join(f"{slot}=127.0.0.1:{3300 + slot}" for slot in self.all)
        for machine in self.all.values():
            machine.binaries = binaries
            machine.start(f"serve --slot {machine.slot} --data {machine.data} {machine.addresses()} --initial-peers {peers}")
        for machine in self.all.values():
            machine.wait_until_ready()

    def running(self):
        return [machine for machine in list(self.all.values()) if machine.process]

    def check_processes(self):
        for machine in self.running():
            process = machine.process
            if process and process.poll() is not None and machine.process is process:
                raise Failure(f"slot {machine.slot} has exited with {process.returncode}")
