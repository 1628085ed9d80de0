"""What S3 and its imitations answer on a bad day, from a stand-in."""

import dataclasses
import os
import unittest

from fixtures import Storage, cluster, create, ledger, publish, result_and_log
from lib.fake_s3 import FakeS3, error
from lib.loopback import Response
from lib.s3 import BUCKET
from lib.waiting import eventually

# A request outlasts the time for retries, as it does with the default settings.
SHORT_TIMEOUTS = ("--request-timeout=1s", "--s3-retry-for=500ms")


class Faults(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.site = cls.enterClassContext(cluster(1))
        cls.client, cls.url = cls.enterClassContext(cls.site.client(0)), cls.site.admin()
        create(cls.client, "S", 5)

    def setUp(self):
        self.s3 = self.enterContext(FakeS3())
        self.backup = Storage(f"s3://{BUCKET}", self.s3.port)
        self.backup("create", self.url, "--stream=S", "--id=old")
        publish(self.client, "S", 1)

    def fail_once(self, faults):
        """Fails the first operation with each prefix, and removes that prefix from the result."""

        def intercept(operation, request):
            fault = next((faults.pop(prefix) for prefix in list(faults) if operation.startswith(prefix)), None)
            return dataclasses.replace(self.s3.execute(request), fault=fault) if isinstance(fault, str) else fault

        self.s3.intercept = intercept
        return faults

    def always(self, prefix, response):
        self.s3.intercept = lambda operation, _: response if operation.startswith(prefix) else None

    def assert_backs_up_and_prunes(self, *flags):
        result = self.backup("create", self.url, "--stream=S", "--verify", "--keep-last=1", *flags)
        self.assertEqual((result["verified"], result["pruned"]), (True, 1))
        self.assertEqual([len(self.s3.keys(prefix)) for prefix in ("manifests", "objects", "locks")], [1, 2, 0])

    def test_requests_that_time_out_are_retried(self):
        hang = Response(fault="hang")
        left = self.fail_once(
            {"PUT objects": hang, "LIST objects": "stall", "GET objects": "stall", "BULK": hang, "DELETE locks": hang}
        )
        self.assert_backs_up_and_prunes(*SHORT_TIMEOUTS)
        self.assertEqual(left, {})
        left = self.fail_once({"GET objects": hang})
        self.backup("restore", self.url, "--as=COPY", "--subject=copy", "--request-timeout=3s", "--s3-retry-for=1s")
        self.assertEqual((left, ledger(self.client, "COPY")), ({}, ledger(self.client, "S")))

    def test_a_storage_that_never_answers_is_given_up(self):
        self.always("", Response(fault="hang"))
        self.s3.requests.clear()
        message = self.backup("list", "--request-timeout=300ms", "--s3-retry-for=1ms", fails="StorageUnavailable")
        self.assertIn("did not finish", message)
        eventually(lambda: len(self.s3.requests) == 3)

    def test_every_operation_is_retried_after_a_transient_error(self):
        self.s3.page_size = 1
        for fault in (error(400, "RequestTimeout"), error(503, "SlowDown"), error(409, "OperationAborted"), "cut"):
            with self.subTest(fault):
                verbs = [f"{verb} {name}" for verb in ("PUT", "LIST") for name in ("locks", "objects", "manifests")]
                left = self.fail_once(dict.fromkeys([*verbs, "GET objects", "BULK", "DELETE manifests"], fault))
                self.assert_backs_up_and_prunes()
                self.assertEqual(left, {})
                publish(self.client, "S", 1)

    def test_a_listing_continues_at_the_page_that_failed(self):
        self.backup("create", self.url, "--stream=S", "--id=new")
        self.s3.page_size, pages = 1, []

        def intercept(operation, request):
            if operation == "LIST manifests/":
                pages.append(request.query.get("continuation-token"))
                return error(400, "RequestTimeout") if len(pages) == 2 else None
            return None

        self.s3.intercept = intercept
        self.assertEqual((self.backup.ids(), pages), (["old", "new"], [None, "manifests/new", "manifests/new"]))

    # A lock is renewed only every 30 seconds.
    if os.environ.get("HEADWATER_LONG"):

        def test_a_renewal_of_the_lock_is_retried(self):
            writes = []

            def intercept(operation, _):
                if operation.startswith("PUT locks"):
                    writes.append(operation)
                    return Response(fault="hang") if len(writes) == 2 else None
                return error(503, "SlowDown") if operation.startswith("GET objects") and len(writes) < 3 else None

            self.s3.intercept = intercept
            with self.backup.start("verify", "--request-timeout=1s") as running:
                self.assertNotIn("not renewed", result_and_log(running)[1])

    def test_a_bucket_with_object_lock_gets_checksums(self):
        def intercept(_, request):
            is_bare = request.method == "PUT" and "x-amz-checksum-sha256" not in request.headers
            return error(400, "InvalidRequest") if is_bare else None

        self.s3.intercept = intercept
        self.assert_backs_up_and_prunes()

    def test_a_service_without_checksums_is_asked_once(self):
        rejected = []

        def intercept(operation, request):
            if request.method == "PUT" and "x-amz-checksum-sha256" in request.headers:
                rejected.append(operation)
                return error(501, "NotImplemented")
            return None

        self.s3.intercept = intercept
        self.assert_backs_up_and_prunes()
        self.assertEqual(len(rejected), 1)

    def test_a_service_without_bulk_deletes_is_pruned(self):
        for response in (error(501, "NotImplemented"), error(400, "InvalidArgument"), Response(404), Response(500)):
            with self.subTest(response):
                self.always("BULK", response)
                self.assert_backs_up_and_prunes()
                publish(self.client, "S", 1)

    def test_a_lock_that_stays_is_reported(self):
        self.always("DELETE", error(403, "AccessDenied"))
        _, log = self.backup.run("verify")
        self.assertIn(f"{self.s3.keys('locks')[0]} was not removed", log)

    def test_permanent_errors_name_what_to_change(self):
        for response, reason, advice in [
            (error(301, "PermanentRedirect"), "Rejected", "--s3-region"),
            (error(400, "AuthorizationHeaderMalformed", Region="eu-west-1"), "Rejected", "--s3-region to eu-west-1"),
            (error(403, "InvalidObjectState", StorageClass="GLACIER"), "Rejected", "storage class GLACIER"),
            (error(403, "RequestTimeTooSkewed"), "Rejected", "clock"),
            (error(400, "KMS.DisabledException"), "AccessDenied", "KMS key"),
            (error(400, "ExpiredToken"), "AccessDenied", "session token has expired"),
            (error(400, "InvalidRequest", Message="Use SSE-C"), "Rejected", "Use SSE-C"),
            (error(404, "NoSuchBucket"), "NotFound", "create the bucket"),
            (Response(405), "Rejected", "--s3-endpoint"),
        ]:
            for operation in ("LIST", "GET objects"):
                with self.subTest(advice=advice, operation=operation):
                    self.always(operation, response)
                    self.assertIn(advice, self.backup("verify", fails=reason))
        self.assertEqual(self.s3.keys("damaged"), [])

    def test_a_failure_of_the_storage_makes_no_partial_backup(self):
        create(self.client, "LARGE", 1, 100_000)
        self.s3.intercept = lambda _, request: Response(413) if len(request.body) > 50_000 else None
        self.assertIn("size", self.backup("create", self.url, fails="Rejected"))
        self.assertEqual(self.backup.ids(), ["old"])

    def test_if_exists_accepts_only_an_empty_location(self):
        restore = ("restore", self.url, "--if-exists", "--s3-retry-for=0s")
        empty = Storage(f"s3://{BUCKET}/empty", self.s3.port)
        result = empty(*restore)
        self.assertEqual((result["no_backup"], result["restored"], result["nothing_restored"]), (True, [], True))
        empty("restore", self.url, fails="NotFound")
        Storage("s3://mistyped", self.s3.port)(*restore, fails="NotFound")
        self.backup(*restore, "--id=other", fails="NotFound")
        self.backup(*restore, "--stream=OTHER", fails="NotFound")
        for response, reason in [
            (error(403, "AccessDenied"), "AccessDenied"),
            (error(503, "SlowDown"), "StorageUnavailable"),
            (Response(404), "NotFound"),
            (Response(200, b"<html><body>Log in</body></html>"), "Rejected"),
        ]:
            self.always("", response)
            self.assertFalse(empty.run(*restore, fails=reason)[0]["no_backup"])
