"""Web identities and pod identities, against a token service and an S3 on loopback."""

import time
import unittest

from fixtures import Storage, cluster, create
from lib.fake_s3 import FakeS3
from lib.files import scratch
from lib.loopback import Response, serve
from lib.s3 import BUCKET
from lib.token_service import TokenService

SOURCES = ("web-identity", "pod-identity")


class Identities(unittest.TestCase):
    """The environment always has static keys too, which this S3 rejects, and the variables of both sources."""

    def setUp(self):
        self.tokens = self.enterContext(TokenService(self.enterContext(scratch())))
        self.s3 = self.enterContext(FakeS3(self.tokens))

    def run_as(self, source, *args, fails="", **environment):
        storage = Storage(f"s3://{BUCKET}", self.s3.port, **self.tokens.environment() | environment)
        self.s3.requests.clear()
        result, log = storage.run(*args, *self.tokens.flags(source), fails=fails)
        self.assertEqual([secret for secret in self.tokens.secrets() if secret in f"{result}{log}"], [])
        return result["error"]["message"] if fails else log

    def test_requests_are_signed_with_the_issued_keys(self):
        with cluster(1) as site, site.client(0) as client:
            create(client, "S", 5)
            for source in SOURCES:
                self.tokens.issued.clear()
                log = self.run_as(source, "create", site.admin(), "--verify", "--keep-last=1")
                self.assertIn("AWS_ACCESS_KEY_ID is not used", log)
                [keys] = self.tokens.issued
                self.assertEqual((keys.source, {key for _, key in self.s3.requests}), (source, {keys.key_id}))
        self.run_as("web-identity", "list", AWS_ROLE_SESSION_NAME="nightly")
        self.assertEqual(self.tokens.issued[-1].request.query["RoleSessionName"], "nightly")

    def test_static_keys_are_the_default_even_beside_an_identity(self):
        Storage(f"s3://{BUCKET}", self.s3.port, **self.tokens.environment())("list", fails="AccessDenied")
        self.assertEqual(self.tokens.issued, [])

    def test_expiring_keys_are_renewed_with_the_rotated_token(self):
        def rotate(*_):
            self.tokens.rotate()
            # The client reuses keys that it got within the last 100 ms.
            time.sleep(0.15)

        self.tokens.lifetime_seconds, self.s3.intercept = 200, rotate
        for source in SOURCES:
            self.tokens.issued.clear()
            self.run_as(source, "list")
            self.assertEqual([keys.identity_token for keys in self.tokens.issued], self.tokens.tokens[-4:-1])
            self.assertEqual([key for _, key in self.s3.requests], [keys.key_id for keys in self.tokens.issued])

    def test_an_outage_of_the_token_service_is_retried(self):
        for source in SOURCES:
            self.tokens.failures = [Response(503), Response(fault="hang"), Response(200, b"{" * 10, fault="cut")]
            self.run_as(source, "list", "--request-timeout=1s")
            self.assertEqual(self.tokens.failures, [])
            self.tokens.failures = [Response(500, self.tokens.tokens[0].encode())]
            message = self.run_as(source, "list", "--s3-retry-for=0s", fails="StorageUnavailable")
            self.assertIn("cannot get credentials", message)

    def test_a_rejected_token_is_permanent_and_not_shown(self):
        self.assertIn("trust policy", self.run_as("web-identity", "list", fails="AccessDenied", AWS_ROLE_ARN="other"))
        self.tokens.token_file.write_text("forged-token")
        for source, advice in zip(SOURCES, ("InvalidIdentityToken", "pod identity association"), strict=True):
            message = self.run_as(source, "list", fails="AccessDenied")
            self.assertEqual((advice in message, "forged-token" in message, self.s3.requests), (True, False, []))

    def test_an_unusable_token_file_is_named_before_any_request(self):
        self.tokens.token_file.write_text("token\n")
        self.assertIn("line break", self.run_as("pod-identity", "list", fails="AccessDenied"))
        self.tokens.token_file.unlink()
        self.tokens.failures = [Response(500)]
        for source, variable in zip(SOURCES, ("WEB_IDENTITY", "CONTAINER_AUTHORIZATION"), strict=True):
            self.assertIn(f"AWS_{variable}_TOKEN_FILE", self.run_as(source, "list", fails="AccessDenied"))
        self.assertEqual(len(self.tokens.failures), 1)

    def test_a_token_in_the_clear_bypasses_the_proxy(self):
        proxied = []
        with serve(lambda request: proxied.append(request.path) or Response(503)) as port:
            proxy = f"http://127.0.0.1:{port}"
            self.run_as("pod-identity", "list", "--s3-retry-for=0s", fails="StorageUnavailable", HTTP_PROXY=proxy)
        self.assertEqual(len(self.tokens.issued), 1)
        self.assertEqual({path.split("/")[2] for path in proxied}, {f"127.0.0.1:{self.s3.port}"})

    def test_sts_needs_a_trusted_certificate(self):
        storage = Storage(f"s3://{BUCKET}", self.s3.port, **self.tokens.environment())
        web, endpoint = "--s3-credentials=web-identity", f"--s3-sts-endpoint={self.tokens.sts_url}"
        self.assertIn("--s3-ca-file", storage("list", web, endpoint, fails="Rejected"))
        self.assertIn("https://", storage("list", web, endpoint.replace("https", "http"), fails="Rejected"))
        self.assertIn("web-identity", storage("list", endpoint, fails="Rejected"))
        self.assertEqual(self.tokens.issued, [])
