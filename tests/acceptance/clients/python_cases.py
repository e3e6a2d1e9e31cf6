"""Cases that concern only Python: forks, signals, event loops, cancellation, and arguments of the wrong type."""

import asyncio
import contextlib
import copy
import gc
import itertools
import math
import os
import random
import signal
import subprocess
import sys
import tempfile
import threading
import time
import unittest
import unittest.mock
import warnings

import balsa
from balsa._transport import Call, Kind
from balsa._waiting import run


def eventually(condition):
    deadline = time.monotonic() + 20
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


def sockets():
    found = set()
    for name in os.listdir("/proc/self/fd"):
        with contextlib.suppress(OSError):
            found.add(os.readlink(f"/proc/self/fd/{name}"))
    return {name for name in found if name.startswith("socket:")}


def program(source):
    command = [sys.executable, "-c", "import asyncio, balsa, signal, sys\n" + source]
    return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)


class Cases(unittest.TestCase):
    def setUp(self):
        self.db = balsa.connect()
        self.addCleanup(self.db.close)

    def test_no_call_is_served_by_another_cluster(self):
        with unittest.mock.patch.dict(os.environ, BALSA_EXPECTED_CLUSTER="0123456789abcdef"), balsa.connect() as other:
            self.assertRaises(balsa.ClusterChanged, other.get, "elsewhere")
            self.assertRaises(balsa.ClusterChanged, other.put, "elsewhere", 1)
            self.assertRaises(balsa.ClusterChanged, other.mirror, "elsewhere")
        self.assertIsNone(self.db.get("elsewhere"))

    def test_a_variable_that_was_meant_to_choose_the_cluster_is_not_ignored(self):
        for variables in ({"BALSA_ENDPOINT": "a:1"}, {"BALSA_ENDPOINTS": ""}, {"BALSA_CONTEXT": " "}):
            with unittest.mock.patch.dict(os.environ, variables, clear=True):
                self.assertRaises(balsa.SettingsError, balsa.connect)
                balsa.connect("127.0.0.1:1").close()

    def test_a_string_keeps_plain_text_plain(self):
        self.db.put("plain", "red", content_type="")
        for write in (self.db.put, lambda *put: self.db.txn(balsa.Txn().put(*put))):
            write("plain", "blue")
            self.assertEqual((self.db.get("plain"), self.db.item("plain").content_type), ("blue", ""))

    def test_a_forked_child_follows_mirrors_and_leaves_locks_alone(self):
        config, lock = self.db.mirror("forked/"), self.db.lock("forked", ttl=30)
        if os.fork() == 0:
            try:
                with lock, self.db:
                    self.db.put("forked/a", 1)
                    eventually(lambda: config.get("a") == 1)
            finally:
                os._exit(sys.exc_info()[0] is not None)
        self.assertEqual(os.wait()[1], 0)
        self.db.put("fenced", 1, fence=lock)
        eventually(lambda: config.get("a") == 1)

    def test_closing_ends_a_wait_for_a_lock(self):
        held, other, errors = self.db.lock("waited", ttl=30), balsa.connect(), []

        def wait():
            try:
                other.lock("waited", ttl=30)
            except balsa.NotApplied as error:
                errors.append(str(error))

        waiter = threading.Thread(target=wait)
        waiter.start()
        eventually(lambda: any(lock.id for lock in list(other._client._resources.values())))
        other.close()
        held.close()
        waiter.join(20)
        self.assertEqual(errors, ["the client is closed"])
        self.db.lock("waited", wait=5)

    def test_closing_ends_the_start_of_a_mirror(self):
        async def race():
            db = balsa.connect_async()
            await db.lease(12)
            opening = asyncio.ensure_future(db.mirror("raced/"))
            await asyncio.wait_for(db.aclose(), 20)
            with self.assertRaises(balsa.NotApplied):
                await opening

        asyncio.run(race())

    def test_a_deleted_registration_returns(self):
        self.db.register("service", "old", ttl=2)
        self.db.register("service", "new", ttl=2).close()
        eventually(lambda: self.db.get("service") == "old")

    def test_a_registered_or_elected_key_keeps_its_lease(self):
        writes = [self.db.put, lambda key, value: self.db.update(key, lambda _: value), lambda *put: self.db.txn(balsa.Txn().put(*put))]
        for hold, write in itertools.product([self.db.register, self.db.elect], writes):
            with hold("updated", "ready"):
                write("updated", "draining")
                self.assertEqual(self.db.get("updated"), "draining")
            self.assertIsNone(self.db.get("updated"))

        with self.db.register("updated", "ready", ttl=2):
            self.db.put("updated", "draining")
            self.db.delete("updated")
            eventually(lambda: self.db.get("updated") == "draining")

    def test_a_deposed_leader_cannot_write_its_key(self):
        with balsa.connect() as old:
            writes = [lambda key: old.txn(balsa.Txn().put(key, 3)), lambda key: old.update(key, lambda _: 3), old.increment, old.delete]
            token = old.elect("deposed", 1, ttl=600).token
            run(old._client._transport.send(Call(Kind.READ, "DELETE", "/v1/locks/deposed", {"token": token})))
            self.db.elect("deposed", 2)
            for write in writes:
                self.assertRaises(balsa.LockLost, write, "deposed")
        self.assertEqual(self.db.get("deposed"), 2)

    def test_a_permanent_key_is_not_taken_over(self):
        self.db.put("permanent", "mine")
        for hold in (self.db.register, self.db.elect):
            self.assertRaises(balsa.Conflict, hold, "permanent", "temporary")
        self.assertEqual(self.db.get("permanent"), "mine")

    def test_locks_and_registrations_share_a_lease(self):
        with balsa.connect() as db:
            before, lease = sockets(), db.lease(3)
            locks = [db.lock(f"shared/{number}", lease=lease) for number in range(32)]
            registration, leader = db.register("shared/key", 1, lease=lease), db.elect("shared/leader", 1, lease=lease)
            self.assertLess(len(sockets() - before), 8)
            self.assertEqual({db.item(key).lease for key in ("shared/key", "shared/leader")}, {lease.id})
            self.assertRaises(balsa.LockBusy, db.lock, "shared/0", lease=lease, wait=0)

            for resource in (locks[0], registration, leader):
                resource.close()
            self.assertEqual((db.holder("shared/0"), db.count("shared/"), locks[1].is_lost), (None, 0, False))

            run(db._client._transport.send(Call(Kind.READ, "DELETE", "/v1/locks/shared/1", {"token": locks[1].token})))
            self.assertTrue(locks[1].wait_lost(20))
            self.assertFalse(locks[2].is_lost)

            lease.close()
            self.assertEqual((locks[2].is_lost, db.holder("shared/2"), db._client._resources), (True, None, {}))

    def test_closing_stops_all_leaders_at_once(self):
        def work(lock):
            started.append(lock)
            lock.wait_lost()
            stopping.wait(20)  # breaks unless all were told to stop

        db, started, stopping = balsa.connect(), [], threading.Barrier(8)
        threads = [threading.Thread(target=db.lead, args=(f"many/{number}", 1, work), kwargs={"ttl": 60}) for number in range(8)]
        list(map(threading.Thread.start, threads))
        eventually(lambda: len(started) == 8)
        db.close()
        list(map(threading.Thread.join, threads))
        self.assertEqual((stopping.broken, self.db.count("many/")), (False, 0))

    def test_a_reader_cannot_change_a_mirror(self):
        self.db.put("copied/a", {"list": [1]})
        with tempfile.TemporaryDirectory() as folder, balsa.connect("https://127.0.0.1:1", timeout=0.3) as down:
            with self.db.mirror("copied/", cache_file=f"{folder}/cache") as config:
                for value in (config["a"], config.snapshot()["a"], *config.values(), dict(config)["a"]):
                    value["list"].append(2)
                self.db.put("copied/b", 1)
                eventually(lambda: "b" in config)
                self.assertEqual(config["a"], {"list": [1]})
            self.assertEqual(dict(down.mirror("copied/", cache_file=f"{folder}/cache")), {"a": {"list": [1]}, "b": 1})

    def test_a_copy_that_follows_the_changed_keys_equals_the_mirror(self):
        config, draw, expected, followed = self.db.mirror("changes/"), random.Random(1), {}, {}
        changes = config.changes(timeout=0)
        self.assertEqual(next(changes), set())
        for turn in range(60):
            touched = {str(draw.randrange(8)) for _ in range(draw.randrange(1, 4))}
            for key in touched:
                if draw.random() < 0.3:
                    self.db.delete(f"changes/{key}")
                    expected.pop(key, None)
                else:
                    self.db.put(f"changes/{key}", [turn])
                    expected[key] = [turn]
            eventually(lambda: dict(config) == expected)
            changed = next(changes)
            self.assertEqual(changed, {key for key in touched if followed.get(key) != expected.get(key)})
            followed = dict(config)
        config.close()
        self.assertEqual(list(changes), [])

    def test_threads_of_forked_workers_share_no_session(self):
        def claim():
            together.wait()
            with contextlib.suppress(balsa.Conflict):
                wins.append(self.db.put("claim", True, if_revision=0))

        self.db.delete("claim")
        total, wins, together = 0, [], threading.Barrier(4)
        for _ in range(24):
            if os.fork() == 0:
                threads = [threading.Thread(target=claim) for _ in range(4)]
                for step in (threading.Thread.start, threading.Thread.join):
                    list(map(step, threads))
                os._exit(len(wins))
            total += os.waitstatus_to_exitcode(os.wait()[1])
        self.assertEqual(total, 1)

    def test_a_restored_session_does_not_pass_for_a_retry(self):
        local, revisions = self.db._client._transport.local, {self.db.put("restored", 1)}
        for session in [copy.copy(local.session) for _ in range(20)]:
            local.session = session
            revisions.add(self.db.put("restored", 1))
        self.assertEqual(len(revisions), 21)

    def test_one_client_serves_several_event_loops(self):
        async def open_mirror():
            return await db.mirror("loops/")

        db, before = balsa.connect_async(), sockets()
        config = asyncio.run(open_mirror())
        for number in range(4):
            asyncio.run(db.put("loops/a", number))
        eventually(lambda: sockets() <= before)  # a thread of an earlier test may be ending
        self.assertEqual(config["a"], 3)
        asyncio.run(db.aclose())

    def test_the_end_of_a_program_releases_its_locks_quietly(self):
        blocking = "db = balsa.connect(); db.mirror('a'); db.watch('a'); db.lock('exit', ttl=600); db.register('up', 1, ttl=600)"
        in_loop = "async def main(): " + blocking.replace("connect", "connect_async").replace("; ", "; await ") + "\nasyncio.run(main())"
        for source in (blocking, in_loop):
            self.assertEqual(program(source).communicate(timeout=30)[0], "")
            self.db.lock("exit", wait=0).close()
            self.assertIsNone(self.db.get("up"))

    def test_a_signal_handler_can_use_the_client(self):
        def handle(*_):
            handled.append((dict(config), lock.is_lost, self.db.put("signals/b", 1)))
            if len(handled) < 200:
                signal.setitimer(signal.ITIMER_REAL, draw.uniform(0.0001, 0.002))

        config, lock, handled, draw = self.db.mirror("signals/"), self.db.lock("signals"), [], random.Random(1)
        signal.signal(signal.SIGALRM, handle)
        handle()
        while len(handled) < 200:
            self.db.put("signals/a", [(config.get("b"), lock.is_lost) for _ in range(100)])
        self.assertEqual(self.db.item("signals/b").version, 200)

    def test_a_burst_is_bounded_and_keeps_the_lock(self):
        async def take(db):
            await (await db.lock("wanted", ttl=60)).aclose()

        async def burst():
            async with balsa.connect_async(timeout=90) as db, db.lock("burst", ttl=5):
                work = asyncio.gather(*(db.put(f"burst/{number}", 1) if number % 5 else take(db) for number in range(1_500)))
                while not (await asyncio.wait([work], timeout=0.05))[0]:
                    self.assertLess(len(sockets()), 200)
                await work

        asyncio.run(burst())

    def test_a_mirror_survives_values_that_python_cannot_parse(self):
        config = self.db.mirror("odd/")
        for name, text in {"integer": b"7" * 4_400, "nested": b"[" * 200_000 + b"]" * 200_000}.items():
            call = Call(Kind.WRITE, "PUT", f"/v1/kv/odd/{name}", None, b'{"value":%s}' % text, {"content-type": "application/json"})
            run(self.db._client._transport.send(call))
        self.db.put("odd/plain", 1)
        eventually(lambda: config.get("plain") == 1)
        self.assertEqual([config["integer"], len(self.db.mirror("odd/"))], [b"7" * 4_400, 3])

    def test_a_mirror_starts_from_its_cache_or_its_fallback(self):
        with tempfile.TemporaryDirectory() as folder, balsa.connect("https://127.0.0.1:1", timeout=0.3) as down:
            options = {"fallback": {"a": "default"}, "cache_file": f"{folder}/cache"}
            self.assertEqual(dict(down.mirror("cached/", **options)), {"a": "default"})
            with self.db.mirror("cached/", **options) as live:
                self.assertEqual((dict(live), live.error), ({}, None))
                revision = self.db.put("cached/b", b"\xff")
                eventually(lambda: live.revision == revision)
            stale = down.mirror("cached/", **options)
            self.assertEqual((dict(stale), stale.revision, stale.staleness), ({"b": b"\xff"}, revision, math.inf))

    def test_update_gives_up_at_its_timeout(self):
        with balsa.connect(timeout=2) as db:
            self.assertRaises(balsa.Conflict, db.update, "contended", lambda _: self.db.put("contended", 1))

    def test_a_leader_keeps_its_lock_until_its_work_has_stopped(self):
        def work(lock):
            db.close()
            self.assertTrue(lock.is_lost)
            with contextlib.suppress(balsa.LockBusy):
                return self.db.lock("stopping", wait=4)
            kept.append(True)

        db, kept = balsa.connect(), []
        db.lead("stopping", 1, work, ttl=3)
        self.assertEqual(kept, [True])
        self.db.lock("stopping", wait=0)

    def test_a_watch_continues_a_range(self):
        items, revision = self.db.range("continued/"), self.db.put("continued/a", 1)
        self.assertEqual((items, next(self.db.watch("continued/", after=items.revision)).revision), ([], revision))

    def test_cancellation_at_every_waiting_point_leaves_nothing_behind(self):
        async def hold(opening, use=lambda _: asyncio.sleep(0)):
            async with opening as resource:
                await use(resource)

        async def share(db, open_with):
            await hold(open_with(await db.lease(3)))  # the lease stays, and must remove what a cancellation has left

        async def close(db):
            await db.lock("cancelled", ttl=600)
            await db.aclose()

        revision = self.db.put("c/a", 1)
        operations = {
            "get": lambda db: db.get("c/a"),
            "range": lambda db: db.range("c/"),
            "put": lambda db: db.put("c/a", 1),
            "delete": lambda db: db.delete("c/b"),
            "delete_prefix": lambda db: db.delete_prefix("c/b"),
            "update": lambda db: db.update("c/a", lambda n: n + 1),
            "txn": lambda db: db.txn(balsa.Txn().put("c/a", 1)),
            "watch": lambda db: hold(db.watch("c/", after=revision - 1), anext),
            "mirror": lambda db: hold(db.mirror("c/", fallback={}), lambda mirror: mirror.await_change(timeout=0)),
            "lease": lambda db: hold(db.lease(600), lambda lease: db.put("cancelled", 1, lease=lease)),
            "register": lambda db: hold(db.register("cancelled", 1, ttl=600)),
            "lock": lambda db: hold(db.lock("cancelled", ttl=600)),
            "elect": lambda db: hold(db.elect("cancelled", 1, ttl=600)),
            "lead": lambda db: db.lead("cancelled", 1, lambda lock: db.put("c/a", 1, fence=lock), ttl=600),
            "shared lock": lambda db: share(db, lambda lease: db.elect("cancelled", 1, lease=lease)),
            "shared registration": lambda db: share(db, lambda lease: db.register("cancelled", 1, lease=lease)),
            "close": close,
        }
        gc.collect()
        with warnings.catch_warnings(record=True) as caught, self.assertNoLogs("asyncio"):
            warnings.simplefilter("always", ResourceWarning)
            for name, operation in operations.items():
                for point in itertools.count():
                    with self.subTest(name=name, point=point):
                        was_cancelled = False
                        was_cancelled = asyncio.run(self.cancel_at(point, operation, random.Random(f"{name} {point}")))
                    if not was_cancelled:
                        break
            gc.collect()
        self.assertEqual([str(warning.message) for warning in caught], [])

    async def cancel_at(self, point, operation, draw):
        """Cancels an operation after some rounds of the event loop, perhaps twice. Returns false if it has ended before."""
        selector, rounds = asyncio.get_running_loop()._selector, itertools.count()
        select, again, cancels = selector.select, point + draw.randrange(1, 30), []

        def counting_select(timeout):
            if next(rounds) in (point, again) and task.cancel():
                cancels.append(True)
                timeout = 0
            return select(timeout)

        async def is_free():
            state = await self.db._client._transport.json(Call(Kind.READ, "GET", "/v1/locks/cancelled"))
            return state["holder"] is None and self.db.get("cancelled") is None

        before, db = sockets(), balsa.connect_async()
        task, selector.select = asyncio.ensure_future(operation(db)), counting_select
        await asyncio.wait([task], timeout=20)
        self.assertTrue(task.cancelled() if cancels else task.exception() is None)
        deadline = time.monotonic() + 20
        while not await is_free():
            self.assertLess(time.monotonic(), deadline, "a lock or a key is left")
            await asyncio.sleep(0.002)
        await db.aclose()
        while len(asyncio.all_tasks()) > 1 or len(sockets()) > len(before):
            self.assertLess(time.monotonic(), deadline, "a task or a socket is left")
            await asyncio.sleep(0.002)
        return bool(cancels)

    def test_types(self):
        self.assertRaises(TypeError, self.db.range, b"prefix/")
        self.assertRaises(ValueError, self.db.put, "a", "1", content_type="application/json")
        self.assertRaises(ValueError, self.db.put, "a", "1", content_type="text/plain\n")
        self.assertRaises(balsa.NotApplied, self.db.get, "a" * 70_000)
        self.db.put("image", b"abc", content_type="image/png")
        self.assertEqual(self.db.get("image"), b"abc")


unittest.main()
