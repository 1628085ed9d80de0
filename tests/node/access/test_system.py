"""The `nats` CLI's server commands, through the system account."""

import json
import re
import signal
import subprocess
import unittest

from lib.client import until_routed
from lib.connection import Closed
from lib.files import scratch
from lib.logins import Nodes, user
from lib.processes import run
from lib.waiting import eventually

AUTH = user("sys", 'account = "$SYS"') + user("shop", 'account = "SHOP"') + user("mail", 'account = "MAIL"')


class System(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.nodes = cls.enterClassContext(Nodes(cls.enterClassContext(scratch()), 4, AUTH, "--balance=none"))
        cls.nodes.until_healthy()
        cls.shop = cls.enterClassContext(cls.nodes.client(1, "shop"))
        cls.mail = cls.enterClassContext(cls.nodes.client(2, "mail"))
        eventually(lambda: cls.shop.api("STREAM.CREATE.ORDERS", {"name": "ORDERS", "num_replicas": 3}))
        cls.shop.request("ORDERS", "one")

    def nats(self, name, command, code=0):
        return run(self.nodes.cli(name, *command.split()), code)

    def shows(self, command, wanted):
        output = self.nats("sys", command)
        self.assertEqual([word for word in wanted if word not in output], [], output)
        return output

    def replicas(self):
        cluster = self.shop.api("STREAM.INFO.ORDERS")["cluster"]
        assert all(replica["current"] for replica in cluster["replicas"]), cluster
        return [cluster["leader"], *(replica["name"] for replica in cluster["replicas"])]

    def test_server_commands_show_every_node(self):
        every = ["n1", "n2", "n3", "n4"]
        for command, wanted in [
            ("server ls 4", every),
            ("server ping 4", every),
            ("server info n3", ["n3", "Connections", "JetStream"]),
            ("server report jetstream 4", [*every, "RAFT Meta Group"]),
            ("server report connections 4", ["SHOP", "MAIL"]),
            ("server report accounts", ["SHOP", "MAIL"]),
            ("server report health 4", [*every, "ok"]),
            ("server report routes 4", every),
            ("server report cpu 4", every),
            ("server report mem 4", every),
            ("server account info SHOP", ["SHOP"]),
            ("server check server --name n2 --js-required --auth-required", ["OK"]),
            ("server check meta --expect 4 --lag-critical 100 --seen-critical 1m", ["OK"]),
            ("server stream-check", ["ORDERS", "SHOP"]),
        ]:
            with self.subTest(command):
                # The CLI stops gathering replies 300 ms after the latest one, whatever its --timeout.
                eventually(lambda: self.shows(command, wanted))  # noqa: B023

    def test_an_account_sees_only_its_own_connections(self):
        with self.nodes.client(1, "mail"):
            report = self.nats("shop", "account report connections")
        self.assertEqual([name for name in ("SHOP", "MAIL") if name in report], ["SHOP"], report)
        self.assertRegex(self.nats("shop", "account info"), r"User: shop[\s\S]*Account: SHOP")
        self.assertEqual(self.shop.request("$SYS.REQ.SERVER.PING"), "NATS/1.0 503")
        for request in ("META.LEADER.STEPDOWN", "SERVER.REMOVE"):
            self.assertEqual(self.shop.request(f"$JS.API.{request}", {"peer": "n1"})["error"]["code"], 403)

    def test_connection_events_reach_the_system_account(self):
        with self.nodes.client(0, "sys") as system, self.nodes.client(3, "sys") as remote:
            events, failures = (
                system.subscribe("$SYS.ACCOUNT.MAIL.*"),
                system.subscribe("$SYS.SERVER.*.CLIENT.AUTH.ERR"),
            )
            until_routed(remote, system)
            with self.nodes.client(3, "mail") as client:
                client.publish("a", "12345")
                client.flush()
            connect, disconnect = (json.loads(system.next(events).payload) for _ in range(2))
            self.assertEqual((connect["server"]["name"], connect["client"]["user"]), ("n4", "mail"))
            self.assertEqual((disconnect["sent"], disconnect["reason"]), ({"msgs": 1, "bytes": 5}, "Client Closed"))
            self.assertRaises(Closed, self.nodes.client, 3, "stranger")
            self.assertEqual(json.loads(system.next(failures).payload)["reason"], "Authentication Failure")

    def test_nats_events_prints_a_connection(self):
        log = self.nodes.directory / "events"
        with (
            log.open("w") as out,
            subprocess.Popen(self.nodes.cli("sys", "events", "--all"), stdout=out, stderr=out) as events,
        ):
            try:
                shown = lambda: re.search(r"Client Connection[\s\S]*Account: MAIL", log.read_text())  # noqa: E731
                eventually(lambda: self.nodes.client(0, "mail").close() or shown())
            finally:
                events.kill()

    def test_with_a_peer_or_a_server_removed_a_stream_keeps_its_replicas(self):
        leader, *_ = before = eventually(self.replicas)
        spare = ({"n1", "n2", "n3", "n4"} - set(before)).pop()
        self.assertEqual(
            self.shop.request("$JS.API.STREAM.PEER.REMOVE.ORDERS", {"peer": spare})["error"]["err_code"], 10040
        )
        self.nats("shop", f"stream cluster peer-remove ORDERS {leader} --force")
        eventually(lambda: set(self.replicas()) == {*before, spare} - {leader})

        with self.nodes.client(0, "sys") as system:
            self.assertEqual(system.request("$JS.API.SERVER.REMOVE", {"peer": "n9"})["error"]["err_code"], 10044)
            meta_leader = system.request("$SYS.REQ.SERVER.PING.JSZ")["data"]["meta_cluster"]["leader"]
        # The command does not offer the meta leader.
        removed = next(name for name in self.replicas() if name != meta_leader)
        self.nats("sys", f"server cluster peer-remove {removed} --force")
        eventually(lambda: set(self.replicas()) == {*before, spare} - {removed})
        self.assertEqual(eventually(lambda: self.shop.api("STREAM.INFO.ORDERS"))["state"]["messages"], 1)
        # No node is left to take another replica.
        self.assertEqual(
            self.shop.request("$JS.API.STREAM.PEER.REMOVE.ORDERS", {"peer": leader})["error"]["err_code"], 10075
        )


class SlowPeer(unittest.TestCase):
    def test_the_system_account_overtakes_a_tenants_waiting_requests(self):
        nodes = self.enterContext(Nodes(self.enterContext(scratch()), 3, AUTH))
        nodes.until_healthy()
        shop, system = (self.enterContext(nodes.client(0, name)) for name in ("shop", "sys"))
        # Accounts need the format level at which their requests go to the other nodes.
        eventually(lambda: shop.api("STREAM.CREATE.ORDERS", {"name": "ORDERS", "num_replicas": 3}))
        nodes.processes[2].send_signal(signal.SIGSTOP)
        self.addCleanup(nodes.processes[2].send_signal, signal.SIGCONT)
        shop.subscribe("answers")
        for _ in range(16):
            shop.publish("$SYS.REQ.ACCOUNT.PING.CONNZ", reply="answers")
        shop.flush()
        self.assertEqual(system.request("$SYS.REQ.SERVER.PING", {"server_name": "n1"})["server"]["name"], "n1")
        self.assertLess(len(shop.take_messages()), 16, "two nodes answer each request")
