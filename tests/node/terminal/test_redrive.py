"""`headwater redrive` against one node, with letters that the node makes and a few that a client imitates."""

import base64
import json
import tempfile
import unittest
from pathlib import Path

from binaries import HEADWATER, run
from lib.cluster import Cluster
from lib.connection import Conn
from lib.waiting import eventually

MAX_PAYLOAD = 16384
READ = ["$JS.API.STREAM.INFO.*", "$JS.API.STREAM.MSG.GET.*"]
USERS = {
    "reader": [*READ, "$JS.API.STREAM.MSG.DELETE.*", "*.allowed"],
    "sender": [*READ, "*.*"],
}
AUTH = 'no_auth_user = "admin"\n[[users]]\nuser = "admin"\n' + "".join(
    f'[[users]]\nuser = "{name}"\npassword = "secret"\npermissions.publish.allow = {json.dumps(allowed)}\n'
    for name, allowed in USERS.items()
)


class Redrive(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        directory = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        (directory / "auth.toml").write_text(AUTH)
        node = Cluster("headwater", HEADWATER, 1, directory)
        node.flags = [[f"--auth-file={directory / 'auth.toml'}", f"--max-payload={MAX_PAYLOAD}"]]
        cls.enterClassContext(node).wait_ready()
        cls.port = node.client_ports[0]
        cls.created = 0

    def setUp(self):
        self.conn = self.enterContext(Conn(("127.0.0.1", self.port)))
        Redrive.created += 1
        self.source, self.target = f"S{self.created}", f"D{self.created}"

    def ask(self, subject, payload="", headers=None):
        answer = json.loads(self.conn.request(subject, payload, headers)[-1])
        self.assertNotIn("error", answer, subject)
        return answer

    def api(self, subject, **body):
        return self.ask(f"$JS.API.{subject}", json.dumps(body) if body else "")

    def create(self, source=None, target=None):
        """The source listens on its name and one more token, and the target on its name."""
        self.api(f"STREAM.CREATE.{self.source}", name=self.source, subjects=[f"{self.source}.*"], **source or {})
        accepts = {"headwater.dead_letters_from": self.source}
        self.api(f"STREAM.CREATE.{self.target}", name=self.target, metadata=accepts, **target or {})
        sends = {"headwater.dead_letter_stream": self.target}
        config = {"durable_name": "w", "ack_policy": "explicit", "max_ack_pending": -1, "metadata": sends}
        self.api(f"CONSUMER.CREATE.{self.source}.w", stream_name=self.source, config=config)

    def state(self, stream):
        return self.api(f"STREAM.INFO.{stream}")["state"]

    def kill(self, token="a", payload="job", headers=None, term="+TERM"):
        """Publishes a message, terminates it, and waits for its letter."""
        last = self.state(self.target)["last_seq"]
        self.ask(f"{self.source}.{token}", payload, headers)
        self.conn.pub(self.pull(1)[0][3], term)
        eventually(lambda: self.state(self.target)["last_seq"] > last)

    def pull(self, count):
        self.conn.pub(f"$JS.API.CONSUMER.MSG.NEXT.{self.source}.w", str(count), self.conn.new_reply())
        return self.conn.collect(5, most=count)

    def imitate(self, **more):
        fields = {"Stream": self.source, "Consumer": "x", "Sequence": 1, "Deliveries": 0, "Reason": "expired", **more}
        self.ask(self.target, "", {f"Headwater-Dead-Letter-{name}": value for name, value in fields.items()})

    def stored(self, stream, seq):
        message = self.api(f"STREAM.MSG.GET.{stream}", seq=seq)["message"]
        return message["subject"], *(base64.b64decode(message.get(part, "")) for part in ("hdrs", "data"))

    def command(self, *flags, user=None):
        login = f"{user}:secret@" if user else ""
        return run(HEADWATER, "redrive", self.target, f"--server=nats://{login}127.0.0.1:{self.port}", *flags)

    def redrive(self, *flags, code=0, user=None, **counts):
        done = self.command("--json", *flags, user=user)
        self.assertEqual(done.returncode, code, done.stderr)
        result = json.loads(done.stdout)
        self.assertEqual({name: result[name] for name in counts}, counts, done.stderr)
        return result

    def test_letters_are_listed_escaped_and_selected(self):
        self.create()
        detail = "bad \x1b[2J\u202e input"
        self.kill("a", term=f"+TERM {detail}")
        self.ask(self.target, "not a letter")
        self.kill("b")
        self.imitate(Stream="OTHER")
        first = self.redrive(selected=3, not_letters=1, sent=0, error=None)["letters"][0]
        expected = {"seq": 1, "stream": self.source, "stream_seq": 1, "consumer": "w", "subject": f"{self.source}.a"}
        expected |= {"deliveries": 1, "reason": "terminated", "detail": detail, "damaged": False}
        self.assertEqual({name: first[name] for name in expected}, expected)
        self.assertEqual(first["stream_time"], self.api(f"STREAM.MSG.GET.{self.source}", seq=1)["message"]["time"])
        self.assertRegex(self.command().stdout, r"\.a +1  terminated  bad \\u\{1b\}\[2J\\u\{202e\} input\n")
        for flags, seqs in [
            (["--stream=OTHER"], [4]),
            (["--consumer=w"], [1, 3]),
            (["--subject=*.b"], [3]),
            (["--reason=expired,max_bytes"], [4]),
            (["--seq=4,1"], [1, 4]),
            (["--seq=2-3,99-"], [3]),
            (["--seq=2-", "--limit=1"], [3]),
        ]:
            self.assertEqual([letter["seq"] for letter in self.redrive(*flags)["letters"]], seqs, flags)
        self.assertEqual(self.state(self.target)["messages"], 4)

    def test_a_copy_keeps_its_content_and_is_stored_once(self):
        self.create({"allow_rollup_hdrs": True}, {"retention": "workqueue"})
        own = [("B", "1"), ("A", "x "), ("B", "2")]
        instructions = [("Nats-Msg-Id", "old"), ("Nats-Expected-Last-Sequence", "0"), ("Nats-Rollup", "all")]
        self.kill(payload=b"\xff\r\n", headers=own + instructions)
        self.redrive("--send", "--keep", sent=1, duplicates=0, deleted=0)
        self.redrive("--send", sent=1, duplicates=1, deleted=1)
        self.assertEqual([self.state(stream)["messages"] for stream in (self.source, self.target)], [2, 0])
        subject, headers, payload = self.stored(self.source, 2)
        self.assertEqual((subject, payload), (f"{self.source}.a", b"\xff\r\n"))
        added = rf"Nats-Msg-Id: redrive\S+\r\nNats-Expected-Stream: {self.source}\r\n"
        self.assertRegex(headers.decode(), rf"^NATS/1.0\r\nB: 1\r\nA: x \r\nB: 2\r\n{added}\r\n$")

    def test_many_letters_keep_their_order_and_those_that_die_again_stay(self):
        count = 2500
        self.create({"max_msgs": 1})
        for number in range(count):
            self.conn.pub(f"{self.source}.a", str(number))
        self.ask(f"{self.source}.a", "last")
        eventually(lambda: self.state(self.target)["messages"] == count)
        # Each copy displaces the one before it, which becomes a letter while the command runs.
        letters = self.redrive("--send", sent=count, deleted=count)["letters"]
        moves = [(letter["stream_seq"], letter["sent"]["seq"]) for letter in letters]
        self.assertEqual(moves, [(seq, count + 1 + seq) for seq in range(1, count + 1)])
        eventually(lambda: self.state(self.target)["messages"] == count)
        self.assertEqual(self.stored(self.source, 2 * count + 1)[2], str(count - 1).encode())

    def test_letters_that_cannot_be_sent_stay_and_the_others_go(self):
        self.create()
        self.kill(payload="x" * MAX_PAYLOAD)
        self.imitate(Damaged="true")
        self.imitate(Stream="GONE")
        self.imitate()
        self.imitate(Stream=self.target)
        self.kill()
        letters = self.redrive("--send", code=1, sent=1, deleted=1, not_sent=5, error=None)["letters"]
        reasons = ["max_payload", "damaged", "GONE does not exist", "does not listen on", "holds the letter"]
        for letter, why in zip(letters[:5], reasons, strict=True):
            self.assertIn(why, letter["error"])
        self.assertEqual([self.state(stream)["messages"] for stream in (self.source, self.target)], [3, 5])

    def test_a_transformed_subject_needs_another_one(self):
        self.create({"subject_transform": {"src": "*.*", "dest": f"{self.source}.x{self.source}"}})
        self.kill()
        self.assertIn("again; name a subject with --to", self.redrive("--send", code=1)["letters"][0]["error"])
        self.redrive("--send", "--keep", f"--to={self.source}.b", sent=1)
        self.api("STREAM.CREATE.RETRY", name="RETRY", subjects=["retry.*"])
        self.redrive("--send", "--subject=*.*", "--to=retry.{{wildcard(1)}}", sent=1, deleted=1)
        self.assertEqual(self.stored("RETRY", 1)[::2], (f"retry.{self.source}", b"job"))

    def test_a_letter_without_a_listener_does_not_stop_the_others(self):
        self.create()
        for token in ["nowhere", "nowhere", self.source]:
            self.kill(token)
        flags = ["--send", "--subject=*.*", "--to={{wildcard(2)}}.b"]
        letters = self.redrive(*flags, code=1, sent=1, deleted=1, not_sent=2, error=None)["letters"]
        for letter in letters[:2]:
            self.assertIn("no stream listens on nowhere.b", letter["error"])

    def test_a_copy_for_another_subject_is_not_a_duplicate(self):
        self.create()
        self.kill()
        self.redrive("--send", "--keep", f"--to={self.source}.b", sent=1)
        self.redrive("--send", sent=1, duplicates=0, deleted=1)
        self.assertEqual(self.stored(self.source, 3)[0], f"{self.source}.a")

    def test_a_letter_stays_if_an_interest_stream_would_drop_its_copy(self):
        self.create({"retention": "interest"})
        self.kill("a")
        self.kill("b")
        self.api(f"CONSUMER.DELETE.{self.source}.w")
        self.assertIn("no consumer's filter", self.redrive("--send", code=1, not_sent=2)["letters"][0]["error"])
        for name, filters, left in [("b", {"filter_subject": f"{self.source}.b"}, 1), ("all", {}, 0)]:
            config = {"durable_name": name, "ack_policy": "explicit", **filters}
            self.api(f"CONSUMER.CREATE.{self.source}.{name}", stream_name=self.source, config=config)
            self.redrive("--send", code=left, sent=1, deleted=1, not_sent=left, error=None)
            self.assertEqual(self.state(self.target)["messages"], left)
        self.assertEqual([self.stored(self.source, seq)[0] for seq in (3, 4)], [f"{self.source}.{t}" for t in "ba"])

    def test_a_rejected_copy_stops_the_run_and_keeps_its_letter(self):
        self.create({"max_msgs": 5, "discard": "new"})
        for _ in range(4):
            self.kill()
        self.assertRegex(self.redrive("--send", code=1, sent=1, deleted=1)["error"], r"letter 2, .*maximum messages")
        self.assertEqual(self.state(self.target)["first_seq"], 2)

    def test_the_users_permissions_apply(self):
        self.create()
        for token in ["allowed", "denied", "allowed", "allowed", "allowed"]:
            self.kill(token)
        # The third letter is in flight beside the second.
        error = self.redrive("--send", user="reader", code=1, sent=2, deleted=2, not_sent=1)["error"]
        self.assertIn(f'Permissions Violation for Publish to "{self.source}.denied"', error)
        error = self.redrive("--send", user="sender", code=1, sent=1, deleted=0)["error"]
        self.assertRegex(error, "letter 2 was sent, but cannot be deleted.*Permissions Violation")
        self.assertEqual([self.state(stream)["messages"] for stream in (self.source, self.target)], [8, 3])

    def test_a_target_that_denies_deletes_needs_keep(self):
        self.create(target={"deny_delete": True})
        self.kill()
        done = self.command("--send")
        self.assertEqual((done.returncode, self.state(self.source)["messages"]), (1, 1))
        self.assertIn("add --keep", done.stderr)
        self.redrive("--send", "--keep", sent=1, deleted=0)

    def test_mistakes_are_named(self):
        for flags, code, named in [
            ([], 1, f"stream {self.target}: stream not found"),
            (["--seq=5-2"], 2, "--seq"),
            (["--reason=bored"], 2, "max_deliver"),
            (["--subject=a..b"], 2, "--subject"),
            (["--keep"], 2, "--send"),
            (["--send", "--to=a.*"], 2, "--to"),
        ]:
            done = self.command("--json", *flags)
            self.assertEqual((done.returncode, done.stdout), (code, ""), flags)
            self.assertIn(named, done.stderr)
        done = self.command(user="nobody")
        self.assertIn("check the login", done.stderr)
        self.assertNotIn("secret", done.stderr)
