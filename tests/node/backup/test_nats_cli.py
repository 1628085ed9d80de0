"""`nats stream backup` and `restore`, and the protocol behind them."""

import functools
import unittest

from fixtures import cluster, consume, create, ledger, names
from lib.files import scratch
from lib.processes import run
from lib.waiting import eventually, poll


class Case(unittest.TestCase):
    flags = ()

    def setUp(self):
        self.site = self.enterContext(cluster(1, *self.flags))
        self.client = self.enterContext(self.site.client(0))
        self.directory = self.enterContext(scratch())

    def back_up(self, site, name, *flags):
        run(site.cli("", "stream", "backup", "S", self.directory / name, "--no-progress", *flags))
        return next((self.directory / name).glob("*.s2"))

    def restore(self, archive, user="", code=0):
        return run(self.site.cli(user, "stream", "restore", archive.parent, "--no-progress"), code)


class BelowLevel4(Case):
    flags = ("--format-level=3",)

    def test_the_archive_has_the_format_of_the_last_release_and_a_bad_one_leaves_nothing(self):
        create(self.client, "S", 30, 10_000)
        before, archive = ledger(self.client, "S"), self.back_up(self.site, "ours")
        self.client.api("STREAM.DELETE.S")
        data = archive.read_bytes()
        self.assertEqual(data[18:26], b"HWBACKUP")
        image_end = 38 + int.from_bytes(data[35:38], "little")
        cases = [
            (b"", "truncated"),
            (data[:-1], "truncated"),
            (data[:image_end], "message 1 is missing"),
            (data + data[image_end:], "message 1 is malformed or out of place"),
            (data[:200_000] + b"!!!!" + data[200_004:], "corrupt in the chunk at byte"),
            (b"plain text", "not the backup of a stream"),
        ]
        for broken, why in cases:
            with self.subTest(why):
                archive.write_bytes(broken)
                self.assertIn(why, self.restore(archive, code=1))
                self.assertEqual((names(self.client), self.site.staged()), ([], []))
        archive.write_bytes(data)
        self.restore(archive)
        self.assertEqual(ledger(self.client, "S"), before)

    def test_an_archive_of_level_4_restores(self):
        with cluster(1) as newer, newer.client(0) as client:
            create(client, "S", 5)
            consume(client, "S", "c", [True, False])
            before, archive = ledger(client, "S"), self.back_up(newer, "newer")
        self.restore(archive)
        self.assertEqual(ledger(self.client, "S"), before)


class Archives(Case):
    def test_account_limits_apply(self):
        create(self.client, "S", 30, 50_000)
        self.assertIn("10047", self.restore(self.back_up(self.site, "large"), "small", 1))
        self.client.api("STREAM.PURGE.S", {"keep": 2})
        for name in "ab":
            consume(self.client, "S", name, [])
        self.assertIn("10026", self.restore(self.back_up(self.site, "consumers"), "small", 1))
        self.restore(self.back_up(self.site, "bare", "--no-consumers"), "small")
        with self.site.client(0, "small") as small:
            self.assertEqual(ledger(small, "S")["messages"], ledger(self.client, "S")["messages"])

    def test_transfers_belong_to_an_account_and_are_limited(self):
        create(self.client, "S", 1)
        shop, restore = self.enterContext(self.site.client(0, "shop")), {"config": {"name": "S"}}
        self.assertEqual(shop.request("$JS.API.STREAM.SNAPSHOT.S", {"deliver_subject": "x"})["error"]["code"], 404)
        self.assertEqual(self.client.request("$JS.API.STREAM.RESTORE.S", restore)["error"]["err_code"], 10130)
        subjects = [shop.api("STREAM.RESTORE.S", restore)["deliver_subject"] for _ in range(4)]
        self.assertIn("too many", shop.request("$JS.API.STREAM.RESTORE.S", restore)["error"]["description"])
        self.assertEqual(self.client.request(subjects[0]), "NATS/1.0 503")
        self.back_up(self.site, "unhindered")
        self.assertIn("error", shop.request(subjects[0]))
        shop.api("STREAM.RESTORE.S", restore)

    def test_transfers_end_with_their_clients(self):
        create(self.client, "S", 10, 1000)

        def stalled_snapshot(client, number):
            sid = client.subscribe(f"chunks.{number}")
            client.api("STREAM.SNAPSHOT.S", {"deliver_subject": f"chunks.{number}", "chunk_size": 1, "window_size": 1})
            client.next(sid)

        def idle_restore(client, number):
            client.api(f"STREAM.RESTORE.R{number}", {"config": {"name": f"R{number}"}})

        for user, begin in [("", stalled_snapshot), ("shop", idle_restore)]:
            with self.subTest(begin.__name__), self.site.client(0, user) as staying:
                restore = functools.partial(staying.request, "$JS.API.STREAM.RESTORE.R", {"config": {"name": "R"}})
                with self.site.client(0, user) as leaving:
                    for number in range(4):
                        begin(leaving, number)
                    self.assertIn("too many", restore()["error"]["description"])
                # A transfer whose client is only silent ends after 30 s.
                self.assertNotIn("error", poll(restore, 10, until=lambda answer: "error" not in answer))

    def test_a_snapshot_keeps_to_its_window_and_outlives_its_stream(self):
        create(self.client, "S", 10, 1000)
        before, archive = ledger(self.client, "S"), self.back_up(self.site, "ours")
        bad = self.client.request("$JS.API.STREAM.SNAPSHOT.S", {"deliver_subject": "a.*"})
        self.assertEqual(bad["error"]["err_code"], 10015)
        sid = self.client.subscribe("chunks")
        self.client.api("STREAM.SNAPSHOT.S", {"deliver_subject": "chunks", "chunk_size": 1024, "window_size": 1024})
        self.client.api("STREAM.DELETE.S")
        eventually(lambda: not list(self.site.directory.glob("n1/store/streams/*")))
        chunks = [self.client.next(sid)]
        self.assertEqual(self.client.take_messages(), [])
        while chunks[-1].payload:
            self.client.publish(chunks[-1].reply)
            chunks.append(self.client.next(sid))
        self.assertEqual((chunks[-1].headers, max(len(c.payload) for c in chunks)), (b"NATS/1.0 204\r\n\r\n", 1024))
        archive.write_bytes(b"".join(chunk.payload for chunk in chunks))
        self.restore(archive)
        self.assertEqual(ledger(self.client, "S"), before)
