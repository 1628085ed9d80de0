"""Keys of nats-server beyond the usual ones: honored, ignored with a warning, or rejected by name."""

import signal
import socket
import ssl

from launch import HEADWATER, NATS, Case, page
from lib.certificates import Authority
from lib.client import Client
from lib.waiting import eventually

CLUSTER = "server_name: n, cluster { name: c, listen: 127.0.0.1:6222, routes: [nats://127.0.0.1:6223], %s }"
ACCOUNT = "accounts { A { users: [{user: a, password: b}], %s } }"
TLS = "tls { cert_file: ca.crt, key_file: ca.key, %s }"
IGNORED = {
    "%s": """trace_headers: true; max_traced_msg_len: 9; logtime_utc: false; syslog: true; prof_port: 0
        prof_block_rate: 1
        remote_syslog: "udp://127.0.0.1:514"; disable_sublist_cache: true; connect_error_reports: 1; ocsp_cache: false
        reconnect_error_reports: 1; no_header_support: true; no_sys_acc: true; write_timeout: retry
        no_fast_producer_stall: true; max_closed_clients: 5; feature_flags: {}; max_conn: 0
        log_size_limit: 1MB""",
    "jetstream { %s }": """strict: false; cipher: aes; extension_hint: no_extend; max_outstanding_catchup: 8MB
        max_buffered_size: 1MB; max_buffered_msgs: 9; request_queue_limit: 9; info_queue_limit: 9; meta_compact: 9
        meta_compact_size: 1MB; meta_compact_sync: true; max_concurrent_io: 9; unique_tag: az""",
    CLUSTER: """connect_retries: 9; connect_backoff: true; pool_size: 3; compression: s2_auto; ping_interval: "1s"
        ping_max: 3; write_deadline: "1s"; write_timeout: close""",
    ACCOUNT: "trace_dest: traces; nkey: ADMB22B4NQU27GI3KP6XUEFM5RSMOJY4O75NCP2P5JPQC2NGQNG6NJX2",
    TLS: "cipher_suites: [TLS_AES_128_GCM_SHA256]; curve_preferences: [X25519]; insecure: true",
}
REJECTED = {
    "%s": "proxy_protocol: true; max_sub_tokens: 3; mappings: {a: b}; mqtt: {}; default_js_domain: {A: d}",
    "jetstream { %s }": "key: secret",
    "jetstream { limits { %s } }": 'max_ack_pending: 9; max_ha_assets: 9; duplicate_window: "1s"',
    CLUSTER: "permissions: {import: a}",
    ACCOUNT: "exports: [{stream: a}]",
    ACCOUNT % "limits { %s }": "max_payload: 0; max_subs: 9",
    ACCOUNT % "jetstream { %s }": "max_bytes_required: true; max_ack_pending: 9",
    TLS: "connection_rate_limit: 9",
}
SILENT = {
    "%s": """proxy_protocol: false; allow_non_tls: true; http_base_path: "/"; ocsp: false; max_payload: 64MB
        max_subs: -1; ocsp: {mode: never}
        lame_duck_duration: "30s"; max_pending: 4GB; server_metadata: {a: b}; write_deadline: "0s\"""",
    "jetstream { %s }": "strict: true; max_file_store: 0; domain: hub; limits: {max_ack_pending: -1}",
    ACCOUNT: "exports: []; limits: {max_subs: -1}",
}


def settings(table):
    for block, keys in table.items():
        for setting in keys.replace("\n", ";").split(";"):
            yield setting.split(":")[0].strip(), block % setting.strip()


class Keys(Case):
    def check(self, text):
        """The exit code and the lines about the file, which nats-server must accept."""
        self.write("n.conf", text)
        code, output = self.finish("-t -js -sd d -c n.conf", NATS)
        self.assertTrue(code == 0 or " 0 error(s)" in output, output)
        code, output = self.finish("-t -js -sd d -c n.conf")
        return code, [line for line in output.splitlines() if "n.conf:" in line]

    def test_each_key_is_silent_warned_of_once_or_rejected_by_name(self):
        Authority(self.directory)
        for table, expected, count in [(SILENT, 0, 0), (IGNORED, 0, 1), (REJECTED, 1, 1)]:
            for key, text in settings(table):
                with self.subTest(text):
                    code, lines = self.check(text)
                    self.assertEqual((code, len(lines)), (expected, count), lines)
                    self.assertTrue(
                        all(f"n.conf:1: {key}: " in line and "misspelled" not in line for line in lines), lines
                    )

    def test_a_key_in_the_wrong_block_is_an_error(self):
        self.write("n.conf", "pool_size: 3")
        self.assertEqual(self.finish("-t -c n.conf")[0], 1)

    def test_only_a_comment_may_have_another_encoding(self):
        for text, code in [("# é\nport: 1 // é", 0), ("\nauthorization { token: é }", 1), ("\n'é': 1", 1)]:
            self.write("n.conf", text, "latin-1")
            found, output = self.finish("-t -c n.conf")
            self.assertEqual((found, "n.conf:2: this line is not UTF-8" in output), (code, bool(code)), output)

    def test_a_domain_is_a_second_name_of_the_api_with_the_same_permissions(self):
        user = '{user: a, password: pw-a, permissions: {publish: {deny: "$JS.API.STREAM.DELETE.>"}}}'
        self.write("n.conf", f"jetstream {{ domain: hub }}, authorization {{ users: [{user}] }}")
        for binary in (NATS, HEADWATER):
            server = self.start("-c n.conf", binary)
            server.until()
            with self.subTest(binary), Client(4222, "a") as client:
                config = {"name": "KV_b", "subjects": ["$KV.b.>"]}
                self.assertNotIn("error", client.request("$JS.hub.API.STREAM.CREATE.KV_b", config))
                self.assertEqual(
                    client.request("$JS.hub.API.$KV.b.key", "x"), {"stream": "KV_b", "domain": "hub", "seq": 1}
                )
                self.assertEqual((client.info["domain"], client.api("INFO")["domain"]), ("hub", "hub"))
                self.assertIn("503", client.request("$JS.other.API.INFO"))
                self.assertIn("Permissions Violation", client.request("$JS.hub.API.STREAM.DELETE.KV_b"))
            server.kill()

    def test_min_version_holds_on_every_port_with_tls(self):
        ca = Authority(self.directory)
        ca.sign("node", "IP:127.0.0.1")

        def connects(port, version):
            context = ca.trusted_by()
            context.maximum_version = version
            with socket.create_connection(("127.0.0.1", port), 30) as plain:
                try:
                    context.wrap_socket(plain, server_hostname="127.0.0.1").close()
                except OSError:
                    return False
            return True

        for least in ("1.2", "1.3"):
            tls = f'cert_file: node.crt, key_file: node.key, min_version: "{least}"'
            self.write("n.conf", f"tls {{ {tls}, first: true }}, https: 8222, ws {{ port: 8080, tls {{ {tls} }} }}")
            server = self.start("-js -c n.conf")
            server.until()
            for port in (4222, 8222, 8080):
                seen = [connects(port, version) for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3)]
                self.assertEqual(seen, [least == "1.2", True], port)
            server.kill()

    def test_the_unique_tag_is_the_zone(self):
        self.write("n.conf", 'server_tags: ["cloud:a", "AZ:West"], jetstream { unique_tag: "az:" }')
        self.start("-m 8222 -c n.conf").until()
        self.assertIn("'zone': 'az:west'", str(page("/v1/topology")))

    def test_the_log_is_rotated_at_its_limit_and_old_files_are_deleted(self):
        self.write("n.conf", "log_file: own, log_size_limit: 1, log_max_num: 2")
        others = ["own.1", "own.2001.01.01.00.00.00.000000000.gz"]
        for name in [*others, "own.2001.01.01.00.00.00.000000000", "own.2002.01.01.00.00.00.000000000"]:
            self.write(name, "")
        server = self.start("-js -m 8222 -c n.conf")
        eventually(lambda: page("/readyz"))

        def rotated():
            server.process.send_signal(signal.SIGHUP)
            own = [file for file in self.directory.glob("own.*") if file.name not in others]
            return len(own) == 1 and "Reloaded" in own[0].read_text()

        eventually(rotated)
        self.assertTrue(all((self.directory / name).exists() for name in others))

    def test_a_failed_look_up_is_worth_a_restart_and_a_mistake_is_not(self):
        for flags, code in [
            ("--listen none.invalid:1", 1),
            ("--listen 1.2.3:x", 2),
            ("--listen a.invalid:1 --threads 0", 2),
        ]:
            self.assertEqual(self.finish(f"node {flags}")[0], code, flags)
