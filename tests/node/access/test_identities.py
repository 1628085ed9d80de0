"""Logins with nkeys and client certificates, and the TLS handshake before INFO."""

import re
import socket
import ssl
import time
import unittest
import urllib.error
import urllib.request

from lib.certificates import Authority, tls_flags
from lib.connection import Closed
from lib.files import scratch
from lib.logins import Nodes, user
from lib.processes import run
from lib.programs import find_headwater
from lib.waiting import eventually


def whoami(client):
    with client:
        info = client.request("$SYS.REQ.USER.INFO")["data"]
    return info["user"], info["account"]


class Identities(unittest.TestCase):
    def setUp(self):
        self.directory = self.enterContext(scratch())
        self.authority = Authority(self.directory)
        self.certificate = self.authority.sign("node", "IP:127.0.0.1")

    def start(self, auth, *flags):
        nodes = self.enterContext(Nodes(self.directory, 1, auth, *flags))
        nodes.until_healthy()
        return nodes

    def test_an_nkey_logs_in_only_with_its_seed(self):
        nodes, keys = Nodes(self.directory, 1, ""), {}
        for name in ("own", "other"):
            run(nodes.cli("", "auth", "nkey", "gen", "user", "--output", str(self.directory / name)))
            keys[name] = run(nodes.cli("", "auth", "nkey", "show", str(self.directory / name))).strip()
        nodes = self.start(f'[[users]]\nnkey = "{keys["own"]}"\naccount = "SHOP"\n')
        info = run(nodes.cli("", "--nkey", str(self.directory / "own"), "account", "info"))
        self.assertRegex(info, rf"User: {keys['own']}[\s\S]*Account: SHOP")
        self.assertIn(
            "Authorization Violation", run(nodes.cli("", "--nkey", str(self.directory / "other"), "pub", "a", "b"), 1)
        )
        for login in ({"nkey": keys["own"]}, {"nkey": keys["own"], "sig": "A" * 86}, {"user": keys["own"]}):
            self.assertRaises(Closed, nodes.client, 0, **login)

    def test_a_certificate_is_mapped_to_the_user_that_has_one_of_its_names(self):
        names = {"ann@example.com": "MAIL", "app.example.com": "DNS", "spiffe://shop/app": "URI", "CN=db,O=Shop": "DN"}
        auth = "".join(f'[[users]]\nuser = "{name}"\naccount = "{account}"\n' for name, account in names.items())
        flags = tls_flags("tls", self.certificate, self.authority.certificate)
        nodes = self.start("map_certificates = true\n" + auth + user("bob"), *flags)

        def connect(alternatives, subject="", name="", **login):
            own = self.authority.sign("client", alternatives, subject)
            return nodes.client(0, name, tls=self.authority.trusted_by(own), **login)

        self.assertEqual(whoami(connect("DNS:app.example.com,email:ann@example.com")), ("ann@example.com", "MAIL"))
        self.assertEqual(whoami(connect("DNS:other,DNS:app.example.com")), ("app.example.com", "DNS"))
        self.assertEqual(whoami(connect("URI:spiffe://shop/app")), ("spiffe://shop/app", "URI"))
        self.assertEqual(whoami(connect("DNS:other", "/O=Shop/CN=db")), ("CN=db,O=Shop", "DN"))
        self.assertEqual(whoami(connect("DNS:other", name="bob")), ("bob", "$G"))
        self.assertRaises(Closed, connect, "DNS:bob")
        self.assertRaises(Closed, connect, "DNS:other", "/CN=db")
        self.assertRaises(Closed, connect, "DNS:other", "/O=Shop/CN=db/UID=7")
        self.assertRaises(Closed, connect, "DNS:other", user="app.example.com")

    def test_with_the_handshake_first_nothing_is_sent_in_the_clear(self):
        nodes = self.start(user("ann"), *tls_flags("tls", self.certificate, None), "--tls-handshake-first")
        self.assertEqual(whoami(nodes.client(0, "ann", tls=self.authority.trusted_by(), tls_first=True)), ("ann", "$G"))
        run(nodes.cli("ann", "--tlsca", str(self.authority.certificate), "--tlsfirst", "rtt"))
        with socket.create_connection(("127.0.0.1", nodes.client_ports[0]), timeout=15) as silent:
            self.assertEqual(silent.recv(100), b"")
        expiry = re.search(r'certificate_expiry_time_seconds\{file="tls-cert-file"\} (\d+)', nodes.get(0, "/metrics"))
        self.assertAlmostEqual(int(expiry[1]), time.time() + 2 * 86400, delta=600)

    def test_with_a_delay_both_kinds_of_client_connect(self):
        nodes = self.start(user("ann"), *tls_flags("tls", self.certificate, None), "--tls-handshake-first=500ms")
        for first in (True, False):
            eventually(lambda: whoami(nodes.client(0, "ann", tls=self.authority.trusted_by(), tls_first=first)))  # noqa: B023

    def test_check_trusts_a_certificate_that_is_its_own_ca_for_its_names_only(self):
        own, other = (
            Authority(self.directory, name, "-addext", "subjectAltName=IP:127.0.0.1").certificate
            for name in ("own", "other")
        )
        nodes = self.start(user("ann"), *tls_flags("tls", own, None))

        def check(trusted, host, code):
            (self.directory / "ca.crt").write_text(trusted.read_text(), encoding="utf-8-sig")
            files = [f"--tls-dir={self.directory}", f"--auth-file={nodes.auth}"]
            return run([find_headwater(), "check", f"--server={host}:{nodes.client_ports[0]}", *files], code)

        self.assertIn("100 messages", check(own, "127.0.0.1", 0))
        self.assertIn("invalid peer certificate", check(other, "127.0.0.1", 1))
        self.assertIn("cannot connect", check(own, "localhost", 1))

    def test_the_admin_api_serves_https_and_asks_for_the_token(self):
        token = self.directory / "token"
        token.write_text("s3cret\n")
        flags = [
            *tls_flags("http-tls", self.certificate, None),
            f"--admin-token-file={token}",
            "--admin-token-for-reads",
        ]
        nodes = self.enterContext(Nodes(self.directory, 1, user("ann"), *flags))
        address = f"127.0.0.1:{nodes.ports[0][1]}"

        def status(path, scheme="https", **headers):
            request = urllib.request.Request(f"{scheme}://{address}{path}", headers=headers)
            try:
                return urllib.request.urlopen(request, context=self.authority.trusted_by(), timeout=15).status
            except urllib.error.HTTPError as error:
                return error.code

        eventually(lambda: status("/readyz") == 200)
        self.assertEqual([status("/livez"), status("/livez", "http")], [200, 400])
        for path in ("/metrics", "/healthz", "/connz", "/v1/recovery"):
            answers = [status(path), *(status(path, Authorization=f"Bearer {given}") for given in ("wrong", "s3cret"))]
            self.assertEqual(answers, [401, 403, 200], path)
        command = ["env", f"SSL_CERT_FILE={self.authority.certificate}", find_headwater()]
        for name in ("recovery", "nodes"):
            self.assertIn("n1", run([*command, name, f"--url=https://{address}", f"--admin-token-file={token}"]))
        self.assertIn("Bearer", run([*command, "nodes", f"--url=https://{address}"], 1))
        self.assertIn("n1", run(nodes.cli("ann", "account", "report", "connections")))

    def test_files_that_cannot_work_stop_the_node_and_say_why(self):
        sign, ca, peer = self.authority.sign, self.authority.certificate, "DNS:peer.headwater.internal"
        (self.directory / "auth").write_text('map_certificates = true\n[[users]]\nuser = "a"\n')
        (self.directory / "config").write_text('name = "n1"\npeers = hunter2\n')
        version1 = sign("v1", "DNS:a")
        der = ssl.PEM_cert_to_DER_cert(version1.read_text())
        # Newer versions of OpenSSL issue only version 3, so this changes the version field.
        version1.write_text(ssl.DER_cert_to_PEM_cert(der.replace(b"\xa0\x03\x02\x01\x02", b"\xa0\x03\x02\x01\x00", 1)))
        for flags, why in [
            (tls_flags("tls", version1, None), "is an X.509 version 1 certificate"),
            (tls_flags("tls", sign("p521", "DNS:a", curve="P-521"), None), "holds an unsupported key"),
            (tls_flags("cluster-tls", sign("unnamed", "DNS:a"), ca), "lacks the DNS name peer.headwater.internal"),
            (tls_flags("cluster-tls", sign("server", peer, "", "extendedKeyUsage=serverAuth"), ca), "client use"),
            (
                tls_flags("cluster-tls", Authority(self.directory, "other").sign("x", peer), ca),
                "must be signed by a CA",
            ),
            (tls_flags("cluster-tls", self.certificate, None), "--cluster-tls-ca-file: missing"),
            (["--auth-file", self.directory / "auth"], "map_certificates in --auth-file needs it"),
            (["--tls-handshake-first=soon"], "use true, false, auto"),
            (["--config", self.directory / "config"], "line 2: "),
        ]:
            with self.subTest(why):
                output = run(
                    [find_headwater(), "node", "--name=n1", "--store-dir", self.directory / "store", *flags], 2
                )
                self.assertIn(why, output)
                self.assertNotIn("hunter2", output)
