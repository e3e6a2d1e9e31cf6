"""Tests of counters."""

import unittest
from unittest import mock

import balsa
from balsa._transport import Transport


@mock.patch.dict("os.environ", clear=True)
class Counters(unittest.TestCase):
    def test_an_older_node_creates_no_counter_without_its_ttl(self):
        rejection = balsa.NotApplied("ttl", "unknown_parameter")
        with mock.patch.object(Transport, "json", side_effect=[rejection]) as send, balsa.connect("127.0.0.1:1") as db:
            self.assertRaisesRegex(balsa.NotApplied, "upgrade every node", db.increment, "a", ttl=1.5)
        self.assertEqual(send.call_args.args[0].query, {"by": "1", "ttl": "1500ms"})
