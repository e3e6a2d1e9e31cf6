"""One cluster with every feature enabled lives through a year of ordinary events, on small volumes.

A seed draws the events. The operator acts only on findings, and follows their advice. The run fails on an outage, on a finding
without a cause, on advice that does not help, and on a resource that keeps growing.

The wall clock advances by a year. Tokens expire by the cluster's own clock, so their 90 days are a quarter of the run.
"""

import argparse
import collections
import os
import random
import shutil
import sys
import tempfile
from pathlib import Path

from applications import Applications
from certificates import Certificates
from events import Events
from machines import Machines
from resources import Resources
from the_operator import Operator
from world import DAYS, Failure, World

QUICK_MINUTES = 3
TOKEN_SECONDS_MIN = 60


def absolute_path(text):
    return Path(text).resolve()


def parse_arguments():
    parser = argparse.ArgumentParser(prog="tests/run year", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--quick", action="store_true", help=f"live the year in about {QUICK_MINUTES} minutes, with each event once")
    parser.add_argument("--minutes", type=float, default=30, help="the length of the year [default: 30]")
    parser.add_argument("--seed", type=int, default=1, help="draws the events; odd seeds give the clients their own threads")
    parser.add_argument("--only", metavar="EVENT", nargs="+", help="draw only these events")
    parser.add_argument("--binaries", type=absolute_path, required=True, help="the directory with balsa and balsa-node")
    parser.add_argument("--previous", type=absolute_path, required=True, help="the same for the release that the cluster starts on")
    return parser.parse_args()


def live(world, arguments):
    certificates = Certificates(world)
    machines = Machines(world, client_threads=2 * (arguments.seed % 2))
    machines.bootstrap(arguments.previous)

    applications = Applications(world, token_seconds=max(TOKEN_SECONDS_MIN, round(world.seconds / 4)))
    operator = Operator(world, machines, certificates, applications)
    events = Events(world, machines, operator, random.Random(arguments.seed), arguments.previous)
    events.set_up()
    applications.start()
    world.thread(operator.watch)

    events.upgrade()
    resources = Resources(world, machines.elder)
    events.draw(arguments.only, resources)

    world.wait("the end of the year", lambda: world.day >= DAYS, 600)
    operator.wait_until_healthy()
    operations = applications.stop()
    levels = resources.check()

    counts = collections.Counter(world.counts)
    print("events:", ", ".join(f"{name} {count}" for name, count in sorted(counts.items())))
    return f"{DAYS} days in {world.elapsed() / 60:.1f} min, {operations}; {levels}"


def main():
    arguments = parse_arguments()
    root = Path(tempfile.mkdtemp(prefix="balsa-year-", dir="/var/tmp"))
    world = World(root, arguments.binaries, 60 * (QUICK_MINUTES if arguments.quick else arguments.minutes))
    try:
        verdict = f"PASS seed {arguments.seed}: {live(world, arguments)}"
    except Failure as failure:
        verdict = f"FAIL seed {arguments.seed}, day {world.day}: {world.failure or failure} (logs: {root})"
    finally:
        world.end()

    if verdict.startswith("PASS"):
        shutil.rmtree(root)
    print(f"year: {verdict}", flush=True)
    os._exit(not verdict.startswith("PASS"))


if __name__ == "__main__":
    sys.exit(main())
