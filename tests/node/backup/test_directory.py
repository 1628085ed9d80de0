"""One node and a directory: what a backup holds, the options of a restore, and damage to either side."""

import json
import os
import time
import unittest
from itertools import count

from fixtures import MIB, Storage, cluster, consume, create, ledger, names, publish
from lib.files import scratch
from lib.processes import run
from lib.waiting import eventually


class Directory(unittest.TestCase):
    def setUp(self):
        self.site = self.enterContext(cluster(1))
        self.client = self.enterContext(self.site.client(0))
        self.path = self.enterContext(scratch()) / "new" / "backups"
        self.backup, self.url = Storage(f"file://{self.path}"), self.site.admin()

    def restore_as(self, name, *flags):
        self.backup("restore", self.url, f"--as={name}", f"--subject={name}.>", *flags)
        return ledger(self.client, name)

    def assert_no_trace(self, site):
        with site.client(0) as client:
            self.assertEqual(names(client), [])
        eventually(lambda: not site.staged())

    def test_only_changed_blocks_are_uploaded(self):
        # More than one block file, so that the node seeks by an index.
        create(self.client, "S", 280, MIB // 4)
        first = self.backup("create", self.url, "--id=first")
        self.assertGreater(first["uploaded_bytes"], 70 * MIB)
        self.assertEqual(self.backup("create", self.url)["uploaded_bytes"], 0)
        self.client.api("STREAM.MSG.DELETE.S", {"seq": 150, "no_erase": True})
        self.client.api("STREAM.PURGE.S", {"seq": 3})
        publish(self.client, "S", 3)
        self.assertEqual(self.backup("create", self.url, "--id=first"), first)
        last = self.backup("create", self.url, "--verify", "--keep-last=1")
        self.assertEqual((last["messages"], last["pruned"]), (280, 2))
        self.assertLess(last["uploaded_bytes"], 14 * MIB)
        self.backup("restore", self.url, "--as=COPY", "--subject=copy")
        for seq in (2, 3, 149, 150, 151, 270, 283):
            old, new = (self.client.request(f"$JS.API.STREAM.MSG.GET.{name}", {"seq": seq}) for name in ("S", "COPY"))
            self.assertEqual(old, new)

    def test_deleted_messages_are_not_in_the_storage(self):
        create(self.client, "S")
        self.client.send("PUB S.a 4\r\nkept\r\nPUB S.a 9\r\nforget-me")
        publish(self.client, "S", 1)
        self.client.api("STREAM.MSG.DELETE.S", {"seq": 2, "no_erase": True})
        self.backup("create", self.url)
        stored = b"".join(path.read_bytes() for path in self.path.glob("objects/*"))
        self.assertEqual((b"kept" in stored, b"forget-me" in stored), (True, False))
        self.assertEqual(self.path.stat().st_mode & 0o777, 0o700)

    def test_restore_up_to_a_sequence_or_time(self):
        create(self.client, "S", 20)
        publish(self.client, "S", 20)
        self.client.api("STREAM.PURGE.S", {"seq": 3})
        for seq in (10, 30):
            self.client.api("STREAM.MSG.DELETE.S", {"seq": seq, "no_erase": True})
        consume(self.client, "S", "worker", [True] * 4 + [False] * 20)
        whole = ledger(self.client, "S")["messages"]
        self.backup("create", self.url)
        at = self.client.api("STREAM.MSG.GET.S", {"seq": 20})["message"]["time"]
        cases = {1: "seq=1", 2: "time=2001-01-01T00:00:00Z", 10: "seq=10", 12: "seq=12", 20: f"time={at}", 40: "seq=99"}
        for last, flag in cases.items():
            with self.subTest(flag):
                found = self.restore_as(f"UP{last}", f"--up-to-{flag}")
                self.assertEqual(found["messages"], {seq: whole[seq] for seq in whole if seq <= last})
                self.assertEqual(found["consumers"]["worker"][:2], [min(last, 6), min(last, 27)])
                self.assertEqual(self.client.request(f"UP{last}.x")["seq"], last + 1)
                self.assertEqual(consume(self.client, f"UP{last}", "worker", [True]), [min(last, 27) + 1])
        self.assertEqual(self.restore_as("BARE", "--no-consumers")["consumers"], {})

    def test_mirrors_and_sources_continue_without_duplicates(self):
        def sizes():
            return [self.client.api(f"STREAM.INFO.{name}")["state"]["messages"] for name in ("MIRROR", "ALL", "QUEUE")]

        create(self.client, "LOG", 5)
        create(self.client, "QUEUE", 5, retention="workqueue")
        create(self.client, "MIRROR", subjects=[], mirror={"name": "LOG"})
        create(self.client, "ALL", subjects=[], sources=[{"name": "LOG"}, {"name": "QUEUE"}])
        eventually(lambda: sizes() == [5, 10, 0])
        self.backup("create", self.url)
        run(self.site.cli("", "stream", "backup", "QUEUE", self.path.parent / "queue"))
        run(self.site.cli("shop", "stream", "restore", self.path.parent / "queue"))
        self.assertIn(
            "whole", self.backup("restore", self.url, "--stream=ALL", "--as=X", "--up-to-seq=1", fails="Rejected")
        )
        for name in names(self.client):
            self.client.api(f"STREAM.DELETE.{name}")
        self.backup("restore", self.url)
        for name in ("LOG", "QUEUE"):
            publish(self.client, name, 1)
        eventually(lambda: sizes() == [6, 12, 0])
        self.assertEqual(ledger(self.client, "MIRROR")["messages"], ledger(self.client, "LOG")["messages"])

    def test_a_restored_source_remembers_what_its_former_filters_copied(self):
        def copies(pattern, count):
            config = self.client.api("STREAM.INFO.COPY")["config"]
            self.client.api("STREAM.UPDATE.COPY", {**config, "sources": [{"name": "LOG", "filter_subject": pattern}]})
            eventually(lambda: self.client.api("STREAM.INFO.COPY")["sources"][0].get("seq", 0) >= count)
            eventually(lambda: self.client.api("STREAM.INFO.COPY")["state"]["messages"] == count)

        create(self.client, "LOG")
        create(self.client, "COPY", subjects=[])
        for token in "abc":
            self.client.request(f"LOG.{token}")
        copies("LOG.a", 1)
        copies("LOG.b", 2)
        self.backup("create", self.url, "--stream=COPY")
        self.client.api("STREAM.DELETE.COPY")
        self.backup("restore", self.url)
        copies("LOG.*", 3)

    def test_configurations_that_only_an_update_can_reach(self):
        create(self.client, "COUNTER", allow_msg_counter=True)
        create(self.client, "SCHEDULES", 1, allow_msg_schedules=True)
        create(self.client, "A", 1, max_msg_size=1000)
        create(self.client, "MIRROR", subjects=[], mirror={"name": "A"}, max_msg_size=1000)

        def configs():
            return {name: self.client.api(f"STREAM.INFO.{name}")["config"] for name in names(self.client)}

        changes = {"COUNTER": {"sealed": True}, "SCHEDULES": {"sealed": True}, "A": {"max_msg_size": 2000}}
        for name, change in changes.items():
            self.client.api(f"STREAM.UPDATE.{name}", {**configs()[name], **change})
        before = configs()
        self.backup("create", self.url, "--verify")
        for name in ("COUNTER", "SCHEDULES", "MIRROR"):
            self.client.api(f"STREAM.DELETE.{name}")
        self.backup("restore", self.url, "--skip-existing")
        self.assertEqual(configs(), before)

    def test_a_mirror_can_be_restored_as_an_ordinary_stream(self):
        create(self.client, "S", 5)
        create(self.client, "M", subjects=[], mirror={"name": "S"}, republish={"src": "S.>", "dest": "out.>"})
        eventually(lambda: self.client.api("STREAM.INFO.M")["state"]["messages"] == 5)
        self.backup("create", self.url, "--stream=M")
        self.assertEqual(list(self.restore_as("COPY", "--no-origins", "--up-to-seq=2")["messages"]), [1, 2])
        self.assertEqual(self.client.request("COPY.x")["seq"], 3)
        self.assertNotIn("republish", self.client.api("STREAM.INFO.COPY")["config"])

    def test_an_interest_origin_is_not_restored_without_its_source(self):
        create(self.client, "S", retention="interest")
        create(self.client, "ALL", sources=[{"name": "S"}])
        create(self.client, "OTHER")
        self.backup("create", self.url)
        with cluster(1) as site, site.client(0) as client:
            create(client, "RIVAL", subjects=["ALL.>"])
            self.assertIn("stream ALL", self.backup("restore", site.admin(), fails="Rejected"))
            self.assertEqual(names(client), ["OTHER", "RIVAL"])

    def test_buckets(self):
        def nats(*args, code=0):
            return run(self.site.cli("", *args), code)

        file, contents = self.enterContext(scratch()) / "file", os.urandom(300_000)
        file.write_bytes(contents)
        nats("object", "add", "FILES")
        nats("object", "put", "FILES", file, "--name=file", "--no-progress")
        nats("kv", "add", "KEYS", "--history=2", "--marker-ttl=1h")
        nats("kv", "create", "KEYS", "key", "value", "--ttl=1h")
        self.backup("create", self.url)
        for name in names(self.client):
            self.client.api(f"STREAM.DELETE.{name}")
        file.unlink()
        self.backup("restore", self.url)
        nats("object", "get", "FILES", "file", f"--output={file}", "--no-progress")
        self.assertEqual((file.read_bytes(), nats("kv", "get", "KEYS", "key", "--raw")), (contents, "value"))
        self.assertIn("wrong last sequence", nats("kv", "create", "KEYS", "key", "other", code=1))

    def test_a_restore_never_overwrites(self):
        self.assertIn("no streams", self.backup("create", self.url, fails="NotFound"))
        for name in "AB":
            create(self.client, name, 3)
        self.assertIn("no stream TYPO", self.backup("create", self.url, "--stream=TYPO", fails="NotFound"))
        self.backup("create", self.url)
        self.client.api("STREAM.DELETE.A")
        publish(self.client, "B", 1)
        result = self.path.parent / "result"
        self.assertIn("stream B", self.backup("restore", self.url, f"--result-file={result}", fails="StreamExists"))
        self.assertEqual(json.loads(result.read_text())["error"]["reason"], "StreamExists")
        self.assertIn("overlap", self.backup("restore", self.url, "--stream=B", "--as=C", fails="Rejected"))
        self.assertIn("exactly one", self.backup("restore", self.url, "--as=C", fails="Rejected"))
        self.backup("restore", self.url, "--stream=B", "--as=NOBODY/C", fails="Rejected")
        self.assertEqual(names(self.client), ["B"])
        for _ in range(2):  # A retry does not count its own stream as skipped.
            rest = self.backup("restore", self.url, "--skip-existing", "--restore-id=x")
            self.assertEqual((rest["streams"], rest["skipped"], rest["skipped_count"]), (1, ["B"], 1))
        self.assertEqual(self.backup("restore", self.url, "--stream=A", "--restore-id=x")["messages"], 3)
        self.backup("restore", self.url, "--stream=A", "--restore-id=y", fails="StreamExists")
        self.assertEqual(len(ledger(self.client, "B")["messages"]), 4)

    def test_a_damaged_object_is_reported_and_replaced_by_the_next_backup(self):
        create(self.client, "S", 24, MIB // 4)
        self.backup("create", self.url, "--id=first", "--verify")
        victim = max(self.path.glob("objects/*"), key=lambda path: path.stat().st_size)
        data = victim.read_bytes()
        damage = {
            "does not match its checksum": lambda: victim.write_bytes(data[:999] + b"!" + data[1000:]),
            "has 1000 bytes": lambda: victim.write_bytes(data[:1000]),
            "is missing": victim.unlink,
        }
        with cluster(1) as empty:
            for why, inflict in damage.items():
                inflict()
                self.assertIn(f"stream S: objects/{victim.name} {why}", self.backup("verify", fails="Corrupt"))
                self.assertFalse(self.backup("list")["backups"][0]["verified"])
                self.assertIn(why, self.backup("restore", empty.admin(), fails="Corrupt"))
                self.assert_no_trace(empty)
                self.assertEqual(self.backup("create", self.url)["uploaded_bytes"], len(data))
                self.backup("verify", "--id=first")

    def test_an_unreadable_manifest_stops_pruning_and_spares_other_backups(self):
        create(self.client, "S", 5)
        for name in ("old", "new"):
            self.backup("create", self.url, f"--id={name}")
        manifest = self.path / "manifests" / "new"
        text = manifest.read_text()
        manifest.write_text(text.replace("backup 1", "backup 3", 1))
        self.assertIn("version 3", self.backup("verify", "--id=new", fails="Rejected"))
        for broken in ("", text[:-9], text.replace('"messages":5', '"messages":4')):
            manifest.write_text(broken)
            self.assertIn("manifests/new", self.backup("restore", self.url, fails="Corrupt"))
            self.backup("prune", "--keep-last=1", fails="Corrupt")
        self.assertEqual(self.backup.ids(), ["old"])
        self.backup("create", self.url, "--verify")
        self.assertEqual(self.restore_as("COPY", "--id=old"), ledger(self.client, "S"))

    def test_prune_keeps_the_latest_and_the_latest_verified(self):
        create(self.client, "S")
        for name in "dcba":
            publish(self.client, "S", 2)
            self.backup("create", self.url, f"--id={name}", *(["--verify"] if name in "dc" else []))
        lock, partial, foreign = (self.path / name for name in ("locks/0.create.e", f"objects/{0:064}#1", "objects/x"))
        for path in (lock, partial, foreign):
            path.touch()
        self.assertIn(lock.name, self.backup("prune", "--keep-last=1", fails="Locked"))
        os.utime(lock, (0, time.time() - 3600))
        self.assertEqual(self.backup("prune", "--keep-last=1", "--keep-within=1h")["pruned"], 0)
        planned = self.backup("prune", "--keep-within=0s", "--dry-run")
        self.assertEqual(self.backup("prune", "--keep-within=0s"), planned)
        self.assertGreater(planned["freed_bytes"], 0)
        self.assertEqual(self.backup.ids(), ["c", "a"])
        self.assertEqual([path.exists() for path in (lock, partial, foreign)], [False, False, True])
        for name in "ca":
            self.backup("verify", f"--id={name}")

    def test_a_reinstalled_cluster_does_not_prune_its_predecessors_last_backup(self):
        create(self.client, "S", 3)
        for name in "ab":
            self.backup("create", self.url, f"--id={name}")
        with cluster(1) as site, site.client(0) as client:
            create(client, "S")
            for name in "cd":
                self.backup("create", site.admin(), f"--id={name}", "--verify", "--keep-last=1")
        self.assertEqual(self.backup.ids(), ["b", "d"])
        self.assertIn("several clusters", self.backup("restore", self.url, fails="Rejected"))
        self.assertEqual(self.backup("verify", "--id=b")["messages"], 3)

    def test_a_backup_waits_for_a_prune(self):
        create(self.client, "S", 1)
        lock = self.path / "locks" / "0.prune"
        lock.parent.mkdir(parents=True)
        lock.touch()
        with self.backup.start("create", self.url) as running:
            self.assertIn("waiting", running.stderr.readline())
            self.assertEqual(self.backup.ids(), [])
            lock.unlink()
            self.assertEqual(running.wait(60), 0)

    @unittest.skipUnless(os.geteuid() == 0, "mounting needs root")
    def test_a_full_or_read_only_backup_disk(self):
        self.path.mkdir(parents=True)
        run(["mount", "-t", "tmpfs", "-o", "size=6m", "tmpfs", self.path])
        self.addCleanup(run, ["umount", self.path])
        create(self.client, "S", 5)
        before = ledger(self.client, "S")
        self.backup("create", self.url, "--id=small")
        publish(self.client, "S", 40, MIB // 4)
        self.assertIn("No space left", self.backup("create", self.url, fails="StorageUnavailable"))
        self.assertEqual(self.backup("prune", "--keep-last=1")["kept"], 1)
        self.assertLess(sum(path.stat().st_size for path in self.path.glob("objects/*")), 10_000)
        run(["mount", "-o", "remount,ro", self.path])
        self.assertEqual(self.restore_as("COPY"), before)

    def test_a_full_node(self):
        create(self.client, "S", 12, MIB // 4)
        self.backup("create", self.url)
        with cluster(1, f"--max-store-size={2 * MIB}") as small:
            self.assertIn("--max-store-size", self.backup("restore", small.admin(), fails="ClusterUnavailable"))
            self.assert_no_trace(small)
        self.client.api("STREAM.DELETE.S")
        self.site.disk_faults("write .restoring/ fail ENOSPC")
        self.assertIn("No space left", self.backup("restore", self.url, fails="ClusterUnavailable"))
        self.assert_no_trace(self.site)
        self.site.disk_faults("")
        self.assertEqual(self.backup("restore", self.url)["messages"], 12)

    def test_a_failed_fsync_of_a_block_fails_the_restore(self):
        create(self.client, "S", 3)
        self.backup("create", self.url)
        self.client.api("STREAM.DELETE.S")
        self.site.disk_faults("sync .restoring/blocks/ fail EIO")
        self.assertIn("Input/output error", self.backup("restore", self.url, fails="ClusterUnavailable"))
        self.assert_no_trace(self.site)

    def test_a_corrupt_block_on_the_node_fails_the_backup(self):
        create(self.client, "S", 8, 10_000)
        self.backup("create", self.url, "--id=good")
        [block] = self.site.directory.glob("n1/store/streams/*/blocks/*.blk")
        with block.open("r+b") as file:
            file.seek(50_000)
            file.write(b"!!!!")
        self.assertIn(block.name, self.backup("create", self.url, fails="ClusterUnavailable"))
        create(self.client, "OTHER", 1)
        self.assertEqual(self.backup("create", self.url, "--id=rest", "--exclude=S", "--keep-last=1")["streams"], 1)
        self.assertEqual(self.backup.ids(), ["good", "rest"])

    def test_a_node_killed_at_each_disk_operation_has_the_whole_stream_or_none(self):
        create(self.client, "S", 10)
        consume(self.client, "S", "worker", [True, False])
        before, outcomes = ledger(self.client, "S"), set()
        self.backup("create", self.url)
        for operation in count(1, 1 if os.environ.get("HEADWATER_LONG") else 7):
            with cluster(1) as site:
                site.disk_faults(f"any store/streams kill {operation}")
                with self.backup.start("restore", site.admin()) as running:
                    has_finished = running.wait(60) == 0
                site.disk_faults("")
                site.restart(0)
                with site.client(0) as client:
                    outcomes.add((has_finished, bool(names(client))))
                    self.backup("restore", site.admin(), "--skip-existing")
                    self.assertEqual(ledger(client, "S"), before, operation)
                eventually(lambda: not site.staged())
            if has_finished:
                break
        self.assertEqual(outcomes, {(False, False), (False, True), (True, True)})

    def test_the_admin_token_is_required(self):
        directory = self.enterContext(scratch())
        for name in ("right", "wrong"):
            (directory / name).write_text(name * 8)
        right, wrong = (f"--admin-token-file={directory / name}" for name in ("right", "wrong"))
        with cluster(1, right) as site, site.client(0) as client:
            create(client, "S", 1)
            self.backup("create", site.admin(), right)
            self.backup("create", site.admin(), fails="AccessDenied")
            self.backup("restore", site.admin(), wrong, fails="AccessDenied")
            with self.assertRaisesRegex(OSError, "401"):
                site.get(0, "/v1/transfers/1-1/messages/1/1")
