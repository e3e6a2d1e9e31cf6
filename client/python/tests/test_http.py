"""Tests of exchanges with scripted servers, in both runtimes: what proxies send, and nodes that are slow, silent or cut off."""

import asyncio
import contextlib
import http.client
import socketserver
import threading
import time
import unittest
from unittest import mock

import balsa
from balsa._silence import SilenceDetector

ITEM = b'{"key":"a","value":1,"revision":1,"create_revision":1,"version":1}'
LEADERLESS = b"HTTP/1.1 200 OK\r\nbalsa-revision: 1\r\nbalsa-cluster: c\r\n"
HEAD = LEADERLESS + b"balsa-leader: node\r\n"
SIZED = b"content-length: %d\r\n\r\n%b" % (len(ITEM), ITEM)


class Node(socketserver.ThreadingTCPServer):
    """Responds to a read with `parts` after `delay`, and to a probe with `probe`. `None` stands for no response."""

    daemon_threads = True

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.parts, self.delay, self.probe, self.closes = [HEAD + SIZED], 0, HEAD + SIZED, False
        self.reads = self.probes = 0
        threading.Thread(target=self.serve_forever, args=[0.01]).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()


class Handler(socketserver.StreamRequestHandler):
    disable_nagle_algorithm = True

    def handle(self):
        node = self.server
        with contextlib.suppress(OSError):
            while request := self.rfile.readline():
                self.rfile.read(int(http.client.parse_headers(self.rfile).get("content-length", 0)))
                if b"/livez" in request:
                    node.probes += 1
                    self.wfile.write(node.probe or b"")
                    continue

                node.reads += 1
                time.sleep(node.delay)
                for part in node.parts or []:
                    self.wfile.write(part)
                if node.closes:
                    return


@mock.patch.dict("os.environ", clear=True)
class Blocking(unittest.TestCase):
    def connect(self, *nodes, timeout=90):
        """Returns a function that reads a key."""
        db = self.enterContext(balsa.connect([f"127.0.0.1:{node.server_address[1]}" for node in nodes], timeout=timeout))
        return lambda: db.get("a")

    def connect_to_two(self):
        """Returns the function that reads, the node that it uses, and the other node."""
        nodes = [self.enterContext(Node()), self.enterContext(Node())]
        get = self.connect(*nodes)
        get()
        return get, *sorted(nodes, key=lambda node: -node.reads)

    def test_every_framing_of_a_response_is_read(self):
        chunked = HEAD + b"transfer-encoding: chunked\r\n\r\n%x\r\n%b\r\n0\r\n\r\n" % (len(ITEM), ITEM)
        for parts, closes in [
            ([bytes([byte]) for byte in chunked], False),
            ([b"HTTP/1.1 103 Early Hints\r\nlink: a\r\n\r\n", HEAD + SIZED], False),
            ([HEAD + b"connection: close\r\n" + SIZED], True),
            ([HEAD + b"\r\n" + ITEM], True),
        ]:
            node = self.enterContext(Node())
            node.parts, node.closes = parts, closes
            get = self.connect(node)
            self.assertEqual([get(), get(), node.reads], [1, 1, 2])

    def test_a_broken_response_is_no_result(self):
        for part in [HEAD + SIZED[:-1], b"SSH-2.0\r\n"]:
            node = self.enterContext(Node())
            node.parts, node.closes = [part], True
            self.assertRaises(balsa.Unavailable, self.connect(node, timeout=0.3))

    def test_a_node_that_hangs_or_has_no_leader_is_left_before_the_attempt_times_out(self):
        for probe in [None, LEADERLESS + SIZED]:
            get, used, other = self.connect_to_two()
            used.parts, used.probe = None, probe
            started = time.monotonic()
            self.assertEqual([get(), get(), used.reads, other.reads], [1, 1, 2, 2])
            self.assertLess(time.monotonic() - started, 9)  # an attempt has 10 s

    def test_a_slow_node_gets_few_probes_and_the_call_is_sent_once(self):
        get, used, other = self.connect_to_two()
        used.delay = 2
        self.assertEqual([get(), used.reads, other.reads], [1, 2, 0])
        self.assertLessEqual(used.probes, 6)

    def test_a_call_stays_if_no_other_node_has_a_leader(self):
        get, used, other = self.connect_to_two()
        used.delay, used.probe, other.probe = 1.5, None, LEADERLESS + SIZED
        self.assertEqual([get(), other.reads], [1, 0])

    def test_one_slow_response_at_most_doubles_the_patience(self):
        detector = SilenceDetector(["a", "b"])
        before = detector.patience("a")
        detector.heard("a", 0.7)
        self.assertEqual(detector.patience("a"), 2 * before)

    def test_a_large_request_stays_while_its_upload_may_delay_the_probes(self):
        nodes = [self.enterContext(Node()), self.enterContext(Node())]
        with balsa.connect([f"127.0.0.1:{node.server_address[1]}" for node in nodes], timeout=90) as db:
            db.get("a")
            other, used = sorted(nodes, key=lambda node: node.reads)
            used.parts = [HEAD + b'content-length: 26\r\n\r\n{"session":1,"revision":1}']
            db.put("a", 1)
            used.delay, used.probe = 2, None
            db.put("a", bytes(100_000))
        self.assertEqual(other.reads, 0)

    def test_a_header_cannot_smuggle_another_one(self):
        with mock.patch.dict("os.environ", BALSA_FENCES="a\r\nb: c"), balsa.connect("127.0.0.1:1") as db:
            self.assertRaisesRegex(balsa.NotApplied, "control character", db.put, "a", 1)


class Asyncio(Blocking):
    def connect(self, *nodes, timeout=90):
        runner = self.enterContext(asyncio.Runner())
        db = balsa.connect_async([f"127.0.0.1:{node.server_address[1]}" for node in nodes], timeout=timeout)
        self.addCleanup(lambda: runner.run(db.aclose()))
        return lambda: runner.run(db.get("a"))
