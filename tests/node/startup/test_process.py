"""One node that is started as nats-server would be."""

import json
import signal

from launch import HEADWATER, NATS, Case, change, page
from lib.certificates import Authority
from lib.client import Client
from lib.connection import Closed
from lib.waiting import eventually


def rights(name="", **how):
    """Whether the user has JetStream and may publish to `closed`, or None if it cannot log in."""
    try:
        with Client(4222, name, **how) as client:
            info = client.request("$JS.API.INFO")
            client.publish("closed")
            return isinstance(info, dict) and "error" not in info, not client.take_errors()
    except Closed, OSError:
        return None


class Process(Case):
    def test_a_harness_finds_the_port_and_leaves_nothing(self):
        server = self.start("-DV -js -p -1 -P pid --ports_file_dir . --user a --pass pw-a")
        log = server.until()
        ports = json.loads((self.directory / f"headwater_{(self.directory / 'pid').read_text()}.ports").read_text())
        port = int(ports.pop("nats")[0].rsplit(":", 1)[1])
        self.assertIn(f"Listening for client connections on 0.0.0.0:{port}\n", log)
        with Client(port, "a") as client:
            client.api("STREAM.CREATE.S", {"name": "S"})
            self.assertEqual((client.info["port"], ports), (port, {}))
        self.assertRaises(Closed, Client, port)
        server.process.send_signal(signal.SIGUSR2)
        self.assertEqual(server.process.wait(60), 0)
        self.assertNotIn("pw-a", server.log.read_text())
        self.assertEqual(list(self.directory.iterdir()), [server.log])

    def test_jetstream_settings_act_and_changes_need_a_token(self):
        self.write("n.conf", 'jetstream { store_dir: d, sync_interval: "2s", max_mem: 1KB }')
        server = self.start("-c n.conf -m 8222 -n first")
        server.until()
        self.assertEqual(change("any"), 403)
        with Client(4222) as client:
            for _ in range(2):
                client.api("STREAM.CREATE.S", {"name": "S"})
            self.assertIn('"sync_interval_ms": 2000', json.dumps(page("/v1/recovery")))
            own = client.api("STREAM.CREATE.A", {"name": "A", "metadata": {"headwater.sync_mode": "always"}})
            self.assertEqual(own["config"]["metadata"]["headwater.sync_mode"], "always")
            for _ in range(2):
                own = client.api("STREAM.CREATE.B", {"name": "B", "metadata": {"headwater.sync_interval": "50ms"}})
                metadata = own["config"]["metadata"]
                self.assertEqual(
                    [metadata[f"headwater.sync_{it}"] for it in ("mode", "interval")], ["interval", "50ms"]
                )
            client.api("STREAM.CREATE.M", {"name": "M", "storage": "memory"})
            eventually(lambda: "error" in client.request("M", "x" * 1024))
            self.assertEqual(client.request("S", "x")["seq"], 1)
            client.api("STREAM.PURGE.M")
            eventually(lambda: "error" not in client.request("M", "x"))
        server.kill()
        self.write("token", "any")
        self.start("--js -sd d -m 8222 -l own.log -T=false", HEADWATER_ADMIN_TOKEN_FILE="token")
        eventually(lambda: "\n INFO Server is ready" in (self.directory / "own.log").read_text())
        self.assertEqual((change("any"), page("/varz")["server_name"]), (200, "first"))

    def test_the_log_file_stays_open_and_can_be_rotated(self):
        self.assertIn("-l: logs/log: No such file", self.finish("-js -l logs/log")[1])
        self.write("logs/log", "")
        server, log = self.start("-js -l logs/log"), self.directory / "logs/log"
        eventually(lambda: "Server is ready" in log.read_text())
        # Without its directory, only a descriptor that is already open leads to the file.
        rotated = log.parent.rename(self.directory / "rotated") / "log"

        def logs_to(path):
            server.process.send_signal(signal.SIGHUP)
            return "Reloaded" in path.read_text()

        eventually(lambda: logs_to(rotated))
        log.parent.mkdir()
        eventually(lambda: logs_to(log))

    def test_both_servers_grant_the_same_rights(self):
        a, b, s = (f"{{user: {name}, password: pw-{name}}}" for name in "abs")
        for text in [
            f"accounts {{ $SYS {{ users: [{s}] }} }}",
            f"authorization {{ users: [{b}] }}\nsystem_account: S\n"
            f"accounts {{ A {{ jetstream: on, users: [{a}] }}, S {{ users: [{s}] }} }}",
            "no_auth_user: a\nauthorization { default_permissions { publish { deny: closed } }\n"
            f"users: [{a}, {{user: b, pass: pw-b, permissions: {{pub: []}}}}, {{user: s}}] }}",
        ]:
            self.write("n.conf", text)
            seen = []
            for binary in (NATS, HEADWATER):
                server = self.start("-js -c n.conf", binary)
                server.until()
                seen.append([rights(name) for name in ("", "a", "b", "s")])
                server.kill()
            with self.subTest(text):
                self.assertTrue(any(seen[0]))
                self.assertEqual(*seen)

    def test_sighup_reloads_the_logins_that_it_can_read(self):
        self.write("n.conf", "authorization { include user.conf }")
        self.write("user.conf", "user: a, password: pw-a")
        server = self.start("-c n.conf")
        server.until()
        for text, line, admitted in [
            ("user: b, password: pw-b, timeout: 9", "changing it needs a restart", "b"),
            ("", "on or off needs a restart", "b"),
            ("user: 'b", "user.conf:1: this quote", "b"),
            ("user: a, password: pw-a", "Reloaded server configuration", "a"),
        ]:
            self.write("user.conf", text)
            server.process.send_signal(signal.SIGHUP)
            server.until(line)
            self.assertEqual([name for name in ("", "a", "b") if rights(name)], [admitted])

    def test_certificates_map_to_users(self):
        ca = Authority(self.directory)
        node, app = ca.sign("node", "IP:127.0.0.1,DNS:localhost"), ca.sign("app", "DNS:app")
        self.write("n.conf", "tls { verify_and_map: true, timeout: 20 }\nauthorization { users: [{user: app}] }")
        self.start("-c n.conf --tls --tlscert node.crt --tlskey node.key --tlscacert ca.crt").until()
        self.assertEqual([rights(tls=ca.trusted_by(own)) for own in (app, node, None)], [(True, True), None, None])

    def test_streams_of_nats_server_are_not_hidden(self):
        self.start("-js -sd d", NATS).until()
        with Client(4222) as client:
            client.api("STREAM.CREATE.S", {"name": "S"})
        self.assertIn("headwater migrate", self.finish("-js -sd d")[1])
