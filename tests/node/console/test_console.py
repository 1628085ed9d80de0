import http.server
import itertools
import json
import os
import re
import signal
import threading
from concurrent.futures import ThreadPoolExecutor

from case import ConsoleCase, get
from lib.client import Client
from lib.files import replace, scratch
from lib.logins import user
from lib.waiting import eventually
from playwright.sync_api import expect
from scene import RELAXED, Scene


class Console(ConsoleCase):
    def shows_the_positions_of(self, scene, stream):
        def agree(node):
            report = scene.report(stream, node)
            marks = report["watermarks"] | {"snapshot": report["snapshot"]["index"]}
            shown = self.page.locator(f"[data-key={stream}] [data-key=n{node + 1}] .positions span").all_inner_texts()
            self.assertEqual(
                shown, [f"{marks[name]:,}" for name in ("purged", "persisted", "snapshot", "applied", "committed")]
            )
            return True

        eventually(lambda: all(agree(node) for node in range(3)))

    def test_a_kill_during_a_durability_change(self):
        scene = self.start(3, "--threads=2")
        scene.stream("ORDERS", metadata=RELAXED)
        scene.consumer("ORDERS", "billing")
        scene.publish("ORDERS", 25)
        page = self.open(scene.url())
        self.sees("#summary", "All healthy")
        self.sees("#streams .lag", "25")
        self.sees("#nodes", "1 of 1 stream")
        self.shows_the_positions_of(scene, "ORDERS")
        # The group falls asleep although it is being watched.
        self.sees("#streams .about p >> nth=0", "idle")
        bar = page.locator("#streams .bar").first
        eventually(lambda: bar.locator(".applied").bounding_box() == bar.bounding_box())

        first = scene.switch_one_follower("ORDERS")
        self.sees("#streams .mode .badge", ["done" if node == first else "queued" for node in ("n1", "n2", "n3")])
        self.sees(f"#streams [data-key={first}] .mode", "always")
        self.sees("#streams", "Changing durability to always, async flush. Waiting for operator to switch n")
        self.sees("#summary", "1 stream changing")

        scene.kill(2)
        self.sees("#summary", "n3 is unreachable · 1 stream degraded")
        self.sees("#streams [data-key=n3]", "no report")
        self.sees("#streams", "Waiting for n3 to come back.")

        expect(page.locator("#streams [data-key=n3] .badge")).to_have_count(0)
        scene.fence(0)
        scene.start(2)
        self.sees("#recoveries", re.compile(r"n3crash .* ago: 1 stream and the catalog in"))
        self.sees("#summary", "All healthy")
        self.sees("#streams article .mode", ["always"] * 3)
        self.shows_the_positions_of(scene, "ORDERS")

        scene.kill(2)
        # A hung node keeps its link open, so it takes a timeout to notice.
        scene.processes[1].send_signal(signal.SIGSTOP if os.environ.get("HEADWATER_LONG") else signal.SIGKILL)
        self.sees("#summary", "n1 cannot reach a majority")
        self.sees("#streams .status", "unavailable")

    def test_a_leadership_transfer_is_never_shown_as_unavailable(self):
        scene = self.start(3)
        scene.stream("ORDERS")
        eventually(lambda: scene.admin("/ui/api/view")["counts"] == {"healthy": 1})
        with ThreadPoolExecutor() as pool:
            transfers = pool.submit(lambda: [scene.api("STREAM.LEADER.STEPDOWN.ORDERS") for _ in range(15)])
            statuses = set()
            for page in itertools.count(1):
                # The node caches each page number by itself, so a new number takes a new sample.
                view = scene.admin(f"/ui/api/view?page={page}")
                statuses |= {*view["counts"], view["streams"][0]["status"]}
                if transfers.done():
                    break
            transfers.result()
        self.assertNotIn("unavailable", statuses)

    def test_a_stream_between_two_leaders_says_that_its_leader_is_changing(self):
        scene = self.start(3)
        scene.stream("ORDERS")
        page = self.open(scene.url())
        self.sees("#summary", "All healthy")
        # A transfer lasts milliseconds, so the page is given a view from the middle of one.
        view = scene.admin("/ui/api/view")
        view["counts"], view["streams"][0]["status"] = {"changing": 1}, "changing"
        for replica, role in zip(view["streams"][0]["replicas"], ("Follower", "Candidate", "Follower"), strict=True):
            replica["state"]["role"] = role
        page.route("**/api/view*", lambda route: route.fulfill(json=view))
        self.sees("#summary", "1 stream changing")
        self.sees("#streams .note", "Changing leader.")

    def test_a_page_opened_during_an_outage_shows_it_at_once(self):
        scene = self.start(3)
        scene.stream("ORDERS")
        scene.publish("ORDERS", 1)
        scene.kill(1)
        scene.kill(2)
        page = self.open(scene.url())
        self.assertEqual(page.locator("#streams .status").inner_text(), "unavailable")
        self.sees("#streams .note", "No leader with a quorum")

    def test_an_r1_stream_is_shown_without_a_raft_log(self):
        scene = self.start(1)
        scene.stream("ORDERS")
        scene.publish("ORDERS", 5)
        eventually(lambda: scene.report("ORDERS")["watermarks"]["purged"] > 0)
        page = self.open(scene.url())
        self.sees("#streams article [data-label=purged]", "no log")
        expect(page.locator("#streams .bar .purged")).to_have_count(0)
        self.assertGreater(page.locator("#streams .bar .persisted").bounding_box()["width"], 0)
        page.click("#streams .name")
        self.sees("#streams .details", "An R1 stream has no Raft log.")
        # The catalog uses Raft even on a single node.
        expect(page.locator("#catalog .bar .purged")).to_have_count(1)
        page.click("#catalog .name")
        self.sees("#catalog .details", "Raft term")

    def test_an_unavailable_r1_stream_names_its_replica_and_no_quorum(self):
        scene = self.start(3)
        scene.stream("ORDERS", num_replicas=1)
        holder = int(eventually(lambda: scene.api("STREAM.INFO.ORDERS")["cluster"]["leader"])[1:]) - 1
        self.open(scene.url(node=(holder + 1) % 3))
        self.lists("ORDERS")
        scene.kill(holder)
        self.sees("#streams .note", "Its only replica is not serving")

    def test_the_disk_label_gives_the_share_that_the_bar_shows(self):
        scene = self.start(1, "--max-store-size=1000000")
        scene.stream("ORDERS")
        scene.publish("ORDERS", 5, "x" * 50_000)
        page = self.open(scene.url())
        self.sees("#nodes", "25% used, 732 KiB free")
        bar = page.locator(".gauges > :text-is('Disk') + .meter")
        share = bar.locator("i").bounding_box()["width"] / bar.bounding_box()["width"]
        self.assertAlmostEqual(share, 0.25, delta=0.01)

    def test_a_node_recovers_the_same_replicas_that_it_holds(self):
        scene = self.start(3)
        for name in ("A", "B"):
            scene.stream(name)
            scene.publish(name, 1)
        self.open(scene.url())
        self.sees("#summary", "All healthy")
        scene.kill(2)
        self.sees("#nodes [data-key=n3]", "It holds 2 streams and the catalog.")
        scene.start(2)
        self.sees("#recoveries", re.compile(r"n3crash .* ago: 2 streams and the catalog in"))

    def test_each_position_has_its_own_label_at_phone_width(self):
        page = self.open(self.start(1).url())
        self.sees("#summary", "All healthy")

        def labels():
            numbers = page.locator("#catalog article .positions span")
            return numbers.evaluate_all("all => all.map(each => getComputedStyle(each, '::before').content)")

        self.assertEqual(labels(), ["none"] * 5)
        page.set_viewport_size({"width": 375, "height": 700})
        self.assertEqual(labels(), ['"purged"', '"persisted"', '"snapshot"', '"applied"', '"committed"'])
        self.assertEqual(page.evaluate("document.documentElement.scrollWidth"), 375)

    def test_hostile_names_behind_a_proxy_with_a_prefix(self):
        scene, prefix = self.start(1), "/api/v1/namespaces/default/pods/n1:8222/proxy"

        class Proxy(http.server.BaseHTTPRequestHandler):
            def do_GET(self):
                status, headers, body = get(scene, self.path.removeprefix(prefix))
                self.send_response_only(status)
                for header in headers.items():
                    self.send_header(*header)
                self.end_headers()
                self.wfile.write(body)

        proxy = self.enterContext(http.server.ThreadingHTTPServer(("127.0.0.1", 0), Proxy))
        threading.Thread(target=proxy.serve_forever, args=[0.02]).start()
        self.addCleanup(proxy.shutdown)
        markup = "\"'<img&amp;#%41+<script"
        for name in (markup, "__proto__", "a\u202eb", "W" * 255):
            scene.stream(name)
        scene.consumer(markup, markup)
        scene.publish(markup, 1, "confidential")
        page = self.open(f"http://127.0.0.1:{proxy.server_port}{prefix}/ui/")
        self.lists(markup, "__proto__", "a\\u{202e}b", "W" * 255)
        page.set_viewport_size({"width": 375, "height": 700})
        self.assertEqual(page.evaluate("document.documentElement.scrollWidth"), 375)
        page.fill("#filter", markup)
        self.lists(markup)
        page.click("#streams .name")
        expect(page.locator("td")).to_have_text([markup, "1", "0", "0", re.compile("s$"), "\u2013"])
        self.assertNotIn(b"confidential", get(scene, "/ui/api/view")[2])
        with self.assertRaisesRegex(Exception, "TrustedHTML"):
            page.evaluate("document.body.innerHTML = '<b>'")

    def test_pages_filters_and_order(self):
        scene, names = self.start(1), [f"S{number:02}" for number in range(22)]
        for name in names:
            scene.stream(name)
        scene.stream("Z", mirror={"name": "MISSING"})
        reader = scene.api(
            "CONSUMER.CREATE.S21", stream_name="S21", config={"ack_policy": "none", "inactive_threshold": 10**12}
        )
        scene.publish("S21", 3)
        scene.publish("S20", 1, "x" * 1000)
        page = self.open(scene.url())
        self.lists("Z", *names[:19])
        self.sees("#streams", "Cannot copy from MISSING")
        page.click("#pause")
        self.sees("#updated", "Paused")
        page.click("#pause")
        self.sees("#updated", "Live")
        page.click("text=Next")
        self.lists(*names[19:])
        page.select_option("#sort", "lag")
        self.lists("S21", *names[:19])
        self.sees("#streams .lag", "3")
        # This delivery is not written to the log.
        with Client(scene.client_ports[0]) as client:
            client.request(f"$JS.API.CONSUMER.MSG.NEXT.S21.{reader['name']}")
        self.sees("#streams .lag", "2")
        page.click("text=degraded 1")
        self.lists("Z")

        def first(query):
            return scene.admin(f"/ui/api/view?{query}")["streams"][0]["name"]

        self.assertEqual([first(query) for query in ("sort=size", "filter=s1", "page=99")], ["S20", "S10", "S19"])
        eventually(lambda: scene.publish("S07", 1) or first("sort=rate") == "S07")
        for key in ("page", "sort", "status", "unknown"):
            status, _, body = get(scene, f"/ui/api/view?{key}=-1")
            self.assertEqual(status, 400)
            self.assertIn(key, json.loads(body)["message"])
        self.assertEqual(get(scene, "/ui/api/view", "POST")[0], 405)
        self.assertEqual(get(scene, "/ui/api/sample")[0], 403)

    def test_read_protection_and_a_restart_of_the_serving_node(self):
        files, token = self.enterContext(scratch()), "sésame-0123456789abcdef"
        (files / "token").write_text(token)
        (files / "auth").write_text(user("shop", 'account = "SHOP"'))
        scene = self.start(
            1, f"--admin-token-file={files}/token", "--admin-token-for-reads", f"--auth-file={files}/auth"
        )
        for path in ("/ui/api/view", "/ui/api/sample", "/ui/../varz", "/ui/main.js/../api/view", "/ui/types.d.ts"):
            self.assertEqual(get(scene, path)[0], 401, path)
        page = self.open(scene.url())
        page.fill("#token", "wrong")
        page.keyboard.press("Enter")
        expect(page.locator("#rejected")).to_be_visible()
        page.fill("#token", token)
        page.keyboard.press("Enter")
        self.sees("#streams", "No streams yet")
        with Client(scene.client_ports[0], "shop") as client:
            client.api("STREAM.CREATE.A", {"name": "A"})

        scene.kill(0)
        self.sees("#failure", "Cannot reach n1")
        expect(page.locator("#summary")).to_be_hidden()
        scene.start(0)
        self.lists("SHOP/A")
        expect(page.locator("#failure")).to_be_empty()
        stored = page.evaluate("JSON.stringify([localStorage, sessionStorage, document.cookie, location.href])")
        self.assertNotIn(token[-16:], f"{self.requests}{stored}{(scene.directory / 'n1/log').read_text()}")

        replace(files / "token", "another-0123456789abcdef")
        expect(page.locator("#login")).to_be_visible()
        expect(page.locator("main")).to_be_hidden()

    if os.environ.get("HEADWATER_FORMER_BIN"):

        def test_peers_of_a_release_without_a_console(self):
            scene = Scene(self.enterContext(scratch()), 3)
            new, scene.binary = scene.binary, os.environ["HEADWATER_FORMER_BIN"]
            self.enterContext(scene).wait_ready()
            scene.stream("ORDERS")
            scene.publish("ORDERS", 5)
            scene.kill(0, signal.SIGTERM)
            scene.binary = new
            scene.start(0)
            eventually(lambda: scene.get(0, "/readyz"))
            self.open(scene.url())
            self.sees("#summary", "All healthy")
            self.sees("#nodes [data-key=n2]", "older release")
            self.shows_the_positions_of(scene, "ORDERS")
