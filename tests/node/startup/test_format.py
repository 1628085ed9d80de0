"""The configuration format, beside nats-server."""

from launch import HEADWATER, NATS, Case, page
from lib.certificates import Authority

VALID = [
    "port 4222;host=localhost,debug:OFF",
    "# a\r\n// b\r\nPORT = 4222 # c\r\n",
    '{"port": 4222, "jetstream": {"max_file": "1G"}}',
    "'port': 1\nport: 2",
    "listen: 127.0.0.1:4222#c",
    'listen: "[::1]:4222"',
    "listen: :4222\nhttp: 8222",
    "jetstream: enabled",
    "jetstream\n{\n sync:\n always,\n}",
    "server_tags: [a, 'b' # c\n \"d\",\n]",
    "A = 1\nB = $A\nport: $B",
    "authorization { token: (\n a)\n)\n}",
    "authorization { user: a, password: $2a$11$W2zko751KUvVy59mUTWmpOdWjpEm5qhcCZRd05GjI/sSOT.xtiHyG }",
    "authorization { token: 1:2.3#a }",
    "accounts: [A, B]\nauthorization { token: t }",
    "authorization { PASS: p, ALL = {publish: '>'}, users: [{user: a, password: $PASS, permissions: $ALL}] }",
    "accounts { $SYS { users = [ { user: a, pass: b } ] } }",
    "cluster { port: 6222, authorization { user: r, password: p, timeout: 2 }, routes = [] }",
]
INVALID = [
    "port",
    "port:\n1",
    "port: 1 2",
    'port: "4222"',
    "port: 4222#c",
    ": 1",
    "prot: 1",
    "UNUSED = 1",
    "port: $B\nB = 1",
    "port: $CYCLE",
    "jetstream { N = 1, max_mem: $N }\nport: $N",
    "OUTER = 1\nping_max: $OUTER\ninclude inner.conf",
    "include missing.conf",
    "jetstream {",
    "server_tags: [a,,b]",
    "server_tags: [a",
    'server_name: "a',
    r'server_name: "\q"',
    r'server_name: "\xZZ"',
    "max_payload: 99999999999999999999",
    "jetstream: perhaps",
    "store_dir: a\njetstream { store_dir: b }",
    "authorization { user: a, password: 1234 }",
    "authorization { user: a, password: b, token: c }",
    "authorization { users: [{user: a, password: b}, {user: a, password: c}] }",
    'authorization { users: [{user: a, password: b, permissions: {pub: "a..b"}}] }',
    "accounts { $G {} }",
    "tls { cert_file: missing, key_file: missing }",
]


class Format(Case):
    def test_both_servers_give_the_same_verdict(self):
        self.write("inner.conf", "port: $OUTER")
        for text in VALID + INVALID:
            self.write("n.conf", text)
            for binary in (NATS, HEADWATER):
                with self.subTest(text=text, binary=binary):
                    code, output = self.finish("-t -c n.conf", binary, CYCLE="$CYCLE")
                    self.assertEqual(code, int(text in INVALID), output)
                    if code and binary == HEADWATER:
                        self.assertRegex(output, r"\.conf:\d")

    def test_both_servers_run_with_the_same_values(self):
        self.write("etc/more/a.conf", "Max_Conn: 100; include '/b.conf'")
        self.write("etc/more/b.conf", "max_subs 2k, SIZE = 2MB")
        self.write(
            "etc/n.conf",
            r"""include ./more/a.conf
            server_name: "n\x31x", port: 1, monitor_port: $PORT, max_payload: $SIZE, max_pending: 30m
            max_control_line: 2Ki, ping_interval: "1m30s", ping_max: 7, write_deadline: "1.5s"
            authorization { timeout: 0.5, token: t }
            jetstream { SIZE = 3mib, max_mem: $SIZE, max_file: "20M" }""",
        )
        keys = "server_name host port http_host max_payload max_pending max_control_line ping_interval ping_max"
        keys += " write_deadline auth_timeout auth_required max_connections max_subscriptions"
        seen = []
        for binary in (NATS, HEADWATER):
            server = self.start("-p=4333 --config etc/n.conf", binary, PORT="8222", SIZE="1")
            server.until()
            varz = page("/varz")
            varz |= varz["jetstream"]["config"]
            seen.append({key: varz[key] for key in [*keys.split(), "max_memory", "max_storage"]})
            server.kill()
        self.assertEqual(*seen)

    def test_every_problem_is_named_with_its_line(self):
        self.write("users.conf", "accounts { A {\nexports: [{stream: a}]\nusers: [{nkey: x}] } }")
        self.write("n.conf", "leafnodes {}\nmax_payload: 65MB\nport: $NO\ninclude users.conf\nping_interval: 2m")
        code, output = self.finish("-c n.conf --profile x -js=false --bogus x -m")
        places = ["n.conf:1: leafnodes", "n.conf:2: max_payload", "n.conf:3: port: $NO", "n.conf:5: ping_interval"]
        places += ["users.conf:2: exports", "users.conf:3: users: nkey", "--profile:", "-js:", "--bogus:", "-m:"]
        self.assertEqual((code, len(output.splitlines())), (1, len(places)), output)
        for place in places:
            self.assertIn(f"headwater: {place}", output)

    def test_no_error_has_a_secret(self):
        logins = ["password: $hunter2", "password: a hunter2", "password: a,hunter2 b", 'token: "hunter2', "token: $E"]
        routes = ["nats://u:hunter2@", "u:hunter2@h:1", "nats://u:hunter2"]
        texts = [f"authorization {{ {it} }}" for it in logins] + [f'cluster {{ routes: ["{it}"] }}' for it in routes]
        for text in [*texts, "hunter2\nhunter2\n", 'client_advertise: "nats://u:hunter2@h"']:
            self.write("n.conf", text)
            code, output = self.finish("-t -c n.conf --password=hunter2 --pass a hunter2", E="a hunter2")
            self.assertEqual((code, "n.conf:1" in output, "hunter2" in output), (1, True, False), output)

    def test_what_would_give_more_access_than_in_nats_server_is_rejected(self):
        hashed = "$2a$11$W2zko751KUvVy59mUTWmpOdWjpEm5qhcCZRd05GjI/sSOT.xtiHyG"
        guest = "no_auth_user: a\nauthorization"
        for text, why in [
            (guest + " { users: [{user: a}] }\ntls { verify_and_map: on }", "no_auth_user: cannot be combined"),
            (guest + " { users: [{user: a, pass: " + hashed + "}] }", "no_auth_user: this user's password is hashed"),
            (guest + " { user: a, pass: p }", "no_auth_user: needs a list"),
            ("root_operator: op.jwt", "root_operator: JWT operator mode is not supported"),
            ("accounts { A { jetstream { max_file: 1M } } }", "A: no client can use this account"),
            ("accounts { A { users: [{user: a}], limits { max_conn: -2 } } }", "A: max_connections"),
            ("accounts { A { users: [{user: a}], limits { max_subs: 2, max_conn: $max_subs } } }", "max_subs"),
            ("authorization { users: [{user: a}], Users: [{user: b}] }", "Users: is also given"),
            ("authorization { permissions { pub: a }, default_permissions {} }", "default_permissions: is also given"),
        ]:
            self.write("n.conf", text)
            code, output = self.finish("-t -c n.conf")
            self.assertTrue(code == 1 and f"n.conf:1: {why}" in output, (text, output))

    def test_a_missing_password_and_an_unused_ca_are_noticed(self):
        Authority(self.directory)
        tls = "tls { cert_file: ca.crt, key_file: ca.key, ca_file: ca.crt }"
        self.write("n.conf", tls + "\nauthorization { users: [{user: a}] }")
        _, output = self.finish("-t -c n.conf")
        self.assertIn("warning: n.conf:1: ca_file: has no effect", output)
        self.assertIn("warning: n.conf:2: users: this user has no password", output)

    def test_a_setting_without_effect_is_noticed(self):
        for text, warning in [
            ("max_conn: 1\nmax_connections: 2", "max_conn: replaced by n.conf:2: max_connections"),
            ("Port: 1\nport: 0", "Port: replaced by n.conf:2: port"),
            ("listen: 1\nport: 2", "listen: replaced by n.conf:2: port"),
            ('jetstream { sync: always\nsync_interval: "1s" }', "sync: replaced by n.conf:2: sync_interval"),
            ("syslog: true\ndebug: $syslog", "syslog: ignored"),
            ("jetstream { KEY: hub, store_dir: $KEY }", "KEY: is used only as a variable"),
            ('authorization { permissions { pub: x }, user: a, password: "p" }', "permissions: these permissions"),
        ]:
            self.write("n.conf", text)
            code, output = self.finish("-t -c n.conf")
            self.assertTrue(code == 0 and f"warning: n.conf:1: {warning}" in output, (text, output))

    def test_flags_equal_values_and_plain_variables_get_no_warning(self):
        self.write("n.conf", "my_port = 1\nlisten: $my_port, port: 1\njetstream { store_dir: a }")
        code, output = self.finish("-t -c n.conf -p 2 -sd b")
        self.assertTrue(code == 0 and "warning" not in output, output)

    def test_an_empty_file_is_noticed(self):
        self.write("n.conf", "# nothing")
        self.assertIn("has no settings", self.finish("-t -c n.conf")[1])

    def test_expansion_is_bounded(self):
        self.write("dir/unused", "")
        for text, why in [
            ("include n.conf", "includes itself"),
            ("include dir/../n.conf", "64 deep"),
            ("a: " + "[" * 100_000, "64 deep"),
            ("a: 1\n" + "a: [$a]\n" * 100, "64 deep"),
            ("a: 1\n" + "a: [$a, $a]\n" * 50, "over 32 MiB"),
        ]:
            self.write("n.conf", text)
            self.assertIn(why, self.finish("-t -c n.conf")[1])
