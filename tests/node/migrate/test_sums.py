"""Sums of counters across clusters: from remotes, through a migration and through a backup."""

import json
import unittest

from lib.files import scratch
from lib.processes import run
from lib.programs import find_nats_cli
from lib.waiting import eventually
from proxy import proxy
from streams import Record, Streams, cluster, headers, migrate
from test_migrate import with_created
from test_remotes import remote

COUNTERS = {"allow_msg_counter": True}


def add(client, subject, *increments):
    client.store(Record(subject, b"", headers(b"Nats-Incr: %d" % by)) for by in increments)


def until_totals(client, stream, expected):
    def has_them():
        totals = [int(json.loads(record.payload)["val"]) for record in client.ledger(stream).values()]
        assert totals == expected, (totals, client.stream(stream).get("sources"))
        return True

    eventually(has_them)


class Sums(unittest.TestCase):
    def start(self, kind, *flags):
        nodes = self.enterContext(cluster(kind, 1, *flags))
        return nodes, self.connect(nodes)

    def connect(self, nodes):
        return self.enterContext(Streams(nodes.client_ports[0]))

    def summing(self, client):
        """Leaves the totals 5, 7 and 107 in SUM."""
        client.create("S", **COUNTERS)
        source = {"name": "S", "subject_transforms": [{"src": "s.*", "dest": "sum"}]}
        client.create("SUM", sources=[source], subjects=["sum"], **COUNTERS)
        add(client, "s.a", 5)
        add(client, "s.b", 2)
        until_totals(client, "SUM", [5, 7])
        add(client, "sum", 100)

    def test_a_migrated_sum_continues(self):
        (source, old), (target, new) = self.start("nats-server"), self.start("headwater")
        self.summing(old)
        migrate(source.urls, target.urls, "--cut-over")
        add(new, "s.a", 1)
        until_totals(new, "SUM", [5, 7, 107, 108])

    def test_a_restored_sum_catches_up(self):
        nodes, client = self.start("headwater")
        self.summing(client)
        cli, backup = [find_nats_cli(), "--no-context", "-s", nodes.urls], self.enterContext(scratch()) / "backup"
        run([*cli, "stream", "backup", "SUM", str(backup), "--no-progress"])
        client.api("STREAM.DELETE.SUM")
        add(client, "s.a", 1)
        run([*cli, "stream", "restore", str(backup), "--no-progress"])
        until_totals(client, "SUM", [5, 7, 107, 108])

    def test_level_3_rejects_a_sum_and_a_migration_then_promotes_nothing(self):
        (source, old), (target, new) = self.start("nats-server"), self.start("headwater", "--format-level=3")
        self.summing(old)
        why = "allow_msg_counter with sources needs format level 4"
        self.assertIn(why, migrate(source.urls, target.urls, "--cut-over", code=1)["error"])
        self.assertTrue(all("mirror" in new.stream(name)["config"] for name in ("S", "SUM")))
        new.create("PLAIN", **COUNTERS)
        for verb, name in (("CREATE", "NEW"), ("UPDATE", "PLAIN")):
            config = {"name": name, "sources": [{"name": "S"}], **COUNTERS}
            self.assertIn(why, new.request(f"$JS.API.STREAM.{verb}.{name}", config)["error"]["description"])

    def test_remotes_with_the_same_stream_are_summed_and_recognized(self):
        (first, east), (second, west), times = self.start("nats-server"), self.start("headwater"), []
        url = self.enterContext(proxy(first.client_ports[0], with_created(times)))
        (file := self.enterContext(scratch()) / "remotes.toml").write_text(
            remote(url) + remote(second.urls, name="west")
        )
        near, new = self.start("headwater", f"--remotes-file={file}")
        for far in (east, west):
            far.create("S", **COUNTERS)
        sources = [{"name": "S", "external": {"api": f"$JS.{name}.API"}} for name in ("east", "west")]
        new.create("SUM", sources=sources, **COUNTERS)
        add(west, "s.n", 100)
        until_totals(new, "SUM", [100])
        add(east, "s.n", 1, 2)
        until_totals(new, "SUM", [100, 101, 103])
        # After a restart, only the stored share is left to compare with the origin's message.
        near.kill(0)
        times.append(east.stream("S")["ts"])
        near.start(0)
        near.until_healthy()
        add(east, "s.n", 4)
        until_totals(self.connect(near), "SUM", [100, 101, 103, 107])
