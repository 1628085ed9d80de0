"""What the console shows to application developers."""

import base64
import json
import re
import urllib.parse

from case import ConsoleCase, get
from lib.client import Client
from lib.files import scratch
from lib.logins import user
from lib.waiting import eventually
from playwright.sync_api import expect

TOKEN = "token-0123456789abcdef"


def ask(scene, route, node=0, token="", **query):
    status, _, body = get(scene, f"/ui/api/{route}?{urllib.parse.urlencode(query)}", node=node, token=token)
    return status, json.loads(body)


def read(scene, route, node=0, **query):
    """Retries until the node knows the stream's leader."""
    return eventually(lambda: (answer := ask(scene, route, node, TOKEN, **query))[0] == 200 and answer[1])


def log(scene, node):
    return re.sub(r"\x1b\[[\d;]*m", "", (scene.directory / f"n{node + 1}/log").read_text())


def reads_logged(scene, node):
    return [line for line in log(scene, node).splitlines() if "read through the console" in line]


def bucket(scene, name):
    scene.stream(f"KV_{name}", subjects=[f"$KV.{name}.>"], max_msgs_per_subject=5)


class Applications(ConsoleCase):
    def start_with_token(self, nodes, *flags):
        file = self.enterContext(scratch()) / "token"
        file.write_text(TOKEN)
        return self.start(nodes, f"--admin-token-file={file}", *flags)

    def unlock(self, token=TOKEN):
        self.page.fill("#unlock-token", token)
        self.page.keyboard.press("Enter")

    def finds(self, *names):
        expect(self.page.locator("#found .name")).to_have_text(list(names))

    def fits_a_phone(self):
        self.page.set_viewport_size({"width": 375, "height": 700})
        self.assertEqual(self.page.evaluate("document.documentElement.scrollWidth"), 375)

    def test_a_streams_settings_and_consumers_are_shown_by_a_node_without_a_replica(self):
        scene = self.start(3)
        config = {"subjects": ["orders.>"], "description": "<b>Sales", "max_age": 5400 * 10**9, "max_msgs": 1000}
        metadata = {"headwater.sync_mode": "always", "owner": "not-shown"}
        scene.stream("ORDERS", num_replicas=1, metadata=metadata, **config)
        scene.consumer("ORDERS", "billing", filter_subject="orders.*", metadata={"headwater.order_key": "2"})
        for number in range(20):
            scene.consumer("ORDERS", f"reader{number:02}")
        scene.publish("orders.a", 3)
        scene.deliver("ORDERS", "billing")
        holder = int(scene.api("STREAM.INFO.ORDERS")["cluster"]["leader"][1:]) - 1
        page = self.open(scene.url(node=(holder + 1) % 3))
        page.click("#streams .name")
        self.sees("#streams .details", "Subjectsorders.>")
        page.click("text=Open stream")
        for text in ("<b>Sales", "Sequences1 to 3", "Retentionlimits", "Max age90 min", "Max messages1,000"):
            self.sees("#about", text)
        self.sees("#about", "headwater.sync_modealways")
        expect(page.locator("#about")).not_to_contain_text("not-shown")
        billing = "#consumers [data-key=billing]"
        for text in ("Undelivered2", "Unacknowledged1", "Filterorders.*", "Order keysubject token 2"):
            self.sees(billing, text)

        # Both ages grow although nothing happens to the stream.
        for position in (1, 3):
            age = page.locator(f"{billing} .figures dd").nth(position)
            expect(age).to_have_text(re.compile(r"^[\d.]+ m?s$"))
            expect(age).not_to_have_text(age.inner_text())
        page.click("#consumers >> text=Next")
        expect(page.locator("#consumers h3")).to_have_text(["reader19"])
        page.fill("#consumer", "bill")
        expect(page.locator("#consumers h3")).to_have_text(["billing"])
        self.fits_a_phone()
        scene.kill(holder)
        self.sees("#about", "stream ORDERS has no leader")

    def test_dead_letters_are_shown_while_they_are_held_and_in_their_target(self):
        scene = self.start_with_token(1, "--console-messages")
        scene.stream("ORDERS")
        scene.stream("OTHER")
        scene.consumer("ORDERS", "billing", metadata={"headwater.dead_letter_stream": "DEAD"})
        scene.put("ORDERS", b"order 7", b"".join(b"H%d: v\r\n" % number for number in range(40)))
        scene.deliver("ORDERS", "billing", "+TERM no such card")
        page = self.open(scene.url("/ui#show=dead_letters"))
        self.lists("ORDERS")
        self.sees("#streams .held", re.compile(r"1 dead letter held for DEAD: \w"))
        self.sees("#summary", "1 stream degraded")
        page.click("text=Open stream")
        self.sees("#consumers .badge", "1 dead letter held")

        scene.stream("DEAD", metadata={"headwater.dead_letters_from": "ORDERS"})
        expect(page.locator("#about .held")).to_have_count(0)
        page.click("#consumers a")
        self.sees("#about .kind", "takes dead letters")
        page.click("#tabs >> text=Messages")
        self.unlock()
        self.sees(".letter", "Terminated by a client: no such card. Message 1 of ORDERS, consumer billing, 1 delivery")
        self.sees(".preview", "order 7")
        page.click("text=Cluster")
        page.select_option("#show", "dead_letters")
        self.lists("DEAD")

    def test_buckets_list_their_keys_and_objects(self):
        scene = self.start_with_token(1, "--console-messages")
        bucket(scene, "config")
        scene.stream("OBJ_files", subjects=["$O.files.C.>", "$O.files.M.>"])
        keys = [f"users.{number:02}" for number in range(21)]
        for key in ("colour", "colour", *keys):
            scene.publish(f"$KV.config.{key}", 1, f"value of {key}")
        scene.put("$KV.config.users.00", b"", b"KV-Operation: DEL\r\n")
        scene.put("$O.files.C.1", b"\0" * 2048)
        name = base64.urlsafe_b64encode(b"a/report.pdf").decode()
        scene.publish(f"$O.files.M.{name}", 1, json.dumps({"name": "a/report.pdf", "size": 2048}))
        page = self.open(scene.url())
        self.lists("config", "files")
        self.sees("#streams .kind", ["key-value bucket", "object store"])
        page.select_option("#show", "kv")
        self.lists("config")
        page.click("text=Open bucket")
        self.sees("#about", "History per key5")
        page.click("#tabs >> text=Keys")
        self.unlock()
        self.finds("colour", *keys[:19])
        self.sees("#found article:has(.badge)", "users.00deleted")
        page.click("#found >> text=Next")
        self.finds(*keys[19:])
        page.fill("#subject", "colour")
        page.keyboard.press("Enter")
        self.finds("colour")
        page.click("#found >> text=History")
        self.finds("$KV.config.colour", "$KV.config.colour")
        self.assertNotIn("colour", page.url)
        self.assertEqual(read(scene, "keys", stream="KV_config", page=10**18)["keys"][0]["last_seq"], 22)
        page.goto(scene.url("/ui#stream=OBJ_files&tab=keys"))
        self.finds("a/report.pdf")
        self.sees("#found article", "2.0 KiB")

    def test_an_answer_about_one_stream_is_not_shown_for_the_next(self):
        scene = self.start_with_token(1, "--console-messages")
        bucket(scene, "config")
        scene.stream("OBJ_files", subjects=["$O.files.>"])
        scene.put("$KV.config.colour", b"red")
        scene.put("$O.files.C.1", b"chunk")
        scene.publish(f"$O.files.M.{base64.urlsafe_b64encode(b'report').decode()}", 1, '{"name": "report", "size": 5}')
        page = self.open(scene.url("/ui#stream=KV_config&tab=keys"))
        self.unlock()
        self.finds("colour")

        def navigate_first(route):
            # A browser fires `hashchange` some time after the address has changed. Here it never does.
            page.evaluate("history.replaceState(null, '', '#stream=OBJ_files&tab=keys')")
            route.continue_()

        page.route("**/api/stream?*", navigate_first, times=1)
        self.finds("report")

    def test_messages_are_bounded_text_and_each_read_is_audited_by_the_node_that_was_asked(self):
        scene = self.start_with_token(3, "--console-messages", "--max-payload=10000000")
        scene.stream("EVENTS", subjects=["events.>"])
        scene.put("events.large", b"z" * 9_000_000)
        scene.publish("events.small", 21, "confidential")
        scene.put("events.<i>\u202e", "<img src=x>\u202e\n".encode() + b"\xff\x00", b"Note: <b>\x1b\r\n")
        leader = int(scene.api("STREAM.INFO.EVENTS")["cluster"]["leader"][1:]) - 1
        asked = (leader + 1) % 3
        page = self.open(scene.url("/ui#stream=EVENTS&tab=messages", asked))
        self.unlock("wrong")
        expect(page.locator("#unlock-rejected")).to_be_visible()
        self.assertEqual(reads_logged(scene, asked), [])
        self.unlock()
        self.finds("events.<i>\\u{202e}", *["events.small"] * 19)
        page.click("#found .name >> nth=0")
        self.assertEqual(page.inner_text("#found pre"), "<img src=x>\\u{202e}\n\\xff\\x00")
        self.sees("#found .headers", "Note<b>\\x1b")
        page.click("#found >> text=Next")
        self.finds("events.small", "events.small", "events.large")
        page.click("#found .name >> nth=2")
        self.sees("#found .details", "The first 64 KiB of 8.6 MiB.")
        self.fits_a_phone()

        lines = eventually(lambda: len(found := reads_logged(scene, asked)) == 4 and found)
        self.assertRegex(lines[1], r'remote=127\.0\.0\.1:\d+ agent=.* account=\$G stream="EVENTS" .*sequences=\[23\]')
        self.assertEqual(reads_logged(scene, leader), [])
        self.assertNotIn("confidential", log(scene, asked) + log(scene, leader))
        # A page ends after a large message.
        first = read(scene, "messages", asked, stream="EVENTS", subject="events.*")
        self.assertEqual(([len(message["payload"]) for message in first["messages"]], first["next"]), ([256], 2))
        for query in ({"seq": 0}, {"seq": 2**64 - 1}, {"subject": ">", "from": 2**64 - 1}, {"from": 0}):
            self.assertEqual(read(scene, "messages", asked, stream="EVENTS", **query)["messages"], [], query)
        for key, value in (("subject", "a..b"), ("subject", "a" * 5000), ("seq", "-1"), ("unknown", "1")):
            status, body = ask(scene, "messages", asked, TOKEN, stream="EVENTS", **{key: value})
            self.assertEqual(status, 400)
            self.assertIn(key, body["message"])

    def test_nothing_reveals_a_key_or_value_without_the_flag_and_the_token(self):
        scene = self.start_with_token(3)
        scene.kill(2)
        scene.flags[2].append("--console-messages")
        scene.start(2)
        bucket(scene, "vault")
        scene.put("$KV.vault.secret-key", b"secret-value", b"Secret-Header: 1\r\n")
        scene.consumer("KV_vault", "watcher", filter_subject="$KV.vault.secret-key")

        def led_by_n1():
            if scene.api("STREAM.INFO.KV_vault")["cluster"]["leader"] != "n1":
                scene.api("STREAM.LEADER.STEPDOWN.KV_vault", placement={"preferred": "n1"})
            return "n1 runs without" in ask(scene, "keys", 2, TOKEN, stream="KV_vault")[1].get("message", "")

        eventually(led_by_n1)
        for route in ("messages", "keys"):
            for node, token, status in ((0, TOKEN, 403), (1, TOKEN, 403), (2, "", 401), (2, "wrong", 403)):
                self.assertEqual(ask(scene, route, node, token, stream="KV_vault")[0], status, (route, node, token))
        shown = [read(scene, route, 2, stream="KV_vault") for route in ("stream", "consumers")]
        shown += [read(scene, route, 2) for route in ("view", "connections")]
        self.assertIn("watcher", json.dumps(shown))
        self.assertNotIn("secret", json.dumps(shown).lower())
        self.open(scene.url("/ui#stream=KV_vault&tab=keys"))
        self.sees("#found", "Messages and keys are hidden")

    def test_accounts_stay_apart_and_read_protection_covers_every_route(self):
        auth = self.enterContext(scratch()) / "auth"
        auth.write_text(user("shop", 'account = "SHOP"') + user("bank", 'account = "BANK"'))
        scene = self.start_with_token(1, "--console-messages", "--admin-token-for-reads", f"--auth-file={auth}")
        for name in ("shop", "bank"):
            client = self.enterContext(Client(scene.client_ports[0], name))
            client.api("STREAM.CREATE.A", {"name": "A"})
            client.request("A", f"of {name}")
        for route in ("stream", "consumers", "connections", "messages", "keys"):
            self.assertEqual(ask(scene, route, stream="SHOP/A")[0], 401, route)
        for name in ("A", "NONE/A", "/A", "SHOP/A/"):
            self.assertEqual(ask(scene, "messages", token=TOKEN, stream=name)[0], 404, name)
        (node,) = read(scene, "connections", account="BANK")["nodes"]
        self.assertEqual([connection["authorized_user"] for connection in node["connections"]], ["bank"])
        page = self.open(scene.url("/ui#stream=BANK/A&tab=messages"))
        page.fill("#token", TOKEN)
        page.keyboard.press("Enter")
        self.sees(".preview", "of bank")
        page.goto(scene.url("/ui#stream=SHOP/A&tab=messages"))
        self.sees(".preview", "of shop")
        self.assertIn("account=SHOP", eventually(lambda: reads_logged(scene, 0)[1:])[0])

    def test_the_connections_of_every_node_are_paged(self):
        scene = self.start(3)
        for _ in range(21):
            self.enterContext(Client(scene.client_ports[1], lang="go"))
        self.enterContext(Client(scene.client_ports[0], lang="<b>\u202e"))
        eventually(lambda: [node["total"] for node in read(scene, "connections")["nodes"]] == [1, 21, 0])
        scene.kill(2)
        page = self.open(scene.url())
        page.click("#places >> text=Connections")
        self.sees("#clients [data-key=n1]", "<b>\\u{202e}")
        self.sees("#clients [data-key=n2]", "21 connections")
        expect(page.locator("#clients [data-key=n3] .bad")).to_be_visible()
        expect(page.locator("#clients [data-key=n2] tr")).to_have_count(21)
        self.fits_a_phone()
        page.click("#clients >> text=Next")
        expect(page.locator("#clients [data-key=n2] tr")).to_have_count(2)
        self.assertEqual(ask(scene, "connections", sort="cid&subs=1")[0], 400)
