"""Nobody logs in with a stray line or a removed credential."""

import resource
import signal
import subprocess

from launch import HEADWATER, NATS, Case, change, page
from lib.certificates import Authority
from lib.client import Client
from lib.connection import Closed
from lib.files import replace
from lib.logins import user
from lib.waiting import eventually


def admits(name="", **how):
    try:
        Client(4222, name, **how).close()
    except Closed, OSError:
        return False
    return True


def users(*names):
    return "authorization { users: [" + ", ".join(f"{{user: {it}, password: pw-{it}}}" for it in names) + "] }\n"


class Logins(Case):
    def reload(self, server, text):
        """The line that the reload logs."""

        def outcomes():
            return [line for line in server.log.read_text().splitlines() if "server configuration" in line]

        before = len(outcomes())
        self.write("n.conf", text)
        server.process.send_signal(signal.SIGHUP)
        return eventually(lambda: outcomes()[before:])[0]

    def assert_is_closed(self, client):
        with self.assertRaisesRegex(Closed, "Authorization Violation"):
            client.next("no subscription")

    def test_stray_lines_are_no_tokens_and_slips_are_logged(self):
        stray = ["```", "Admin tokens", "kind: Secret", "EOF"]
        self.write("token", "\n".join([*stray, "abc"]))
        slips = user("a", 'account = "shop"', 'permissions.publish.deny = ["a.>,b.>"]')
        self.write("auth", "[accounts.SHOP]\n" + slips)
        server = self.start("node --admin-token-file token --auth-file auth")
        eventually(lambda: page("/readyz"))
        self.assertEqual([change(token) for token in (*stray, "abc")], [403, 403, 403, 403, 200])
        code, output = self.finish("nodes --url http://127.0.0.1:8222 --admin-token-file token")
        self.assertTrue(code == 0 and "line 2 is ignored" in output, output)
        with Client(4222, "a") as client:
            client.api("STREAM.CREATE.S", {"name": "S", "subjects": ["c.*,d.*"]})
            config = {"durable_name": "C", "filter_subject": "c.*,d.e*"}
            client.api("CONSUMER.DURABLE.CREATE.S.C", {"stream_name": "S", "config": config})
        for warning in [
            "--admin-token-file: line 4 is ignored",
            '--auth-file: line 1: account "SHOP" has no users',
            'line 5: "shop" and "SHOP" differ only in case',
            'line 6: permissions.publish: "a.>,b.>" is one subject',
            'the subject "c.*,d.*" is one subject',
            'the filter "c.*,d.e*" is one subject',
        ]:
            server.until(warning)
        server.process.send_signal(signal.SIGHUP)
        server.until("SIGHUP is ignored")

    def test_slips_in_a_configuration_and_a_manifest_get_a_warning(self):
        self.write("n.conf", 'accounts { A {}\na { users: [{user: u, pass: p,\npermissions: {pub: {deny: "a*"}}}] } }')
        code, output = self.finish("-t -c n.conf")
        for warning in (":1: A: this account has no users", ':2: a: "a" and "A" differ', ':3: deny: "a*" has'):
            self.assertTrue(code == 0 and warning in output, output)
        head = "apiVersion: headwater.dev/v1alpha1\nkind: Stream\nmetadata: {name: s}\n"
        self.write("s.yaml", head + "spec:\n  subjects:\n  - a.*,b.*\n")
        code, output = self.finish("dev --dry-run -f s.yaml")
        self.assertTrue(code == 0 and 'spec.subjects[0]: "a.*,b.*" is one subject' in output, output)

    def test_a_file_without_end_is_rejected(self):
        def limit_memory():
            resource.setrlimit(resource.RLIMIT_DATA, (2 << 30, 2 << 30))

        url = "--url http://127.0.0.1:8222"
        for command in [
            *(f"node --{name}-file /dev/zero" for name in ("auth", "remotes", "admin-token", "cluster-secret")),
            "node --tls-cert-file /dev/zero --tls-key-file /dev/zero",
            "migrate --from 127.0.0.1:4222 --to 127.0.0.1:4222 --retry-for 1ms --from-nkey /dev/zero",
            "check --auth-file /dev/zero",
            f"nodes {url} --admin-token-file /dev/zero",
            f"nodes {url}",
        ]:
            variables = {} if "/dev/zero" in command else {"SSL_CERT_FILE": "/dev/zero"}
            done = subprocess.run(
                [HEADWATER, *command.split()],
                cwd=self.directory,
                env=variables,
                preexec_fn=limit_memory,
                capture_output=True,
                text=True,
                timeout=60,
            )
            self.assertRegex(done.stderr, "/dev/zero.*larger than 16 MiB", command)

    def test_sighup_removes_a_user_whatever_else_changes(self):
        self.write("n.conf", "jetstream { max_file_store: 1KB }\n" + users(*"abcde"))
        server = self.start("-c n.conf -m 8222")
        server.until()
        a, b, c, d, e = (self.enterContext(Client(4222, name)) for name in "abcde")
        a.api("STREAM.CREATE.S", {"name": "S"})
        eventually(lambda: "error" in a.request("S", "x" * 1024))

        limits = "jetstream { max_file_store: 1MB, max_memory_store: 2MB }\n"
        self.assertIn("Reloaded", self.reload(server, limits + users(*"abcd")))
        self.assert_is_closed(e)
        eventually(lambda: "error" not in a.request("S", "x"))
        reported = page("/varz")["jetstream"]["config"]
        self.assertEqual((reported["max_storage"], reported["max_memory"]), (1 << 20, 2 << 20))

        self.assertIn("needs a restart", self.reload(server, "max_payload: 2MB\n" + users(*"abcf")))
        self.assert_is_closed(d)
        self.assertTrue(admits("f"))

        self.assertIn("leaf nodes", self.reload(server, "leafnodes {}\n" + users(*"abg")))
        self.assert_is_closed(c)
        self.assertEqual([name for name in "abcdefg" if admits(name)], ["a", "b"])

        # The anonymous user is meant for an address that the node does not listen on yet.
        self.assertIn("needs a restart", self.reload(server, "host: 127.0.0.1\nno_auth_user: a\n" + users("a")))
        self.assert_is_closed(b)
        self.assertEqual((admits(), a.take_errors()), (False, []))

    def test_rejected_files_still_revoke(self):
        old, new = Authority(self.directory, "old"), Authority(self.directory, "new")
        old.sign("node", "IP:127.0.0.1")
        retired, current = (old.trusted_by(ca.sign(name, "DNS:app")) for name, ca in (("one", old), ("two", new)))
        self.write("bundle", old.certificate.read_text() + new.certificate.read_text())
        self.write("auth", user("a") + user("b"))
        self.write("token", "abc")
        tls = "--tls-cert-file node.crt --tls-key-file node.key --tls-ca-file bundle"
        self.start(f"node {tls} --auth-file auth --admin-token-file token")
        eventually(lambda: page("/readyz"))
        self.assertEqual((admits("a", tls=retired), change("abc")), (True, 200))
        b = self.enterContext(Client(4222, "b", tls=current))

        (self.directory / "node.key").unlink()
        replace(self.directory / "bundle", new.certificate.read_text())
        replace(self.directory / "auth", user("a") + user("c", "permisions = {}"))
        replace(self.directory / "token", "# abc")
        self.assert_is_closed(b)
        eventually(lambda: all(files["reload_error"] for files in page("/v1/config")["files"]))
        eventually(lambda: not admits("a", tls=retired))
        self.assertEqual([name for name in "abc" if admits(name, tls=current)], ["a"])
        self.assertEqual(change("abc"), 403)

    def test_both_servers_map_the_same_subjects(self):
        ca = Authority(self.directory)
        ca.sign("node", "IP:127.0.0.1")
        subjects = [f"/O=Shop/CN=b/{more}" for more in ("emailAddress=b@example.com", "DC=com", "UID=7", "OU=other")]
        subjects.append("/street=Main/postalCode=1/CN=c")
        clients = [ca.trusted_by(ca.sign("app", "DNS:app", subject)) for subject in subjects]
        self.write(
            "n.conf",
            "tls { verify_and_map: true, timeout: 20, cert_file: node.crt, key_file: node.key, ca_file: ca.crt }\n"
            'authorization { users: [{user: "CN=b,O=Shop"}, {user: "CN=c,POSTALCODE=1,STREET=Main"}] }',
        )
        for binary in (NATS, HEADWATER):
            server = self.start("-js -c n.conf", binary)
            server.until()
            self.assertEqual([admits(tls=client) for client in clients], [True, True, True, False, True], binary)
            server.kill()
