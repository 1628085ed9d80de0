"""Accounts keep apart, obey their limits, and follow the auth file."""

import json
import re
import time
import unittest

from lib.client import first_answer, until_routed
from lib.connection import Closed
from lib.files import replace, scratch
from lib.logins import Nodes, user
from lib.processes import run
from lib.programs import find_headwater
from lib.waiting import eventually

AUTH = "".join(
    [
        'token = "global-token"\n',
        "[accounts.FEW]\nmax_connections = 2\n",
        '[accounts.SMALL]\nmax_storage = "3MiB"\nmax_memory = 0\nmax_streams = 2\nmax_consumers = 1\n',
        *(user(name.lower(), f'account = "{name}"') for name in ("A", "B", "FEW", "SMALL", "LIVE")),
    ]
)


def stream(name, **config):
    return f"STREAM.CREATE.{name}", {"name": name, "subjects": [f"{name}.>"], "num_replicas": 3, **config}


def consumer(on, name, **config):
    config = {"durable_name": name, "ack_policy": "explicit", **config}
    return f"CONSUMER.CREATE.{on}.{name}", {"stream_name": on, "config": config}


def rejection(client, subject, body):
    return client.request(f"$JS.API.{subject}", body).get("error", {}).get("err_code")


class Accounts(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.nodes = cls.enterClassContext(Nodes(cls.enterClassContext(scratch()), 3, AUTH, "--threads=2"))
        cls.nodes.until_healthy()
        with cls.nodes.client(0, "live") as client:
            eventually(lambda: client.api(*stream("READY")))

    def client(self, node, name="", **how):
        return self.enterContext(self.nodes.client(node, name, **how))

    def test_nothing_crosses_accounts(self):
        spies = [self.client(node, "b") for node in range(3)]
        spies += [self.client(node, auth_token="global-token") for node in range(3)]
        for spy in spies[::3]:
            spy.api(*stream("S", allow_direct=True))
            spy.request("S.own", "theirs")
            spy.api(*consumer("S", "PULL"))
            spy.api(*stream("TRAP", subjects=["copy.>", "push.>", "reply.>", "$JS.EVENT.ADVISORY.STREAM.*.S"]))
        for at, spy in enumerate(spies):
            spy.subscribe(">")
            until_routed(spies[at // 3 * 3 + (at + 1) % 3], spy)
            until_routed(spies[at // 3 * 3 + (at + 2) % 3], spy)

        clients = [self.client(node, "a") for node in range(3)]
        seen = {name: clients[0].subscribe(name) for name in ("copy.>", "push.a", "reply.a", "$JS.EVENT.ADVISORY.>")}
        for client in clients[1:]:
            until_routed(client, clients[0])
        clients[1].api(*stream("S", allow_direct=True, republish={"src": "S.>", "dest": "copy.>"}))
        clients[1].api(*consumer("S", "PULL"))
        clients[2].api(*consumer("S", "PUSH", deliver_subject="push.a"))
        for seq, client in enumerate(clients, 1):
            self.assertEqual(first_answer(client, "S.own", "ours")["seq"], seq)
            self.assertEqual(client.request("$JS.API.DIRECT.GET.S", {"seq": seq}), "ours")
            self.assertEqual(client.api("STREAM.NAMES")["streams"], ["S"])
            self.assertEqual([info["state"]["messages"] for info in client.api("STREAM.LIST")["streams"]], [seq])
            client.publish("$JS.API.CONSUMER.MSG.NEXT.S.PULL", "1", "reply.a")
            delivery = clients[0].next(seen["reply.a"])
            self.assertEqual(delivery.payload, b"ours")
            self.assertEqual(client.request(delivery.reply, "+ACK"), "")
        for sid in seen.values():
            self.assertTrue(sid == seen["reply.a"] or clients[0].next(sid))

        # Whatever a node had routed to a spy is ahead of a message from that node.
        for at, spy in enumerate(spies):
            sid = spy.subscribe("sync.end")
            spy.flush()
            for sender in spies[at // 3 * 3 :][:3]:
                sender.publish("sync.end")
                spy.next(sid)
            self.assertEqual([m for m in spy.take_messages() if not m.subject.startswith("sync.")], [])
            spy.send(f"UNSUB {sid}\r\nUNSUB 1")
        for spy in spies[::3]:
            self.assertEqual(spy.api("STREAM.INFO.TRAP")["state"]["messages"], 0)
            self.assertEqual(spy.api("STREAM.INFO.S")["state"]["messages"], 1)
            self.assertEqual(spy.api("CONSUMER.INFO.S.PULL")["num_pending"], 1)

        # The same ack subject names another consumer in another account.
        clients[0].request("S.own", "unacknowledged")
        clients[0].publish("$JS.API.CONSUMER.MSG.NEXT.S.PULL", "1", "reply.a")
        ack = clients[0].next(seen["reply.a"]).reply
        for spy in spies:
            spy.publish(ack, "+ACK")
            spy.api("STREAM.PURGE.S")
        self.assertEqual(clients[1].api("CONSUMER.INFO.S.PULL")["num_ack_pending"], 1)

        names = set(re.findall(r'headwater_replica_term\{stream="(.*S)"', self.nodes.get(0, "/metrics")))
        self.assertEqual(names, {"S", "A/S", "B/S"})
        details = self.nodes.page(0, "/jsz?acc=A&streams=true")["account_details"]
        self.assertEqual([(d["name"], [s["name"] for s in d["stream_detail"]]) for d in details], [("A", ["S"])])

    def test_streams_stay_in_their_account_when_every_node_is_killed(self):
        self.client(0, "live").api(*stream("KEPT"))
        self.assertEqual(self.client(0, "live").request("KEPT.a", "kept")["seq"], 1)
        for node in range(3):
            self.nodes.kill(node)
        for node in range(3):
            self.nodes.start(node)
        self.nodes.until_healthy()
        for node in range(3):
            client = self.client(node, "live")
            self.assertEqual(eventually(lambda: client.api("STREAM.INFO.KEPT"))["state"]["messages"], 1)  # noqa: B023
            self.assertEqual(rejection(self.client(node, auth_token="global-token"), "STREAM.INFO.KEPT", ""), 10059)

    def test_connections_are_limited_in_the_whole_cluster(self):
        first, _ = self.client(0, "few"), self.client(1, "few")

        def refusal():
            try:
                self.nodes.client(2, "few").close()
            except Closed as closed:
                return closed.args[0]

        self.assertEqual(eventually(refusal), ["maximum account active connections exceeded"])
        first.close()
        eventually(lambda: not refusal())

    def test_a_lowered_limit_closes_the_newest_connections(self):
        self.addCleanup(self.nodes.reload, AUTH)
        entry = user("lowered", 'account = "LOWERED"')
        self.nodes.reload(AUTH + entry)
        older, newer = self.client(0, "lowered"), self.client(0, "lowered")
        self.nodes.reload(AUTH + entry + "[accounts.LOWERED]\nmax_connections = 1\n")
        self.assertRaises(Closed, newer.next, "never")
        older.flush()

    def test_streams_consumers_and_bytes_are_limited(self):
        client, kib = self.client(1, "small"), "x" * 1024
        self.assertEqual(rejection(client, *stream("BIG", max_bytes=(1 << 20) + 1)), 10047)
        self.assertEqual(rejection(client, *stream("RAM", storage="memory")), 10028)
        client.api(*stream("ONE"))
        client.api(*stream("TWO", max_bytes=500_000))
        self.assertEqual(client.api("INFO")["reserved_storage"], 500_000)
        self.assertEqual(rejection(client, *stream("THREE")), 10027)
        self.assertEqual(rejection(client, "STREAM.UPDATE.TWO", stream("TWO", max_bytes=2 << 20)[1]), 10047)
        client.api(*consumer("ONE", "C"))
        self.assertEqual(rejection(client, *consumer("ONE", "D")), 10026)
        answers = [client.request("ONE.a", kib * 100) for _ in range(12)]
        self.assertEqual([answer.get("error", {}).get("err_code") for answer in answers], [None] * 10 + [10002] * 2)
        info = client.api("INFO")
        self.assertEqual((info["limits"]["max_storage"], info["storage"] // 102400), (3 << 20, 30))

        def is_rejected():
            client.api("STREAM.PURGE.TWO")
            return "error" in client.request("TWO.a", kib * 100)

        eventually(is_rejected)
        client.api("STREAM.DELETE.ONE")
        eventually(lambda: not is_rejected())

    def test_a_changed_file_applies_to_connected_clients(self):
        self.addCleanup(self.nodes.reload, AUTH)
        entries = [user("app", 'account = "LIVE"'), user("mover", 'account = "LIVE"')]
        self.nodes.reload(AUTH + "".join(entries))
        app, mover, sender = self.client(0, "app"), self.client(0, "mover"), self.client(1, "live")
        gone, wide, done = app.subscribe("news.secret"), app.subscribe("news.>"), app.subscribe("sync.done")
        until_routed(sender, app)
        rules = 'permissions.subscribe.deny = ["news.secret"]\npermissions.publish.deny = ["cmd"]\n'
        self.nodes.reload(AUTH + entries[0] + rules + user("mover", 'account = "A"'))
        revoked = f'Permissions Violation for Subscription to "news.secret" (sid "{gone}")'
        self.assertEqual(eventually(app.take_errors), [revoked])
        with self.assertRaises(Closed):
            mover.next("never")
        for subject in ("news.secret", "news.public", "sync.done"):
            sender.publish(subject)
        app.next(done)
        self.assertEqual([(m.sid, m.subject) for m in app.take_messages()], [(wide, "news.public")])
        self.assertEqual(app.request("cmd"), 'Permissions Violation for Publish to "cmd"')

        replace(self.nodes.auth, 'token = "hunter2"\n\n[accounts.A]\nimports = []\n')
        error = eventually(lambda: self.nodes.page(0, "/v1/config")["files"][0]["reload_error"])
        self.assertIn("line 4: imports: account imports are not supported", error)
        self.assertEqual(self.client(0, "app").request("cmd"), 'Permissions Violation for Publish to "cmd"')

    def test_a_wildcard_does_not_overhear_deliveries_of_denied_subjects(self):
        self.addCleanup(self.nodes.reload, AUTH)
        self.nodes.reload(AUTH + user("wide", 'account = "LIVE"', 'permissions.subscribe.deny = ["HEARD.secret"]'))
        wide, owner = self.client(0, "wide"), self.client(0, "live")
        owner.api(*stream("HEARD"))
        owner.api(*consumer("HEARD", "C"))
        for subject in ("HEARD.secret", "HEARD.public"):
            owner.request(subject, "x")
        everything, inbox = wide.subscribe(">"), owner.subscribe("inbox")
        wide.flush()
        owner.send("PUB $JS.API.CONSUMER.MSG.NEXT.HEARD.C inbox 1\r\n2")
        self.assertEqual(owner.next(inbox).subject, "HEARD.secret")
        while not (heard := wide.next(everything).subject).startswith("HEARD."):
            pass
        self.assertEqual(heard, "HEARD.public")

    def test_a_wildcard_does_not_widen_an_allow_list_and_responses_expire(self):
        self.addCleanup(self.nodes.reload, AUTH)
        rules = ['permissions.subscribe.allow = ["a.*", "sync.*"]', 'permissions.allow_responses.expires = "50ms"']
        self.nodes.reload(AUTH + user("narrow", 'account = "LIVE"', *rules))
        narrow, sender = self.client(0, "narrow"), self.client(0, "live")
        narrow.subscribe("a.>")
        self.assertEqual(narrow.take_errors(), [])
        for subject in ("a.b.c", "a.b"):
            sender.publish(subject, "", "late")
        sender.flush()
        self.assertEqual([message.subject for message in narrow.take_messages()], ["a.b"])
        time.sleep(0.1)
        narrow.publish("late")
        self.assertEqual(narrow.take_errors(), ['Permissions Violation for Publish to "late"'])

    def test_commands_name_the_account_and_escape_control_characters(self):
        self.client(0, "live").api(*stream("RED\x1b[31m", subjects=["red"]))
        url = f"--url=127.0.0.1:{self.nodes.ports[0][1]}"
        shown = run([find_headwater(), "recovery", url, "--stream", "LIVE/RED\x1b[31m"])
        self.assertIn("LIVE/RED\\u{1b}[31m", shown)
        missing = run([find_headwater(), "recovery", url, "--stream", "READY"], 1)
        self.assertIn("has a stream READY (outside $G, name it ACCOUNT/READY)", missing)
        self.assertNotIn("\x1b", shown + self.nodes.get(0, "/metrics"))

    def test_errors_omit_the_password_in_a_url(self):
        # The client port does not speak HTTP, and the second port is invalid.
        for host in (f"127.0.0.1:{self.nodes.ports[0][0]}", "127.0.0.1:port"):
            for command in (["recovery"], ["recovery", "--json"], ["nodes"], ["recover", "--all", "--voters=n1"]):
                shown = run([find_headwater(), *command, f"--url=http://ann:pw-url@{host}"], 1)
                self.assertIn(host, shown)
                self.assertNotIn("pw-url", shown)
        shown = run(["env", "HEADWATER_SERVER=nats://ann:pw-url@127.0.0.1", find_headwater(), "check", "--help"])
        self.assertIn("HEADWATER_SERVER", shown)
        self.assertNotIn("pw-url", shown)

    def test_store_files_are_private_unless_the_directory_is_setgid(self):
        for given, wanted in [(0o755, {0o700, 0o600}), (0o2775, {0o750, 0o640})]:
            with scratch() as directory:
                nodes = Nodes(directory, 1, AUTH)
                store = nodes.directory / "n1" / "store"
                store.mkdir(parents=True)
                store.chmod(given)
                with nodes:
                    nodes.until_healthy()
                self.assertEqual({path.stat().st_mode & 0o777 for path in store.rglob("*")}, wanted)

    def test_logs_name_who_changed_a_stream_and_hold_no_secret(self):
        client = self.client(2, "live")
        client.api(*stream("AUDITED"))
        client.api("STREAM.DELETE.AUDITED")
        for login in ({"user": "pw-live"}, {"user": "live", "pass": "pw-wrong"}, {"auth_token": "pw-token"}):
            self.assertRaises(Closed, self.nodes.client, 2, **login)
        wanted = r'account=LIVE user="live" remote=127.0.0.1:\d+ subject="\$JS.API.STREAM.DELETE.AUDITED" audit=true'
        eventually(lambda: re.search(wanted, self.nodes.log(2)) and self.nodes.log(2).count("wrong credentials") >= 3)
        shown = self.nodes.log(2) + json.dumps(self.nodes.page(2, "/connz?auth=true&state=any"))
        self.assertNotRegex(shown, "pw-|global-token")
