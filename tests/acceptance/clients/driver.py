"""Makes the calls of the conformance suite with the Python client, which blocks unless `--asyncio` is given."""

import asyncio
import concurrent.futures
import json
import logging
import sys
import time

import balsa

IS_ASYNC = "--asyncio" in sys.argv
connect = balsa.connect_async if IS_ASYNC else balsa.connect


async def call(method, *args, **kwargs):
    return await (method(*args, **kwargs) if IS_ASYNC else asyncio.to_thread(method, *args, **kwargs))


class Driver:
    def __init__(self):
        self.db, self.impatient = connect(timeout=20), connect(timeout=2)
        self.locks, self.states, self.changes, self.watch_error, self.tasks = {}, {}, [], None, []

    async def put(self, key, value, if_revision=None, fence=None, impatient=False):
        return await call((self.impatient if impatient else self.db).put, key, value, if_revision=if_revision, fence=self.locks.get(fence))

    async def get(self, key, impatient=False):
        return await call((self.impatient if impatient else self.db).get, key)

    async def delete(self, key):
        return await call(self.db.delete, key)

    async def range(self, key):
        return [[item.key, item.value] for item in await call(self.db.range, key)]

    async def swap(self, key, revision, value):
        return (await call(self.db.txn, balsa.Txn().if_revision(key, revision).put(key, value))).succeeded

    async def increment(self, key, workers, total):
        async def work():
            return [await call(self.db.increment, key) for _ in range(total // workers)]

        return await asyncio.gather(*(work() for _ in range(workers)))

    async def increment_with_ttl(self, key, ttl):
        return await call(self.db.increment, key, ttl=ttl)

    async def count(self, key, workers, total):
        async def work():
            for _ in range(total // workers):
                await call(self.db.update, key, lambda n: (n or 0) + 1)

        await asyncio.gather(*(work() for _ in range(workers)))

    async def mirror(self, key):
        self.config = await call(self.db.mirror, key)

        async def follow():
            seen = self.config.snapshot()
            while True:
                self.states[seen.revision] = dict(seen)
                copy = dict(self.config)
                assert copy.get("a") == copy.get("z") or "b" in copy or "later" in copy
                seen = await call(self.config.await_change if IS_ASYNC else self.config.wait_change, seen)

        self.tasks.append(asyncio.create_task(follow()))

    async def mirrored(self, key):
        assert not self.tasks[0].done(), self.tasks[0].exception()
        error = self.config.error and str(self.config.error)
        return {"values": dict(self.config), "staleness": self.config.staleness, "states": list(self.states.items()), "error": error}

    async def watch(self, key):
        watch = await call(self.db.watch, key)

        async def follow():
            try:
                while change := await (anext(watch, None) if IS_ASYNC else asyncio.to_thread(next, watch, None)):
                    self.changes.append([change.revision, change.key, change.item and change.item.value])
            except balsa.BalsaError as error:
                self.watch_error = error.code

        self.tasks.append(asyncio.create_task(follow()))

    async def watched(self, key):
        return {"changes": self.changes, "error": self.watch_error}

    async def lock(self, key, ttl, wait=None, value=None):
        acquire = [self.db.lock, key] if value is None else [self.db.elect, key, value]
        self.locks[key] = await call(*acquire, ttl=ttl, wait=wait)
        return self.locks[key].token

    async def lost(self, key):
        await call(self.locks[key].await_lost if IS_ASYNC else self.locks[key].wait_lost)
        return time.time()

    async def unlock(self, key):
        await call(self.locks[key].aclose if IS_ASYNC else self.locks[key].close)

    async def lead(self, key, ttl):
        def work(lock):
            self.db.update(key + "-terms", lambda n: (n or 0) + 1, fence=lock)
            lock.wait_lost()

        async def work_until_cancelled(lock):
            await self.db.update(key + "-terms", lambda n: (n or 0) + 1, fence=lock)
            await asyncio.Future()

        self.tasks.append(asyncio.create_task(call(self.db.lead, key, 1, work_until_cancelled if IS_ASYNC else work, ttl=ttl)))

    async def register(self, key, value, ttl):
        await call(self.db.register, key, value, ttl=ttl)

    async def serve(self, request):
        reply = {"id": request.pop("id")}
        try:
            reply["result"] = await getattr(self, request.pop("op"))(**request)
        except balsa.BalsaError as error:
            reply["error"] = ["not_applied" if isinstance(error, balsa.NotApplied) else "unknown", error.code, str(error)]
        except Exception as error:
            reply["error"] = ["crashed", None, repr(error)]
        print(json.dumps(reply), flush=True)


async def main():
    logging.disable(logging.WARNING)
    asyncio.get_running_loop().set_default_executor(concurrent.futures.ThreadPoolExecutor(40))
    driver, serving = Driver(), []
    while line := await asyncio.to_thread(sys.stdin.readline):
        serving.append(asyncio.create_task(driver.serve(json.loads(line))))
    for db in (driver.db, driver.impatient):
        await call(db.aclose if IS_ASYNC else db.close)
    await asyncio.gather(*driver.tasks, return_exceptions=True)


asyncio.run(main())
