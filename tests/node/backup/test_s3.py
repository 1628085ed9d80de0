"""A real S3 server: credentials, long listings, outages, and kills in mid-run."""

import atexit
import contextlib
import shutil
import unittest

from fixtures import MIB, Storage, cluster, create, ledger, names, outcome
from gate import Gate
from lib import s3
from lib.files import scratch
from lib.programs import tools_path
from lib.waiting import eventually

WEED = shutil.which("weed", path=tools_path()) or shutil.which("weed")
# More than a command has in flight, so that it cannot have read all of the stream when a gate stops it.
MESSAGES = 112


def load_tests(_loader, tests, _pattern):
    """SeaweedFS holds writes for its first 15 seconds, so it starts before the other modules' tests."""
    if WEED and tests.countTestCases():
        stack = contextlib.ExitStack()
        ObjectStorage.s3 = stack.enter_context(s3.serve(WEED, stack.enter_context(scratch()) / "s3"))
        atexit.register(stack.close)
    return tests


@unittest.skipUnless(WEED, "SeaweedFS is not installed: run tests/tools/install s3")
class ObjectStorage(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.site = cls.enterClassContext(cluster(1))
        cls.url = cls.site.admin()
        with cls.site.client(0) as client:
            create(client, "LARGE", MESSAGES, MIB // 4)
            create(client, "SMALL", 10)
            cls.small = ledger(client, "SMALL")

    def setUp(self):
        self.prefix = f"nested/{self._testMethodName}"
        self.storage = f"s3://{s3.BUCKET}/{self.prefix}"
        self.backup = Storage(self.storage, self.s3.port)
        self.backup("create", self.url, "--id=earlier", "--stream=SMALL", "--verify")

    def tearDown(self):
        self.backup("verify", "--id=earlier")

    @contextlib.contextmanager
    def halfway(self, *args):
        with Gate(self.s3.port, 6 * MIB) as gate, Storage(self.storage, gate.port).start(*args) as running:
            gate.until_reached()
            yield gate, running

    def test_wrong_credentials_or_bucket(self):
        for variable in s3.KEYS:
            for verb in (["list"], ["create", self.url], ["restore", self.url], ["prune", "--keep-last=1"]):
                Storage(self.storage, self.s3.port, **{variable: "wrong"})(*verb, fails="AccessDenied")
            self.assertIn(variable, Storage(self.storage, self.s3.port, **{variable: ""})("list", fails="AccessDenied"))
        self.assertIn("NoSuchBucket", Storage("s3://no-such-bucket", self.s3.port)("list", fails="NotFound"))

    def test_tls_needs_a_trusted_certificate(self):
        secure = Storage(self.storage, self.s3.tls_port, "https")
        self.assertTrue(secure("verify", f"--s3-ca-file={self.s3.ca_file}")["verified"])
        self.assertIn("--s3-ca-file", secure("list", fails="Rejected"))

    def test_listings_past_a_thousand_objects(self):
        # These sort before the real objects, which are then on the second page.
        for n in range(1050):
            self.s3.file("PUT", f"{self.prefix}/objects/{n:064x}", b"x")
        self.assertEqual(self.backup("create", self.url, "--stream=SMALL")["uploaded_bytes"], 0)
        self.assertEqual([self.backup("prune", "--keep-last=2")["freed_bytes"] for _ in range(2)], [1050, 0])
        with cluster(1) as site, site.client(0) as client:
            self.backup("restore", site.admin())
            self.assertEqual(ledger(client, "SMALL"), self.small)

    def test_an_outage_during_a_backup(self):
        with self.halfway("create", self.url, "--s3-retry-for=0s") as (gate, running):
            gate.cut()
            self.assertIn("cannot write objects/", outcome(running, "StorageUnavailable"))
        self.assertEqual(self.backup.ids(), ["earlier"])
        with self.halfway("create", self.url) as (gate, running):
            gate.drop_connections()
            self.assertEqual(outcome(running)["messages"], MESSAGES + 10)

    def test_a_killed_backup_is_not_listed_and_its_retry_can_prune(self):
        with self.halfway("create", self.url, "--id=job") as (_, running):
            self.assertIn("create.job", self.backup("prune", "--keep-last=1", fails="Locked"))
            running.kill()
        self.assertEqual(self.backup.ids(), ["earlier"])
        self.backup("create", self.url, "--id=job")
        self.assertEqual(self.backup("prune", "--keep-last=1")["kept"], 2)
        self.backup("verify", "--id=job")

    def test_a_backup_continues_after_its_node_is_killed(self):
        with self.halfway("create", self.url, "--stream=LARGE") as (gate, running):
            self.site.restart(0)
            gate.open()
            self.assertIn("retrying stream LARGE", running.communicate(timeout=60)[1])
        self.assertEqual(self.backup("verify")["messages"], MESSAGES)

    def test_interrupted_restores_leave_no_stream(self):
        self.backup("create", self.url, "--stream=LARGE")
        with cluster(1) as site, site.client(0) as client:
            with self.halfway("restore", site.admin(), "--s3-retry-for=0s") as (gate, running):
                self.assertEqual((names(client), len(site.staged())), ([], 1))
                gate.cut()
                outcome(running, "StorageUnavailable")
            with self.halfway("restore", site.admin()) as (gate, running):
                running.terminate()
                gate.open()
                outcome(running, "Interrupted")
            self.assertEqual((names(client), site.staged()), ([], []))
            with self.halfway("restore", site.admin()) as (gate, running):
                create(client, "LARGE", 1)
                gate.open()
                outcome(running, "StreamExists")
            self.assertEqual(len(ledger(client, "LARGE")["messages"]), 1)
            eventually(lambda: not site.staged())
            client.api("STREAM.DELETE.LARGE")
            with self.halfway("restore", site.admin()) as (_, running):
                running.kill()
            self.assertEqual(names(client), [])
            self.assertEqual(self.backup("restore", site.admin())["messages"], MESSAGES)
