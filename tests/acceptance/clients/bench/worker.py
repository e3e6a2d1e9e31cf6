"""The Python worker of `bench.py`."""

import asyncio
import random
import sys
import time
from collections.abc import Awaitable, Callable

import aetcd  # type: ignore[import-not-found]
import balsa

TASKS = 64
#: The bytes that one task transfers in one measurement, unless that takes more than `CALLS_MAX` calls.
TASK_BYTES, CALLS_MAX = 512 << 10, 100

type Call = Callable[[str], Awaitable[object]]


async def cpu_us(call: Call, times: int) -> float:
    async def repeat(key: str) -> None:
        for _ in range(times):
            await call(key)

    started = time.process_time()
    await asyncio.gather(*(repeat(f"bench/{task}") for task in range(TASKS)))
    return (time.process_time() - started) / TASKS / times * 1e6


async def measure(get: Call, put: Call, value: bytes) -> None:
    times = min(TASK_BYTES // len(value), CALLS_MAX)
    await put("bench/0")
    await cpu_us(put, times)
    assert await get("bench/0") == value
    print(await cpu_us(get, times), await cpu_us(put, times))


async def cost(store: str, endpoint: str, size: str) -> None:
    value = random.randbytes(int(size))
    if store == "balsa":
        async with balsa.connect_async(endpoint) as db:
            return await measure(db.get, lambda key: db.put(key, value), value)

    async with aetcd.Client("127.0.0.1", int(endpoint.rpartition(":")[2])) as etcd:

        async def get(key: str) -> object:
            return (await etcd.get(key.encode())).value

        await measure(get, lambda key: etcd.put(key.encode(), value), value)


def failover(endpoints: str) -> None:
    with balsa.connect(endpoints) as db:
        db.put("a", 1)
        print(flush=True)
        input()
        db.put("a", 2)
        print(flush=True)


if sys.argv[1] == "cost":
    asyncio.run(cost(*sys.argv[2:]))
else:
    failover(sys.argv[2])
