"""Backups of three nodes, and restores into clusters of other sizes."""

import os
import signal
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor

from fixtures import MIB, Storage, cluster, consume, create, leader, ledger, names, outcome, publish
from lib.files import scratch
from lib.processes import run
from lib.waiting import eventually


class Clusters(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.site = cls.enterClassContext(cluster(3, "--threads=2"))

    def setUp(self):
        self.client = self.enterContext(self.site.client(0))
        self.backup = Storage(self.enterContext(scratch()))
        for name in names(self.client):
            self.client.api(f"STREAM.DELETE.{name}")

    def test_every_kind_of_stream_survives_the_loss_of_its_cluster(self):
        client, shop = self.client, self.enterContext(self.site.client(1, "shop"))
        create(client, "LOG", 30, num_replicas=3)
        client.request("LOG.compressed", "a" * 5000)
        run(self.site.cli("", "pub", "--jetstream", "LOG.id", "once", "-H", "Nats-Msg-Id:1"))
        client.api("STREAM.MSG.DELETE.LOG", {"seq": 7})
        create(client, "QUEUE", 10, num_replicas=3, retention="workqueue")
        create(client, "LATEST", 30, max_msgs_per_subject=1, storage="memory")
        create(client, "EMPTY", first_seq=100)
        create(client, "SEALED", 3)
        client.api("STREAM.UPDATE.SEALED", {"name": "SEALED", "subjects": ["SEALED.>"], "sealed": True})
        create(shop, "LOG", 2)
        for stream in ("LOG", "QUEUE"):
            consume(client, stream, "worker", [True, False, True, False])
        before = {name: ledger(client, name) for name in names(client)}
        self.assertEqual(self.backup("create", self.site.admin(), "--verify")["streams"], 6)
        for size in (1, 3):
            with self.subTest(nodes=size), cluster(size) as site:
                self.backup("restore", site.admin(), *(["--replicas=3"] if size == 3 else []))
                with site.client(0) as client, site.client(0, "shop") as new_shop:
                    self.assertEqual({name: ledger(client, name) for name in names(client)}, before)
                    self.assertEqual(ledger(new_shop, "LOG"), ledger(shop, "LOG"))
                    self.assertIn("sealed", client.request("SEALED.x")["error"]["description"])
                    first = leader(client, "QUEUE") if size == 3 else 0
                site.kill(first) if size == 3 else site.restart(first)
                with site.client((first + 1) % size) as client:
                    self.assertEqual(ledger(client, "QUEUE"), before["QUEUE"])
                    self.assertEqual(consume(client, "QUEUE", "worker", [True]), [5])
                    self.assertEqual(ledger(client, "LOG"), before["LOG"])
                    run(site.cli("", "pub", "--jetstream", "LOG.id", "twice", "-H", "Nats-Msg-Id:1"))
                    self.assertEqual(client.request("LOG.next")["seq"], 33)

    def test_a_backup_under_load_has_every_message_acknowledged_before_it(self):
        create(
            self.client,
            "S",
            num_replicas=3,
            metadata={"headwater.allow_async_flush": "true", "headwater.sync_mode": "noWait"},
        )
        acknowledged, stop, floors = [], threading.Event(), {}

        def load():
            with self.site.client(1) as publisher:
                while not stop.is_set():
                    if isinstance(ack := publisher.request("S.x", str(len(acknowledged))), dict) and "error" not in ack:
                        acknowledged.append(ack["seq"])

        with ThreadPoolExecutor() as pool:
            loading = pool.submit(load)
            try:
                for name in "AB":
                    eventually(lambda: len(acknowledged) > max(floors.values(), default=0) + 10)
                    floors[name] = acknowledged[-1]
                    self.backup("create", self.site.admin(), "--stream=S", f"--id={name}")
            finally:
                stop.set()
            loading.result()
        whole = list(ledger(self.client, "S")["messages"].items())
        for name, floor in floors.items():
            self.backup(
                "restore", self.site.admin(), f"--id={name}", f"--as={name}", f"--subject={name}", "--replicas=1"
            )
            found = list(ledger(self.client, name)["messages"].items())
            self.assertEqual(found, whole[: max(floor, len(found))])

    def test_another_leader_uploads_no_message_again(self):
        create(self.client, "S", 20, MIB // 4, num_replicas=3)
        publish(self.client, "S", 5)
        first = self.backup("create", self.site.admin(), "--stream=S")
        old = leader(self.client, "S")
        eventually(lambda: self.client.api("STREAM.LEADER.STEPDOWN.S") and leader(self.client, "S") != old)
        second = self.backup("create", self.site.admin(old), "--stream=S", "--verify")
        self.assertLess(second["uploaded_bytes"], first["uploaded_bytes"] / 100)

    def test_the_nats_cli_through_a_node_that_does_not_lead(self):
        create(self.client, "S", 40, 50_000, num_replicas=3)
        self.client.api("STREAM.MSG.DELETE.S", {"seq": 20})
        consume(self.client, "S", "worker", [True, False, True])
        before, archive = ledger(self.client, "S"), self.enterContext(scratch())
        port = self.site.client_ports[(leader(self.client, "S") + 1) % 3]
        cli = [f"127.0.0.1:{port}" if word == self.site.urls else word for word in self.site.cli("", "stream")]
        run([*cli, "backup", "S", archive, "--check", "--no-progress"])
        self.client.api("STREAM.DELETE.S")
        run([*cli, "restore", archive, "--no-progress"])
        self.assertEqual(ledger(self.client, "S"), before)
        self.assertEqual(len(self.client.api("STREAM.INFO.S")["cluster"]["replicas"]), 2)

    def test_a_restore_waits_for_a_lagging_node(self):
        create(self.client, "S", 20)
        self.backup("create", self.site.admin())
        with cluster(3) as site:
            entry = int(site.page(0, "/jsz")["meta_cluster"]["leader"][1:]) - 1
            site.disk_faults("write .restoring/ hang")
            with self.backup.start("restore", site.admin(entry)) as running:
                staging = int(eventually(site.staged)[0].parents[2].name[1:]) - 1
                os.kill(site.pids[min({0, 1, 2} - {entry, staging})], signal.SIGSTOP)
                began = time.monotonic()
                site.disk_faults("")
                outcome(running)
                self.assertGreaterEqual(time.monotonic() - began, 1)

    def test_a_restore_completes_after_the_staging_node_is_killed(self):
        create(self.client, "S", 20, num_replicas=3)
        consume(self.client, "S", "worker", [True, False])
        before = ledger(self.client, "S")
        self.backup("create", self.site.admin())
        with cluster(3) as site:
            site.disk_faults("write .incoming/ hang")
            with self.backup.start("restore", site.admin()), site.client(0) as client:
                eventually(lambda: list(site.directory.glob("n*/store/streams/*.incoming")))
                first = leader(client, "S")
                site.kill(first)
            site.disk_faults("")
            site.start(first)
            site.until_healthy()
            self.backup("restore", site.admin(), "--skip-existing")
            site.kill(first)
            with site.client((first + 1) % 3) as client:
                eventually(lambda: leader(client, "S") != first)
                self.assertEqual(ledger(client, "S"), before)

    def test_replicas_that_cannot_write_a_snapshot_catch_up_once_they_can(self):
        create(self.client, "S", 20, num_replicas=3)
        before = ledger(self.client, "S")
        self.backup("create", self.site.admin())
        with cluster(3) as site:
            site.disk_faults("write .incoming/ fail ENOSPC")
            with self.backup.start("restore", site.admin()) as restore, site.client(0) as client:
                eventually(lambda: any("a snapshot cannot be written" in site.log(node) for node in range(3)))
                site.disk_faults("")
                self.assertEqual(restore.wait(60), 0)
                first = leader(client, "S")
            self.assertNotIn("panicked", "".join(map(site.log, range(3))))
            site.kill(first)
            with site.client((first + 1) % 3) as client:
                eventually(lambda: leader(client, "S") != first)
                self.assertEqual(ledger(client, "S"), before)
