"""One application for every Python host. It uses its client while it is loaded, which is before the host forks."""

import contextlib
import multiprocessing
import os
import sys
import time

import balsa

PREFIX = os.environ["PREFIX"]
db = balsa.connect(timeout=30)
flags = db.mirror(PREFIX + "flags/")
db.put(PREFIX + "loaded", True)


def job(number):
    first = flags["release"]
    db.update(PREFIX + "counter", lambda n: (n or 0) + 1)
    with db.lock(PREFIX + "lock", ttl=20) as lock:
        db.put(PREFIX + "locked", db.get(PREFIX + "locked", 0) + 1, fence=lock)
    revision = db.put(PREFIX + "flags/last", number)
    while flags.revision < revision:
        time.sleep(0.01)
    db.put(f"{PREFIX}done/{number}", first)


def application(environ, start_response):
    job(environ["PATH_INFO"][1:])
    start_response("200 OK", [("Content-Length", "0")])
    return []


def fastapi_app():
    from fastapi import FastAPI

    client = balsa.connect_async(timeout=30)

    @contextlib.asynccontextmanager
    async def lifespan(app):
        async with client:
            app.state.flags = await client.mirror(PREFIX + "flags/")
            yield

    app = FastAPI(lifespan=lifespan)

    @app.get("/{number}")
    async def serve(number):
        await client.update(PREFIX + "counter", lambda n: (n or 0) + 1)
        async with client.lock(PREFIX + "lock", ttl=20) as lock:
            await client.put(PREFIX + "locked", await client.get(PREFIX + "locked", 0) + 1, fence=lock)
        revision = await client.put(PREFIX + "flags/last", number)
        while (seen := app.state.flags.snapshot()).revision < revision:
            await app.state.flags.await_change(seen)
        await client.put(f"{PREFIX}done/{number}", seen["release"])

    return app


def run_celery():
    from celery import Celery, signals

    folders = dict.fromkeys(["data_folder_in", "data_folder_out"], "queue")
    os.makedirs("queue", exist_ok=True)
    app = Celery(broker="filesystem://", broker_transport_options=folders, worker_prefetch_multiplier=100)
    task = app.task(job)
    signals.worker_ready.connect(lambda **_: [task.delay(number) for number in input().split()], weak=False)
    app.worker_main("worker --pool prefork --concurrency 3 --without-mingle --without-gossip".split())


def run_multiprocessing():
    with multiprocessing.get_context("fork").Pool(3) as pool:
        pool.map(job, input().split())


if __name__ == "__main__":
    globals()[sys.argv[1]]()
