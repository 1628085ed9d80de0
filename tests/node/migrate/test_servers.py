"""Migration and remotes from other kinds of nats-server: an older version, a leaf node, a cluster name alone."""

import re
import signal
import unittest

from lib.files import scratch
from lib.ports import free_port
from lib.programs import find_old_nats_server
from lib.waiting import eventually
from proxy import proxy
from streams import Record, Streams, assert_same, cluster, headers, migrate, until_same
from test_migrate import numbered
from test_remotes import origin, remote


class Servers(unittest.TestCase):
    def connect(self, nodes):
        return self.enterContext(Streams(nodes.client_ports[0]))


class OlderVersion(Servers):
    def setUp(self):
        self.source = self.enterContext(cluster("nats-server", binary=find_old_nats_server()))
        (file := self.enterContext(scratch()) / "remotes.toml").write_text(remote(self.source.urls))
        self.target = self.enterContext(cluster("headwater", 1, f"--remotes-file={file}"))
        self.old, self.new = self.connect(self.source), self.connect(self.target)

    def test_streams_and_consumers_are_migrated(self):
        old, new = self.old, self.new
        old.create("S")
        # A backlog of this size is read through a consumer.
        old.store([*numbered("s.x", 2100), Record("s.h", b"", headers(b"Z: 1", b"a:2 "))])
        old.delete("S", [1, 50])
        old.durable("S", "c")
        old.ack(old.fetch("S", "c", 3).values())
        old.create("Q", retention="workqueue")
        old.durable("Q", "worker")
        old.store(numbered("q.x", 5))
        old.ack(message for seq, message in old.fetch("Q", "worker", 3).items() if seq != 2)
        old.create("ALL", sources=[{"name": "S", "filter_subject": "s.h"}])
        eventually(lambda: [old.stream(name)["state"]["messages"] for name in ("Q", "ALL")] == [3, 1])
        migrate(self.source.urls, self.target.urls, "--cut-over")
        for name in ("S", "Q", "ALL"):
            assert_same(new.dump(name), old.dump(name))
        self.assertEqual([list(new.fetch("S", "c", 1)), list(new.fetch("Q", "worker", 3))], [[5], [2, 4, 5]])
        new.store([Record("s.h", b"next")])
        eventually(lambda: [record.payload for record in new.ledger("ALL").values()] == [b"", b"next"])

    def restart(self):
        self.source.kill(0, signal.SIGTERM)
        self.source.start(0)
        self.source.until_healthy()
        self.old = self.connect(self.source)

    def test_copies_continue_after_an_update_between_two_restarts(self):
        new = self.new
        self.old.create("S")
        self.old.store(numbered("s.x", 5))
        new.create("M", mirror=origin("S"))
        new.create("ALL", sources=[origin("S")])
        migrate(self.source.urls, self.target.urls)
        eventually(lambda: all(new.stream(name)["state"]["messages"] == 5 for name in ("M", "ALL")))
        before = self.old.stream("S")
        self.restart()
        self.old.api("STREAM.UPDATE.S", {**before["config"], "description": "updated"})
        self.restart()
        self.assertNotEqual(self.old.stream("S")["created"], before["created"], "this version overwrites it")
        self.old.store([Record("s.x", b"5")])
        until_same(new, "M", self.old.dump("S"))
        eventually(lambda: new.stream("ALL")["state"]["messages"] > 5)
        self.assertEqual([int(record.payload) for record in new.ledger("ALL").values()], list(range(6)))
        self.assertEqual(migrate(self.source.urls, self.target.urls, "--cut-over")["S"]["copied"], 1)
        assert_same(new.dump("S"), self.old.dump("S"))


class Standalone(Servers):
    def source_with_consumers(self, config, binary=""):
        source = self.enterContext(cluster("nats-server", auth=config, binary=binary))
        old = self.connect(source)
        old.create("S")
        old.store(numbered("s.x", 3))
        old.durable("S", "used")
        old.durable("S", "empty", filter_subject="s.other")
        old.ack(old.fetch("S", "used", 2).values())
        return source

    def check_migrates(self, config, binary=""):
        source, target = self.source_with_consumers(config, binary), self.enterContext(cluster("headwater"))
        self.assertEqual(migrate(source.urls, target.urls, "--cut-over", "--retry-for=2s")["S"]["consumers"], 2)
        self.assertEqual(list(self.connect(target).fetch("S", "used", 1)), [3])

    def test_a_leaf_node_is_migrated(self):
        address = f"127.0.0.1:{free_port()}"
        hub = self.enterContext(cluster("nats-server", auth=f"server_name: hub\nleafnodes {{listen: {address}}}"))
        self.check_migrates(f'leafnodes {{remotes: [{{url: "nats://{address}"}}]}}')
        self.assertEqual(hub.page(0, "/varz")["leafnodes"], 1)

    def test_an_older_server_with_a_cluster_name_is_migrated(self):
        self.check_migrates("cluster {name: prod}", find_old_nats_server())

    def test_a_member_that_has_not_started_a_consumer_is_not_taken_for_a_standalone_server(self):
        def as_cluster(message):
            """Only the list names a leader. The message keeps its length."""
            if b"consumer_list_response" not in message:
                return True
            return re.sub(
                rb'"created":"[^"]*"', lambda found: b'"cluster":{"leader":"n"}'.ljust(len(found[0])), message
            )

        source, target = self.source_with_consumers("cluster {name: prod}"), self.enterContext(cluster("headwater"))
        with proxy(source.client_ports[0], as_cluster) as url:
            self.assertRegex(migrate(url, target.urls, "--retry-for=0s", code=1)["error"], "no leader$")
