"""Mirrors catch up within a small memory limit."""

import os
import random
import unittest

from lib.files import scratch
from lib.waiting import eventually
from streams import Record, Streams, cluster
from test_remotes import origin, remote

LONG = os.environ.get("HEADWATER_LONG")
MIRRORS, LIMIT = (1000, 256 << 20) if LONG else (120, 128 << 20)
LARGE = Record("s.x", random.Random(1).randbytes(1 << 20))


class Memory(unittest.TestCase):
    def start(self, far=None):
        """Returns clients of the origin's cluster and of the mirrors'."""
        (file := self.enterContext(scratch()) / "remotes.toml").write_text(remote(far.urls) if far else "")
        self.near = self.enterContext(cluster("headwater", 1, f"--memory-limit={LIMIT}", f"--remotes-file={file}"))
        return [self.enterContext(Streams(nodes.client_ports[0])) for nodes in (far or self.near, self.near)]

    def check_growth(self, before):
        self.assertLess(self.near.usage()[2] - before, LIMIT // 2)
        self.assertEqual([line for line in self.near.log(0).splitlines() if "copying failed" in line][:1], [])

    def check_many(self, old, new, mirror):
        old.create("S")
        for n in range(MIRRORS):
            new.create(f"M{n}", mirror=mirror)
        before = self.near.usage()[2]
        old.store([LARGE])
        for n in range(MIRRORS):
            eventually(lambda n=n: new.stream(f"M{n}")["state"]["messages"] == 1, 120)
        self.check_growth(before)

    def test_many_local_mirrors(self):
        self.check_many(*self.start(), {"name": "S"})

    if LONG:

        def test_many_remote_mirrors(self):
            self.check_many(*self.start(self.enterContext(cluster("nats-server"))), origin("S"))

        def test_gets_that_go_from_small_to_large_messages(self):
            old, new = self.start(self.enterContext(cluster("nats-server")))
            old.create("S", retention="workqueue")
            old.store([Record("s.x")] * 1360)
            for _ in range(600):
                old.store([LARGE])
            before = self.near.usage()[2]
            new.create("M", mirror=origin("S"))
            eventually(lambda: new.stream("M")["state"]["messages"] == 1960, 300)
            self.check_growth(before)

        def test_mirrors_without_a_quorum_give_up_their_slots(self):
            nodes = self.enterContext(cluster("headwater", 3, f"--memory-limit={LIMIT}"))
            client, names = self.enterContext(Streams(nodes.client_ports[0])), (f"s{n}" for n in range(200))

            def led_by_first_node(**config):
                for name in names:
                    client.create(name, **config)
                    if eventually(lambda name=name: client.stream(name)["cluster"].get("leader")) == "n1":
                        return name
                raise AssertionError("n1 leads too few streams")

            source = led_by_first_node()
            *_, healthy = [led_by_first_node(mirror={"name": source}, num_replicas=n) for n in (3, 3, 3, 3, 3, 1)]
            nodes.kill(1)
            nodes.kill(2)
            for count in (1, 2):
                client.store([Record(f"{source}.x", bytes(100_000))])
                eventually(lambda count=count: client.stream(healthy)["state"]["messages"] == count)
