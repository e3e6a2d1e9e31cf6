"""Runs a counter, a lock and a mirror inside the servers and process pools that host real applications."""

import asyncio
import contextlib
import os
import signal
import subprocess
import sys
from pathlib import Path

import httpx
from lab import eventually
from local_cluster import free_ports

JOBS = 24
GUNICORN = "gunicorn --preload --workers 3 --bind 127.0.0.1:{port} host_app"
UWSGI = "pyuwsgi --processes 3 --http-socket 127.0.0.1:{port} --module host_app"
# A host without a port reads its jobs from its standard input.
HOSTS = {
    "gunicorn-threads": GUNICORN + " --threads 4",
    "gunicorn-gevent": GUNICORN + " --worker-class gevent",
    "gunicorn-gevent-patched": GUNICORN + " --worker-class gevent --config patch.py",
    "uwsgi": UWSGI,
    "uwsgi-master": UWSGI + " --master --threads 2",
    "celery": "python -m host_app run_celery",
    "multiprocessing": "python -m host_app run_multiprocessing",
    "fastapi": "uvicorn --port {port} --factory host_app:fastapi_app",
    "node-cluster": "node {scripts}/host-app.mjs {port}",
}


async def real_hosts(lab, _, quick):
    (lab.work / "patch.py").write_text("import gevent.monkey\ngevent.monkey.patch_all()\n")
    for start in range(1 if quick else 5):
        for name, command in HOSTS.items():
            try:
                await check_host(lab, f"app/{name}-{start}/", command)
            except Exception as error:
                raise AssertionError(f"{name}: {error!r}\n{(lab.work / 'host.log').read_text()[-3000:]}") from error
    return f"{len(HOSTS)} hosts"


async def check_host(lab, prefix, command):
    async def values(name):
        return [item["value"] for item in (await lab.admin("GET", f"/v1/kv?prefix={prefix}{name}")).json().get("items", [])]

    async def are_done():
        return len(await values("done/")) == JOBS

    [port] = free_ports(1)
    await lab.admin("PUT", f"/v1/kv/{prefix}flags/release", json={"value": "old"})
    with running(lab, prefix, command, port) as host:
        await eventually("the application to load", lambda: values("loaded"))
        await lab.admin("PUT", f"/v1/kv/{prefix}flags/release", json={"value": "new"})
        if "{port}" in command:
            await request_jobs(port)
        else:
            print(*range(JOBS), file=host.stdin, flush=True)
        await eventually("the jobs", are_done)
    found = [await values("counter"), await values("locked"), await values("done/")]
    assert found == [[JOBS], [JOBS], ["new"] * JOBS], found


async def request_jobs(port):
    async def request(number):
        with contextlib.suppress(httpx.ConnectError):
            return (await http.get(f"http://127.0.0.1:{port}/{number}", headers={"connection": "close"})).raise_for_status()

    async with httpx.AsyncClient(timeout=60, trust_env=False) as http:
        await asyncio.gather(*(eventually("the host to listen", lambda job=job: request(job)) for job in range(JOBS)))


@contextlib.contextmanager
def running(lab, prefix, command, port):
    arguments = [word.format(port=port, scripts=Path(os.environ["TYPESCRIPT_DRIVER"]).parent) for word in command.split()]
    variables = lab.variables(lab.ports) | {"PREFIX": prefix, "HOME": str(lab.work), "PYTHONDONTWRITEBYTECODE": "1"}
    variables |= {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", "PYTHONPATH": str(Path(__file__).resolve().parent)}
    with open(lab.work / "host.log", "w") as log:
        streams = {"stdin": subprocess.PIPE, "stdout": log, "stderr": log, "text": True}
        with subprocess.Popen(arguments, cwd=lab.work, env=variables, start_new_session=True, **streams) as host:
            try:
                yield host
            finally:
                os.killpg(host.pid, signal.SIGKILL)
