"""The resources of one long-lived member, which must level off."""

import os
import statistics
from pathlib import Path

from world import Failure

GROWTH_MAX = 1.25
# The margins cover one flush, a few connections, and the history of one event.
MARGINS = {"MiB of memory": 48, "descriptors": 16, "series": 0, "MiB of disk": 128}
# These series come from fixed tables, and appear with the first request of their kind, as when the member first leads.
PER_REQUEST = ("balsa_http_request", "balsa_etcd_request", "balsa_etcd_calls_handled", "grpc_server_handl")


class Resources:
    def __init__(self, world, machine):
        self.world, self.machine = world, machine
        self.samples = {name: [] for name in MARGINS}

    def sample(self):
        """Samples forever. The member must not restart meanwhile."""
        process = Path(f"/proc/{self.machine.process.pid}")
        while True:
            status = dict(line.split(":", 1) for line in (process / "status").read_text().splitlines())
            used_kib = self.world.attempt(f"du -sk {self.machine.data}").stdout.split()[0]
            series = [name for name in self.machine.metrics() if not name.startswith(PER_REQUEST)]
            values = [int(status["RssAnon"].split()[0]) // 1024, len(os.listdir(process / "fd")), len(series), int(used_kib) // 1024]
            for samples, value in zip(self.samples.values(), values):
                samples.append(value)
            self.world.pause(self.world.seconds / 200)

    def check(self):
        """Compares the lower quartile of the last third with the median of the time before, because events cause peaks."""
        levels = []
        for name, samples in self.samples.items():
            split = 2 * len(samples) // 3
            before, after = statistics.median(samples[:split]), statistics.quantiles(samples[split:])[0]
            if after > GROWTH_MAX * before + MARGINS[name]:
                raise Failure(f"slot {self.machine.slot} has grown from {before:.0f} to {after:.0f} {name}")
            levels.append(f"{before:.0f} to {after:.0f} {name}")
        return ", ".join(levels)
