"""Runs the workers of the manual's guide through a leader kill, paused workers, a killed worker and a rolling restart."""

import asyncio
import itertools
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

from lab import Lab, eventually

GUIDE = Path(__file__).parents[3] / "docs/using/workers.md"
PARTITIONS = 8


def save_program(name: str, directory: Path) -> Path:
    source = re.search(rf"file={re.escape(name)}\n(.*?)^```", GUIDE.read_text(), re.DOTALL | re.MULTILINE)
    assert source, f"the guide has no {name}"
    (directory / name).write_text(source[1])
    return directory / name


class Pool:
    def __init__(self, lab: Lab) -> None:
        # Node finds the package beside the driver.
        directory = Path(os.environ["TYPESCRIPT_DRIVER"]).parent
        commands = {"python": [sys.executable, save_program("worker.py", directory)], "node": ["node", save_program("worker.mjs", directory)]}
        self.lab, self.submitted = lab, 0
        self.workers = {
            f"{kind}-{number}": subprocess.Popen([*command, f"{kind}-{number}"], env=lab.variables(lab.proxies))
            for kind, command in commands.items()
            for number in (1, 2)
        }

    async def items(self, prefix: str) -> list[dict]:
        return (await self.lab.admin("GET", f"/v1/kv?prefix=pool/{prefix}/&limit=1000")).json()["items"]

    async def wait_for(self, prefix: str, count: int) -> None:
        async def has_count() -> bool:
            return len(await self.items(prefix)) == count

        await eventually(f"{count} keys in pool/{prefix}/", has_count, 120)

    async def submit(self, count: int) -> None:
        ids = range(self.submitted, self.submitted + count)
        jobs = [{"key": f"pool/jobs/{job % PARTITIONS}/{job}", "revision": 0, "value": {"id": job, "number": job}} for job in ids]
        (await self.lab.admin("POST", "/v1/bulk", json={"changes": jobs})).raise_for_status()
        self.submitted += count

    async def pause(self, name: str) -> None:
        """Pauses a worker until the others have done its jobs."""
        self.workers[name].send_signal(signal.SIGSTOP)
        await self.wait_for("workers", len(self.workers) - 1)
        await self.wait_for("jobs", 0)
        self.workers[name].send_signal(signal.SIGCONT)
        await self.wait_for("workers", len(self.workers))

    async def kill(self, name: str) -> None:
        worker = self.workers.pop(name)
        worker.kill()
        await asyncio.to_thread(worker.wait)


async def a_worker_pool(lab: Lab, _: object, quick: bool) -> str:
    pool = Pool(lab)
    faults = [lab.kill_leader, lambda: pool.pause("python-1"), lambda: pool.pause("node-1"), lab.restart_each_node]
    try:
        await pool.wait_for("workers", 4)
        for fault in itertools.chain(faults * (1 if quick else 3), [lambda: pool.kill("python-2")]):
            await pool.submit(64)
            await fault()
        await pool.wait_for("jobs", 0)

        results = {item["key"]: (item["value"], item["version"]) for item in await pool.items("results")}
        assert results == {f"pool/results/{job}": (job**2, 1) for job in range(pool.submitted)}, "a job was not done once"
        await pool.wait_for("workers", 3)

        for worker in pool.workers.values():
            worker.terminate()
        assert [await asyncio.to_thread(worker.wait, 30) for worker in pool.workers.values()] == [0, 0, 0]
        assert (await lab.admin("GET", "/v1/locks?prefix=pool/")).json()["locks"] == await pool.items("workers") == []
    finally:
        for name in list(pool.workers):
            await pool.kill(name)
    return f"{pool.submitted} jobs done once"
