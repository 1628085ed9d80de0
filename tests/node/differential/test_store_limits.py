"""Streams against their nodes' `max_file_store` and `max_memory_store`."""

import signal
import unittest

from configured import KINDS, Configured, code
from lib.files import scratch
from lib.waiting import eventually

MIB = 1 << 20
EXCEEDED = {"file": 10047, "memory": 10028}


def change(client, verb, name, **config):
    return code(client, f"STREAM.{verb}.{name}", {"name": name, **config})


class StoreLimits(unittest.TestCase):
    def start(self, kind, *limits):
        nodes = self.enterContext(Configured(kind, self.enterContext(scratch()), *limits))
        nodes.wait_ready()
        return nodes, self.enterContext(nodes.client())

    def test_a_store_that_is_off_rejects_its_streams_and_the_other_keeps_its_limit(self):
        for kind, (off, on) in ((kind, order) for kind in KINDS for order in (EXCEEDED, reversed(EXCEEDED))):
            with self.subTest(kind=kind, off=off):
                _, client = self.start(kind, f"max_{off}_store: 0, max_{on}_store: 1MB")
                self.assertEqual(change(client, "CREATE", "S", storage=off), EXCEEDED[off])
                self.assertEqual(change(client, "CREATE", "S", storage=on, max_bytes=MIB + 1), EXCEEDED[on])
                self.assertEqual(change(client, "CREATE", "S", storage=on), 0)
                self.assertEqual(client.request("S", "x")["seq"], 1)
                self.assertEqual(change(client, "UPDATE", "S", storage=on, max_bytes=2 * MIB), EXCEEDED[on])
                self.assertEqual(change(client, "UPDATE", "S", storage=on, max_bytes=MIB), 0)

    def test_streams_outlast_a_lower_limit(self):
        nodes, client = self.start("headwater", "")
        self.assertEqual(change(client, "CREATE", "F", max_bytes=4 * MIB), 0)
        self.assertEqual(client.request("F", "x")["seq"], 1)
        nodes.kill(0, signal.SIGTERM)
        nodes.limits = ["max_file_store: 0"]
        nodes.start(0)
        nodes.wait_ready()
        with nodes.client() as client:
            self.assertEqual(change(client, "CREATE", "F", max_bytes=4 * MIB), 0)
            self.assertEqual(change(client, "UPDATE", "F", max_bytes=4 * MIB, description="kept"), 0)
            self.assertEqual(change(client, "UPDATE", "F", max_bytes=2 * MIB), 0)
            self.assertEqual(change(client, "UPDATE", "F", max_bytes=3 * MIB), EXCEEDED["file"])
            self.assertEqual(client.api("STREAM.MSG.GET.F", {"seq": 1})["message"]["seq"], 1)
            self.assertIn("error", client.request("F", "x"))
            self.assertEqual(change(client, "CREATE", "M", storage="memory"), 0)
            self.assertEqual(client.request("M", "x")["seq"], 1)

    def test_a_cluster_counts_the_limits_of_the_nodes_that_hold_the_stream(self):
        small, large = "max_file_store: 1MB, max_memory_store: 0", "max_file_store: 64MB, max_memory_store: 1MB"
        _, client = self.start("headwater", small, small, large)

        def placed_on(**config):
            leader = client.api("STREAM.CREATE.S", {"name": "S", **config})["cluster"]["leader"]
            client.api("STREAM.DELETE.S")
            return leader

        def rejected(**config):
            found = change(client, "CREATE", "S", **config)
            code(client, "STREAM.DELETE.S")
            return found

        # These two hold once the catalog's leader has the reports of both kinds of node.
        eventually(lambda: placed_on(storage="memory") == "n3")
        eventually(lambda: rejected(storage="memory", num_replicas=2) == EXCEEDED["memory"])
        self.assertEqual(rejected(max_bytes=2 * MIB, num_replicas=2), 10005)
        self.assertEqual(placed_on(max_bytes=2 * MIB), "n3")

        self.assertEqual(change(client, "CREATE", "ONE", max_bytes=2 * MIB), 0)
        self.assertEqual(change(client, "UPDATE", "ONE", max_bytes=8 * MIB), 0)
        self.assertEqual(change(client, "UPDATE", "ONE", max_bytes=8 * MIB, num_replicas=2), 10005)
        self.assertEqual(change(client, "CREATE", "ALL", num_replicas=3), 0)
        self.assertEqual(change(client, "UPDATE", "ALL", num_replicas=3, max_bytes=2 * MIB), EXCEEDED["file"])
