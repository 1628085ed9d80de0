"""Real nodes on the fallback that macOS uses. Only a debug build can select it on Linux."""

import base64
import collections
import fcntl
import os
import signal
import unittest
from unittest import mock

from lib.client import first_answer
from lib.files import scratch
from lib.logins import Nodes
from lib.ports import free_port
from lib.processes import run
from lib.waiting import eventually
from programs import HEADWATER, serving, stores_messages

MODES = {"always": {}, "interval": {"headwater.sync_mode": "interval", "headwater.sync_interval": "5m"}}
PORTABLE = {"HEADWATER_PLATFORM": "portable"}


class Portable(unittest.TestCase):
    def start(self, count):
        self.enterContext(mock.patch.dict(os.environ, PORTABLE))
        self.nodes = Nodes(self.enterContext(scratch()), count, "")
        self.nodes.flags = []
        self.enterContext(self.nodes).until_healthy()
        self.assertIn("every crash will count as a power loss", self.nodes.log(0))
        self.acknowledged = collections.defaultdict(dict)
        with self.nodes.client(0) as client:
            for name, metadata in MODES.items():
                config = {"name": name, "num_replicas": count, "metadata": metadata}
                eventually(lambda config=config: client.api(f"STREAM.CREATE.{config['name']}", config))

    def publish(self, client, stream, size):
        payload = os.urandom(size // 2).hex()
        ack = first_answer(client, stream, payload)
        self.assertNotIn("error", ack)
        return ack["seq"], payload

    def restart(self, victims, how=signal.SIGKILL):
        """Publishes, restarts the victims, and reads back every message that was ever acknowledged."""
        with self.nodes.client(0) as client:
            for stream in MODES:
                # The largest would be written directly on Linux.
                for size in [100] * 20 + [300_000]:
                    sequence, payload = eventually(lambda stream=stream, size=size: self.publish(client, stream, size))
                    self.assertNotIn(sequence, self.acknowledged[stream].keys())
                    self.acknowledged[stream][sequence] = payload
        for victim in victims:
            self.nodes.kill(victim, how)
        for victim in victims:
            self.nodes.start(victim)
        eventually(
            lambda: run([HEADWATER, "recovery", "--check", f"--url=http://127.0.0.1:{self.nodes.ports[0][1]}"]), 90
        )
        eventually(self.read_back)

    def read_back(self):
        with self.nodes.client(0) as client:
            for stream, messages in self.acknowledged.items():
                for sequence, payload in messages.items():
                    stored = client.api(f"STREAM.MSG.GET.{stream}", {"seq": sequence})["message"]["data"]
                    self.assertTrue(base64.b64decode(stored).decode() == payload, f"{stream} {sequence}")
        return True

    def streams_with_possible_loss(self):
        pages = [self.nodes.page(node, "/v1/recovery") for node in range(len(self.nodes.ports))]
        return {group["stream"] for page in pages for group in page["groups"] if group.get("losses")}

    def test_a_kill_counts_as_a_power_loss_and_a_clean_stop_does_not(self):
        self.start(1)
        self.assertGreater(self.nodes.page(0, "/varz")["mem"], 1 << 20)
        self.restart([0], signal.SIGTERM)
        self.assertEqual(self.streams_with_possible_loss(), set())
        self.restart([0])
        self.assertEqual(self.streams_with_possible_loss(), {"interval"})

    def test_replicas_keep_every_message_through_kills(self):
        self.start(3)
        for victim in [0, 1, 2] * 4 if os.environ.get("HEADWATER_LONG") else [1]:
            self.restart([victim])
        self.assertEqual(self.streams_with_possible_loss(), set())
        self.restart([0, 1, 2])
        self.assertEqual(self.streams_with_possible_loss(), {"interval"})

    def test_a_node_ends_with_the_command_that_started_it(self):
        store, ports = (
            self.enterContext(scratch()),
            {flag: free_port() for flag in ("listen", "http", "cluster-listen")},
        )
        addresses = [f"--{flag}=127.0.0.1:{port}" for flag, port in ports.items()]
        parent = ["sh", "-c", 'HEADWATER_PARENT=$$ "$@" & wait', "sh"]
        with serving([*parent, HEADWATER, "node", "--name=n1", f"--store-dir={store}", *addresses], PORTABLE):
            stores_messages(ports["listen"])
            lock = self.enterContext((store / "lock").open())
            self.assertRaises(BlockingIOError, fcntl.flock, lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        eventually(lambda: fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB) is None)
