"""Checks the Python library's listings, range deletions, stale reads and other calls of the HTTP API against real nodes.

BALSA_NODE names the node's binary. `api-cases.mjs` has the same cases for TypeScript.
"""

import asyncio
import contextlib
import os
import random
import subprocess
import tempfile
import unittest
from collections.abc import Iterator
from pathlib import Path

import balsa
from local_cluster import LocalCluster

# More than two pages of a listing, and more than two batches of a deletion.
MANY = 2_100
COUNT_PAGE_KEYS = 100_000
TXN_OPERATIONS_MAX = 128


@contextlib.contextmanager
def cluster(size: int) -> Iterator[dict[str, subprocess.Popen[bytes]]]:
    """Starts an empty cluster, and yields its processes by endpoint."""
    with tempfile.TemporaryDirectory() as work, LocalCluster(Path(work), size) as local:
        for slot in range(size):
            local.start_node(slot)
        yield {local.address(slot): node for slot, node in local.nodes.items()}


class OneNode(unittest.TestCase):
    endpoint: str
    db: balsa.Client

    @classmethod
    def setUpClass(cls) -> None:
        stack = contextlib.ExitStack()
        cls.addClassCleanup(stack.close)
        [cls.endpoint] = stack.enter_context(cluster(1))
        cls.db = stack.enter_context(balsa.connect(cls.endpoint, timeout=60))

    def fill(self, keys: list[str]) -> list[str]:
        for offset in range(0, len(keys), TXN_OPERATIONS_MAX):
            txn = balsa.Txn()
            for key in keys[offset : offset + TXN_OPERATIONS_MAX]:
                txn.put(key, 1)
            self.db.txn(txn)
        return keys

    def numbered(self, prefix: str, count: int = MANY) -> list[str]:
        return self.fill([f"{prefix}{number:06}" for number in range(count)])

    def test_a_single_read_returns_what_a_range_does_for_every_kind_of_value(self) -> None:
        large = random.Random(1).randbytes(1 << 20)
        values = [(b"", None), (b"a\nb", None), (large, None), ("é\n", "text/plain"), (b"\xff", "text/plain"), ("a", ""), (b"\xff", "")]
        for number, (value, content_type) in enumerate([*values, ({"a": "b"}, None)]):
            key = f"kinds/{number}"
            self.db.put(key, value, content_type=content_type)
            self.assertEqual(self.db.get(key), value)
            self.assertEqual([self.db.item(key)], self.db.range(key))

    def test_listings_cross_pages_in_both_orders(self) -> None:
        keys = self.numbered("order/")
        self.fill(["order", "order0"])

        self.assertEqual(self.db.keys("order/"), keys)
        self.assertEqual(self.db.keys("order/", descending=True), keys[::-1])
        self.assertEqual(self.db.keys(start=keys[5], end=keys[8], descending=True), [keys[7], keys[6], keys[5]])
        self.assertEqual([item.key for item in self.db.range("order/", descending=True, limit=1_500)], keys[::-1][:1_500])

    def test_a_cursor_continues_at_the_same_revision(self) -> None:
        keys = self.numbered("cursor/")
        first = self.db.range("cursor/", limit=1_050)
        last_keys = self.db.keys("cursor/", limit=3, descending=True)
        self.db.delete_prefix("cursor/")

        second = self.db.range("cursor/", limit=1_050, cursor=first.cursor, revision=first.revision)
        self.assertEqual([item.key for item in first + second], keys)
        self.assertEqual((second.revision, second.cursor), (first.revision, None))
        self.assertEqual(self.db.keys("cursor/", descending=True, cursor=last_keys.cursor), keys[-4::-1])
        self.assertEqual(self.db.keys("cursor/", revision=first.revision), keys)
        self.assertRaisesRegex(balsa.NotApplied, "another range", self.db.range, "other/", cursor=first.cursor)

    def test_a_delimiter_lists_keys_and_folders_in_one_order(self) -> None:
        names = [f"level/{number:06}" for number in range(MANY)] + ["level/\uffee", "level/\U0001f600"]
        level = [name + "/" * (number % 2) for number, name in enumerate(names)]
        self.fill([key for name in level for key in ([name + "a", name + "b/c"] if name.endswith("/") else [name])])

        self.assertEqual(self.db.keys("level/", delimiter="/"), level)
        first = self.db.keys("level/", delimiter="/", limit=1_002)
        self.assertEqual(first, level[:1_002])
        self.assertEqual(self.db.keys("level/", delimiter="/", cursor=first.cursor), level[1_002:])

    def test_a_count_crosses_pages(self) -> None:
        keys = self.numbered("count/", COUNT_PAGE_KEYS + 2)
        before = self.db.put("count0", 1)
        self.db.delete(keys[0])

        self.assertEqual(self.db.count("count/"), len(keys) - 1)
        self.assertEqual(self.db.count("count/", revision=before), len(keys))
        self.assertEqual(self.db.count(start=keys[1], end=keys[4]), 3)
        self.assertEqual(self.db.count("count/none"), 0)

    def test_a_range_deletion_stays_within_its_bounds(self) -> None:
        keys = self.numbered("delete/")
        self.assertRaises(ValueError, self.db.delete_range, "", keys[-1])
        self.assertRaises(ValueError, self.db.delete_range, keys[0], None)

        self.assertEqual(self.db.delete_range(keys[1], keys[-1]), MANY - 2)
        self.assertEqual(self.db.keys("delete/"), [keys[0], keys[-1]])

    def test_ttl(self) -> None:
        self.db.increment("ttl/window", ttl=600)
        self.db.put("ttl/lasting", 1)

        self.assertAlmostEqual(self.db.ttl("ttl/window") or 0, 570, delta=31)
        self.assertEqual([self.db.ttl("ttl/lasting"), self.db.ttl("ttl/missing")], [None, None])

    def test_a_watch_has_previous_items_on_request(self) -> None:
        with self.db.watch("watch/", previous=True) as full, self.db.watch("watch/") as plain:
            self.db.put("watch/a", b"\xff")
            self.db.put("watch/a", 2)
            self.db.delete("watch/a")

            changes = [next(full) for _ in range(3)]
            self.assertEqual([change.previous and change.previous.value for change in changes], [None, b"\xff", 2])
            self.assertEqual([next(plain).previous for _ in range(3)], [None] * 3)

    def test_another_process_sees_a_holder_and_uses_its_token(self) -> None:
        with self.db.lock("job", ttl=60) as lock:
            holder = self.db.holder("job")
            assert holder and holder.owner
            self.assertEqual(holder.token, lock.token)
            self.assertTrue(holder.owner.endswith(f": {os.getpid()}"))
            self.assertTrue(self.db.txn(balsa.Txn().if_lock("job", holder.token)))

        self.assertIsNone(self.db.holder("job"))
        self.assertFalse(self.db.txn(balsa.Txn().if_lock("job", holder.token)))
        self.assertRaises(TypeError, balsa.Txn().if_lock, "job")

    def test_asyncio(self) -> None:
        keys = self.numbered("async/")

        async def use() -> None:
            async with balsa.connect_async(self.endpoint) as db:
                self.assertEqual(await db.keys("async/", descending=True), keys[::-1])
                self.assertEqual(await db.delete_range(keys[1], keys[-1]), MANY - 2)
                self.assertEqual(await db.count("async/"), 2)

        asyncio.run(use())


class WithoutQuorum(unittest.TestCase):
    def test_only_stale_reads_work(self) -> None:
        with cluster(2) as nodes:
            survivor, other = nodes
            with balsa.connect(survivor, timeout=60) as db:
                db.put("a", 1)
                db.get("a")  # waits until this node has applied the write
            nodes[other].kill()
            nodes[other].wait()

            with balsa.connect(survivor, timeout=2) as db:
                self.assertRaises(balsa.Unavailable, db.get, "a")
                self.assertEqual(db.get("a", stale=True), 1)
                self.assertEqual([item.value for item in db.range("a", stale=True)], [1])
                self.assertEqual((db.keys("a", stale=True), db.count("a", stale=True)), (["a"], 1))


if __name__ == "__main__":
    unittest.main()
