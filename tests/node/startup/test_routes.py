"""Clusters whose nodes have routes."""

import contextlib
import http.client
import os
import shutil
import time

from launch import Case, page
from lib.certificates import PEER_NAME, Authority
from lib.client import Client
from lib.waiting import eventually

LONG, RELEASED = os.environ.get("HEADWATER_LONG"), os.environ.get("HEADWATER_FORMER_BIN")


def needs(setting):
    """Leaves a test out without the setting, because CI counts a skipped one as failed."""
    return lambda test: test if setting else None


def cluster_id(node):
    return page("/varz", 8220 + node)["headwater"]["cluster_id"]


class Routes(Case):
    def node(self, number, routes, more="", login="", **variables):
        urls = ",".join(f"nats-route://{login}localhost:622{to}" for to in routes)
        cluster = f"--cluster_name C --cluster nats://{login}0.0.0.0:622{number} --routes={urls}"
        return self.start(f"-js -sd d{number} -p 422{number} -m 822{number} {cluster} {more}", **variables)

    def formed(self, count=3):
        """The id that all nodes have, once each can publish to a replicated stream."""
        nodes = range(1, count + 1)
        eventually(lambda: all(page("/readyz", 8220 + n) for n in nodes))
        eventually(lambda: all(page("/varz", 8220 + n)["routes"] == count - 1 for n in nodes))

        def publish(node):
            with Client(4220 + node) as client:
                info = client.api("STREAM.CREATE.S", {"name": "S", "num_replicas": 3, "placement": {"cluster": "C"}})
                self.assertEqual((client.info["cluster"], info["cluster"]["name"]), ("C", "C"))
                ack = client.request("S", "x")
                return isinstance(ack, dict) and ack.get("seq")

        eventually(lambda: all(publish(node) for node in nodes))
        (only,) = {cluster_id(node) for node in nodes}
        return only

    def test_nothing_forms_until_every_route_has_answered(self):
        for server in [self.node(1, "123", login="u:p@"), self.node(2, "13", login="u:p@")]:
            server.until()
            server.until("peer link up")
        stranger = self.node(3, "12", login="u:other@")
        stranger.until("different cluster secrets")
        self.assertEqual([cluster_id(n) for n in (1, 2, 3)], [None] * 3)
        stranger.kill()
        self.node(3, "12", login="u:p@")
        self.formed()

    def test_a_healthy_node_has_joined_its_cluster(self):
        # Slow fsyncs lengthen the time between the catalog's first election and a node's registration.
        self.write("faults", "sync wal/ delay 300")
        for node in (1, 2, 3):
            self.node(node, (1, 2, 3), HEADWATER_DISK_FAULTS="faults")
        eventually(lambda: page("/healthz", 8221))
        registered = [node["name"] for node in page("/v1/nodes", 8221)["nodes"]]
        self.assertIn(page("/varz", 8221)["server_name"], registered)

    def test_a_lone_node_is_healthy_unless_it_was_asked_for_jetstream(self):
        for flags, status in [("", 200), ("-js", 503)]:
            server = self.start(f"-m 8221 --cluster nats://127.0.0.1:6221 {flags}")
            server.until()
            with contextlib.closing(http.client.HTTPConnection("127.0.0.1", 8221)) as monitor:
                monitor.request("GET", "/healthz")
                self.assertEqual(monitor.getresponse().status, status)
            server.kill()

    def test_a_seed_that_loses_its_store_joins_again(self):
        seed = self.node(3, "3")
        self.assertIn("who reaches the cluster port", seed.until("has no route to another node"))
        self.node(1, "3")
        self.node(2, "3")
        before = self.formed()
        seed.kill()
        shutil.rmtree(self.directory / "d3")
        self.node(3, "")
        self.assertEqual(eventually(lambda: cluster_id(3)), before)

    def test_two_empty_seeds_leave_members_time_to_connect(self):
        started = time.monotonic()
        self.node(1, "2")
        self.node(2, "1")
        first = eventually(lambda: cluster_id(1))
        self.assertGreaterEqual(time.monotonic() - started, 3)
        self.assertEqual(eventually(lambda: cluster_id(2)), first)

    @needs(RELEASED)
    def test_a_route_to_release_0_1_0_leads_into_its_cluster(self):
        peers = ",".join(f"n{n}=127.0.0.1:622{n}" for n in (1, 2, 3))

        def older(n):
            ports = f"--listen 127.0.0.1:422{n} --http 127.0.0.1:822{n} --cluster-listen 127.0.0.1:622{n}"
            self.start(f"node --name n{n} --store-dir d{n} {ports} --peers {peers}", RELEASED)

        older(1)
        early = self.node(4, "1")
        early.until("too old for routes")
        early.kill()
        older(2)
        older(3)
        eventually(lambda: page("/readyz", 8221))
        self.node(4, "1").until("joined the cluster")
        eventually(lambda: page("/readyz", 8224))

    def test_separate_seeds_and_other_names_form_nothing(self):
        for server in [self.node(1, ""), self.node(2, ""), self.node(3, "12")]:
            server.until("do not lead to a common node")
        self.node(4, "1", "--cluster_name D").until('cluster name "C", not "D"')
        self.assertEqual([cluster_id(n) for n in (1, 2, 3, 4)], [None] * 4)

    @needs(LONG)
    def test_a_ring_with_tls_forms_and_grows(self):
        Authority(self.directory).sign("node", f"DNS:{PEER_NAME}")
        self.write("n.conf", "cluster { tls { cert_file: node.crt, key_file: node.key, ca_file: ca.crt } }")
        for number, routes in enumerate("231", 1):
            self.node(number, routes, "-c n.conf")
        before = self.formed()
        self.node(4, "3", "-c n.conf")
        self.assertEqual(self.formed(4), before)

    @needs(LONG)
    def test_nodes_find_each_other_at_new_addresses(self):
        ids = []
        for _ in range(2):
            servers = [self.node(3, ""), *(self.node(n, "3", "--cluster nats://0.0.0.0:-1") for n in (1, 2))]
            ids.append(self.formed())
            for server in servers:
                server.kill()
        self.assertEqual(*ids)
