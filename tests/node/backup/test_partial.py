"""Backups that lack a stream, and what a restore reports."""

import http.client
import json
import threading
import unittest

from fixtures import Storage, cluster, create, leader, ledger, names, publish
from lib import loopback
from lib.files import scratch
from lib.loopback import Response
from lib.processes import run
from lib.programs import find_headwater
from lib.waiting import eventually

UNAVAILABLE = Response(503, b"no leader")


class Partial(unittest.TestCase):
    """The command reaches one node through a proxy, which fails the steps of chosen streams."""

    def setUp(self):
        self.site = self.enterContext(cluster(1))
        self.client = self.enterContext(self.site.client(0))
        self.path = self.enterContext(scratch()) / "backups"
        self.backup = Storage(self.path)
        self.url = f"--url=http://127.0.0.1:{self.enterContext(loopback.serve(self.forward))}"
        # For a stream and a step, the response or a function that may return one.
        self.faults, self.transfers = {}, {}
        for name in "AB":
            create(self.client, name, 3)

    def forward(self, request):
        kind, *rest = request.path.split("/")[2:]
        stream, step = "", ""
        if kind == "streams":
            stream, step = rest[1:]
        elif kind == "transfers" and len(rest) > 1:
            stream, step = self.transfers[rest[0]], rest[1]
        fault = self.faults.get((stream, step))
        if response := fault() if callable(fault) else fault:
            return response
        node = http.client.HTTPConnection("127.0.0.1", self.site.ports[0][1])
        node.request(request.method, request.path, request.body, {"Content-Type": "application/json"})
        response = node.getresponse()
        body = response.read()
        node.close()
        if (kind, request.method, response.status) == ("streams", "POST", 200):
            answer = json.loads(body)
            transfer = answer.get("transfer", answer)
            self.transfers[transfer["id"]], transfer["url"] = stream, None
            body = json.dumps(answer).encode()
        return Response(response.status, body)

    def without(self, streams, *flags):
        self.faults = {(stream, "backup"): UNAVAILABLE for stream in streams}
        result, _ = self.backup.run("create", self.url, *flags, fails="ClusterUnavailable")
        self.faults = {}
        return result

    def delete_all(self):
        for name in names(self.client):
            self.client.api(f"STREAM.DELETE.{name}")

    def test_streams_that_fail_or_hang_do_not_cost_the_others_their_backup(self):
        for name in "CDE":
            create(self.client, name, 3)
        self.faults = {
            ("B", "backup"): Response(fault="hang"),
            ("C", "messages"): UNAVAILABLE,
            ("D", "image"): Response(200, b"not an image", fault="stall"),
        }
        flags = ("create", self.url, "--id=job", "--verify", "--keep-last=2")
        result, _ = self.backup.run(*flags, "--request-timeout=1500ms", fails="ClusterUnavailable")
        self.assertEqual((result["partial"], result["verified"], result["messages"]), (True, True, 6))
        self.assertEqual([each["stream"] for each in result["missing"]], ["B", "C", "D"])
        self.assertIn("no leader", result["missing"][1]["message"])
        self.assertIn("B, C, D", result["error"]["message"])
        for shown in (self.backup("list")["backups"][0], self.backup("verify")):
            self.assertEqual((shown["id"], shown["partial"], shown["missing"]), (result["id"], True, result["missing"]))
        self.assertIn("partial, 3 missing", run([find_headwater(), "backup", "list", f"--storage={self.path}"]))
        # Releases that know only version 1 neither restore it nor prune beside it.
        self.assertTrue((self.path / "manifests" / result["id"]).read_text().startswith("headwater-backup 2 "))
        self.faults = {}
        retried = self.backup(*flags)
        self.assertEqual((retried["partial"], retried["streams"], self.backup.ids()), (False, 5, ["job"]))
        self.assertTrue((self.path / "manifests" / "job").read_text().startswith("headwater-backup 1 "))

    def test_streams_that_wait_for_a_leader_do_not_hold_up_the_others(self):
        waiting, copied, waits = "ABCDEF", threading.Event(), []
        for name in "CDEFZ":
            create(self.client, name, 1)
        self.faults = {(name, "backup"): lambda: waits.append(copied.wait(60)) for name in waiting}
        self.faults["Z", "messages"] = copied.set
        self.assertEqual((self.backup("create", self.url)["streams"], waits), (7, [True] * 6))

    def test_a_deleted_stream_is_missing_only_if_it_was_named(self):
        def delete():
            self.client.api("STREAM.DELETE.B")
            return UNAVAILABLE

        self.faults = {("B", "messages"): delete}
        self.assertFalse(self.backup("create", self.url)["partial"])
        create(self.client, "B", 3)
        result, _ = self.backup.run("create", self.url, "--stream=A", "--stream=B", fails="NotFound")
        self.assertEqual((result["streams"], result["missing"][0]["stream"]), (1, "B"))

    def test_the_newest_copy_of_each_stream_survives_pruning_and_is_restored(self):
        create(self.client, "C", 3)
        self.backup("create", self.url, "--id=complete")
        expected, ids = {"C": ledger(self.client, "C")}, []
        for down in ("C", "BC", "BC"):
            for name in "ABC":
                publish(self.client, name, 1)
            expected |= {name: ledger(self.client, name) for name in "ABC" if name not in down}
            ids.append(self.without(down, "--keep-last=1")["id"])
        self.assertEqual(self.backup.ids(), ["complete", ids[0], ids[2]])
        self.delete_all()
        result, log = self.backup.run("restore", self.url, "--if-exists")
        self.assertEqual({name: ledger(self.client, name) for name in names(self.client)}, expected)
        self.assertEqual((result["id"], result["partial"], result["restored"]), (ids[2], True, ["A", "B", "C"]))
        self.assertEqual(
            {each["stream"]: each["id"] for each in result["from_earlier"]}, {"B": ids[0], "C": "complete"}
        )
        self.assertIn("lacks stream C", log)
        result = self.backup("restore", self.url, "--stream=B", "--as=COPY", "--subject=copy")
        self.assertEqual((result["restored"], ledger(self.client, "COPY")), (["COPY"], expected["B"]))

    def test_a_restore_fails_if_no_backup_has_a_stream(self):
        self.without("B")
        self.delete_all()
        result, _ = self.backup.run("restore", self.url, "--if-exists", fails="NotFound")
        self.assertEqual((result["restored"], result["missing"][0]["stream"]), (["A"], "B"))
        self.assertEqual((result["nothing_restored"], names(self.client)), (False, ["A"]))
        self.backup("restore", self.url, "--skip-existing", "--exclude=B")

    def test_the_result_file_fits_a_termination_message(self):
        down = [f"{n:0200}" for n in range(24)]
        for name in down:
            create(self.client, name, storage="memory")
        file = self.path.parent / "result"
        whole = self.without(down, f"--result-file={file}")
        short = json.loads(file.read_text())
        self.assertLessEqual(file.stat().st_size, 4096)
        self.assertEqual((len(whole["missing"]), short["missing_count"], short["partial"]), (24, 24, True))
        self.assertEqual(short["missing"][0], whole["missing"][0])

    def test_a_failed_restore_says_whether_it_restored_anything(self):
        def attempt(*flags, fails):
            result, _ = self.backup.run("restore", *flags, fails=fails)
            return result["restored"], result["nothing_restored"]

        self.backup("create", self.url)
        self.assertEqual(attempt(self.url, "--restore-id=x", fails="StreamExists"), ([], True))
        self.delete_all()
        self.faults = {("A", "commit"): UNAVAILABLE}
        self.assertEqual(attempt(self.url, "--stream=A", fails="ClusterUnavailable"), ([], False))
        self.faults = {("B", "commit"): Response(400, b"rejected")}
        self.assertEqual(attempt(self.url, "--stream=B", fails="Rejected"), ([], True))
        self.assertEqual(attempt(self.url, "--restore-id=x", fails="Rejected"), (["A"], False))
        # A later attempt fails before it gets to any stream.
        self.path.rename(self.path.with_name("gone"))
        self.assertEqual(attempt(self.url, "--restore-id=x", fails="NotFound"), (["A"], False))
        self.faults = {("", ""): UNAVAILABLE}
        self.assertEqual(attempt(self.url, "--restore-id=x", fails="NotFound"), ([], False))

    def test_if_exists_accepts_a_directory_before_its_first_backup(self):
        restore = ("restore", self.url, "--if-exists")
        self.assertTrue(self.backup(*restore)["no_backup"])
        Storage(self.path / "not" / "mounted")(*restore, fails="NotFound")
        (self.path / "manifests").mkdir(parents=True)
        self.assertTrue(self.backup(*restore)["no_backup"])
        (self.path / "manifests" / "damaged").touch()
        self.backup(*restore, fails="Corrupt")


class NodeDown(unittest.TestCase):
    def test_the_stream_of_a_stopped_node_is_missing(self):
        with cluster(3) as site, scratch() as path:
            with site.client(0) as client:
                create(client, "ONE", 3)
                create(client, "THREE", 3, num_replicas=3)
                down = leader(client, "ONE")
            site.kill(down)
            flags = ("create", site.admin((down + 1) % 3), "--request-timeout=2s")

            def attempt():
                result, _ = Storage(path).run(*flags, fails="ClusterUnavailable")
                return result.get("streams") == 1 and result

            self.assertEqual([each["stream"] for each in eventually(attempt, 90)["missing"]], ["ONE"])
