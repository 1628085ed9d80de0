"""The files and variables of `headwater node`, as people write them."""

import os
import ssl
from pathlib import Path

from launch import Case, change, page
from lib.certificates import Authority
from lib.waiting import eventually


class Settings(Case):
    def test_a_bare_node_starts_and_names_bad_variables(self):
        server = self.start("node", HEADWATER_LOG="verbose", HEADWATER_LOG_FORMAT="xml", HEADWATER_AUTHFILE="a")
        for line in ("HEADWATER_LOG is ignored", "HEADWATER_LOG_FORMAT is ignored", "mean HEADWATER_AUTH_FILE"):
            server.until(line)
        eventually(lambda: page("/readyz"))
        self.assertEqual(page("/varz")["host"], "127.0.0.1")
        self.assertTrue((self.directory / "headwater-data").is_dir())

    def test_a_node_with_cluster_settings_gets_no_default_store(self):
        _, log = self.finish("node --name a --cluster-listen 127.0.0.1:6222")
        self.assertIn("--store-dir: missing", log)
        self.assertFalse((self.directory / "headwater-data").exists())

    def test_a_variable_that_a_flag_overrides_is_named(self):
        self.start("-js -sd data", HEADWATER_STORE_DIR="other").until("HEADWATER_STORE_DIR is ignored")
        for name, flag, value in [("HTTP", "-m", 1), ("LISTEN", "-p", 1), ("CLUSTER_LISTEN", "--cluster", "nats://:1")]:
            for address, differs in [("127.0.0.1:1", True), ("0.0.0.0:1", False)]:
                _, output = self.finish(f"-t {flag} {value}", **{f"HEADWATER_{name}": address})
                self.assertEqual(f"HEADWATER_{name} is ignored, because {flag} " in output, differs, output)

    def test_usual_log_levels(self):
        # The node logs a warning, and then stops at a store that is a file.
        self.write("file", "")
        for level in ("", " ", "warning", "WARN", "error, headwater=warning"):
            _, log = self.finish("node --store-dir file --memory-limit 999Ti", HEADWATER_LOG=level)
            self.assertEqual(("exceeds the available" in log, "is ignored" in log), (True, False), (level, log))

    def test_toml_and_tokens_from_an_editor(self):
        self.write("home/token", "#\r\n# Admin\r\ntoken\r\n", "utf-8-sig")
        lines = ['name = "a"', 'store-dir = "~/data"', 'admin-token-file = "~/token"', 'peers = ["a=127.0.0.1:6222"]']
        self.write("n.toml", "\r\n".join([*lines, 'max-payload = "8MB"', 'min-free-space = "1Mi"']), "utf-8-sig")
        self.start("node --config n.toml")
        eventually(lambda: page("/readyz"))
        self.assertEqual([page("/v1/config")[key] for key in ("max_payload", "min_free_space")], [8 << 20, 1 << 20])
        self.assertEqual([change(token) for token in ("#", "# Admin", "token")], [403, 403, 200])
        self.assertTrue((self.directory / "home/data").is_dir())

    def test_every_command_expands_a_tilde(self):
        self.write("home/token", "token")
        self.write("home/n.toml", "bogus = 1")
        self.assertIn("bogus: unknown key", self.finish("node --config=~/n.toml")[1])
        self.write("home/n.conf", 'host: 127.0.0.1, http_port: 8222, store_dir: "~/data", log_file: "~/log"')
        self.start("-c=~/n.conf --pid=~/pid", HEADWATER_ADMIN_TOKEN_FILE="~/token")
        eventually(lambda: page("/readyz"))
        token = "--url=http://127.0.0.1:8222 --admin-token-file=~/token"
        self.write("home/s.yaml", (Path(__file__).parents[3] / "examples/orders.yaml").read_text())
        self.assertEqual(self.finish("dev --dry-run --file=~/s.yaml")[0], 0)
        for command in (f"nodes {token}", f"recovery {token}"):
            code, output = self.finish(command)
            self.assertEqual(code, 0, (command, output))
        self.finish(f"backup create {token} --storage=~/backups --result-file=~/result")
        self.assertLessEqual({"backups", "result", "data", "log", "pid"}, set(os.listdir(self.directory / "home")))
        self.assertIn("give the full path", self.finish("dev --dry-run --dir=~other/d")[1])
        self.assertFalse((self.directory / "~").exists())

    def test_a_comment_is_no_secret_and_a_byte_order_mark_no_part_of_one(self):
        def node(n, text):
            self.write(f"s{n}", text)
            ports = f"--listen 127.0.0.1:422{n} --http 127.0.0.1:822{n} --cluster-listen 127.0.0.1:622{n}"
            peers = "--peers n1=127.0.0.1:6221,n2=127.0.0.1:6222"
            return self.start(f"node --name n{n} --store-dir d{n} --cluster-secret-file s{n} {ports} {peers}")

        node(1, "# The secret of this cluster\n" + "a" * 16)
        other = node(2, "# The secret of this cluster\n" + "b" * 16)
        other.until("different cluster secrets")
        other.kill()
        node(2, "\ufeff" + "a" * 16).until("peer link up")

    def test_errors_say_what_to_do_without_the_secret(self):
        for flag, text, encoding, advice in [
            ("node --auth-file", '[[users]]\nuser = "a"\npassword = 7654321', "utf-8", "line 3: .* in quotes"),
            ("node --auth-file", 'token = "7654321"', "utf-16", "save it as UTF-8"),
            ("node --config", 'name = "a"', "utf-16", "save it as UTF-8"),
            ("node --config", '\ntoken = "7654321', "utf-8", "line 2"),
            ("node --config", 'store-dir = "~other/d"', "utf-8", "give the full path"),
            ("node --config", "port: 4222\njetstream {}", "utf-8", "nats-server's format.*headwater -c"),
            ("-c", "port: 4222", "utf-16", "save it as UTF-8"),
            ("node --config", "\n# é", "latin-1", "line 2 is not UTF-8"),
        ]:
            self.write("file", text, encoding)
            code, output = self.finish(f"{flag} file")
            self.assertRegex(output, advice)
            self.assertTrue(code and "7654321" not in output, output)

    def test_an_expired_certificate_is_logged(self):
        der = bytearray(ssl.PEM_cert_to_DER_cert(Authority(self.directory).certificate.read_text()))
        # Moves the end of its validity to 2001. A server does not check its own signature.
        year = der.index(b"Z\x17\x0d") + 3
        der[year : year + 2] = b"01"
        self.write("old.crt", ssl.DER_cert_to_PEM_cert(bytes(der)))
        self.start("node --tls-cert-file old.crt --tls-key-file ca.key").until("a certificate has expired")
