"""nats.go and nats.js, unmodified."""

import functools
import http.server
import shutil
import threading

from browser import chromium
from clients import go_client, page_script
from frames import Socket
from launch import Case, page
from lib.certificates import Authority
from lib.client import Client
from lib.waiting import eventually


class Files(http.server.SimpleHTTPRequestHandler):
    def log_message(self, *_):
        pass


class Sdks(Case):
    def test_nats_go_finds_another_node_when_its_own_is_killed_and_loses_nothing(self):
        Authority(self.directory).sign("node", "IP:127.0.0.1")
        peers = ",".join(f"n{n}=127.0.0.1:622{n}" for n in (1, 2, 3))
        nodes = [
            self.start(
                f"node --name n{n} --store-dir d{n} --peers {peers} --cluster-listen 127.0.0.1:622{n} --threads 2 "
                f"--listen 127.0.0.1:422{n} --http 127.0.0.1:822{n} --websocket-listen 127.0.0.1:808{n} "
                "--websocket-tls-cert-file node.crt --websocket-tls-key-file node.key --websocket-compression"
            )
            for n in (1, 2, 3)
        ]
        eventually(lambda: all(page("/readyz", 8220 + n) for n in (1, 2, 3)))
        with Client(4221) as other:
            self.assertEqual(other.info["connect_urls"], [f"127.0.0.1:422{n}" for n in (1, 2, 3)])
        client = self.start("-url wss://127.0.0.1:8081 -ca ca.crt -compress -count 200 ledger", str(go_client()))
        client.until("publishing")
        nodes[0].kill()
        self.assertRegex(client.until("complete"), "complete at wss://127.0.0.1:808[23]")

    def test_nats_go_gets_every_message_in_order(self):
        self.start("node --websocket-listen 127.0.0.1:8080 --websocket-compression")
        eventually(lambda: page("/readyz"))
        for flags in ("-size 20 -count 100000", "-size 1048576 -count 10", "-compress -size 3000 -count 3000"):
            code, output = self.finish(f"{flags} core", str(go_client()))
            self.assertEqual(code, 0, output)

    def test_nats_js_in_a_browser(self):
        self.write("site/index.html", '<!doctype html><script src="bundle.js"></script>')
        shutil.copy(page_script(), self.directory / "site")
        for port in (9001, 9002):
            handler = functools.partial(Files, directory=self.directory / "site")
            site = self.enterContext(http.server.ThreadingHTTPServer(("127.0.0.1", port), handler))
            threading.Thread(target=site.serve_forever, args=(0.05,), daemon=True).start()
            self.addCleanup(site.shutdown)
        self.write("auth", '[[users]]\nuser = "web"\nno_password = true\nconnection_types = ["websocket"]')
        server = self.start(
            "node --auth-file auth --websocket-listen 127.0.0.1:8080 --websocket-no-auth-user web "
            "--websocket-compression --websocket-allowed-origins http://127.0.0.1:9001"
        )
        eventually(lambda: page("/readyz"))
        url = "ws://127.0.0.1:8080"
        with chromium() as browser:
            tab = browser.new_page()
            tab.goto("http://127.0.0.1:9001")
            seen = tab.evaluate("options => application(options)", {"servers": url})
            self.assertEqual(seen, {"echoed": True, "read": list(range(200))})
            close = tab.evaluate(f"closeOf('{url}', 'CONNECT {{}}\\r\\nPUB a 9999999\\r\\n')")
            self.assertIn("permessage-deflate", close.pop("uses"))
            self.assertEqual(close, {"code": 1009, "reason": "Maximum Message Payload Exceeded", "wasClean": True})
            tab.goto("http://127.0.0.1:9002")
            self.assertEqual(tab.evaluate(f"closeOf('{url}', '')")["code"], 1006)
        server.until("is not among the allowed origins")
        with Socket() as client:
            self.assertNotIn("auth_required", client.info)
