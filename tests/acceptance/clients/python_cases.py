"""Cases that concern only Python: forks, closing while a call waits, and arguments of the wrong type."""

import asyncio
import os
import sys
import threading
import time
import unittest

import balsa


def eventually(condition):
    deadline = time.monotonic() + 20
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


class Cases(unittest.TestCase):
    def setUp(self):
        self.db = balsa.connect()
        self.addCleanup(self.db.close)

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

    def test_types(self):
        self.assertRaises(TypeError, self.db.range, b"prefix/")
        self.assertRaises(ValueError, self.db.put, "a", "1", content_type="application/json")
        self.assertRaises(ValueError, self.db.put, "a", "1", content_type="text/plain\n")
        self.assertRaises(balsa.NotApplied, self.db.get, "a" * 70_000)
        self.db.put("image", b"abc", content_type="image/png")
        self.assertEqual(self.db.get("image"), b"abc")


unittest.main()
