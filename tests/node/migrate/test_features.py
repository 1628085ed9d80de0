"""Headwater's own features through `headwater migrate`: each is carried over, or blocks or warns by name."""

import json
import random
import unittest

from lib.waiting import eventually
from proxy import proxy
from streams import Record, Streams, cluster, headers, migrate

ORDER_KEY = {"headwater.order_key": "2"}
TO_DEAD = {"headwater.dead_letter_stream": "DEAD"}


def letters(client, stream, count):
    """The payloads, once the stream has so many messages."""
    eventually(lambda: client.stream(stream)["state"]["messages"] >= count)
    return [record.payload for record in client.ledger(stream).values()]


def as_release_0_2_0(message):
    """For `proxy`: rejects the requests that this release does not know."""
    codes = {b'"dead_letters_held"': 10025, b'"num_ack_pending_unmatched"': 10038}
    if not (code := next((code for field, code in codes.items() if field in message), None)):
        return True
    body = json.dumps({"error": {"code": 400, "err_code": code, "description": "invalid request"}}).encode()
    return b"%s %d\r\n%s\r\n" % (message.split(b"\r\n")[0].rsplit(b" ", 1)[0], len(body), body)


def without_backups(message):
    """For `proxy`: also rejects `STREAM.SNAPSHOT`."""
    if b"stream_snapshot_response" not in message:
        return as_release_0_2_0(message)
    body = b'{"error":{"code":500,"err_code":10064,"description":"snapshot failed"}}'
    return b"%s %d\r\n%s\r\n" % (message.split(b"\r\n")[0].rsplit(b" ", 1)[0], len(body), body)


class Features(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.source, cls.target = (cls.enterClassContext(cluster("headwater")) for _ in range(2))

    def setUp(self):
        self.old, self.new = (self.enterContext(Streams(n.client_ports[0])) for n in (self.source, self.target))
        for client in (self.old, self.new):
            for name in client.api("STREAM.NAMES")["streams"] or []:
                client.api(f"STREAM.DELETE.{name}")

    def migrate(self, *flags, code=0):
        return migrate(self.source.urls, self.target.urls, *flags, code=code)

    def update(self, stream, **changes):
        self.old.api(f"STREAM.UPDATE.{stream}", self.old.stream(stream)["config"] | changes)

    def test_a_note_counts_the_resent_letters_that_will_not_expire(self):
        with cluster("nats-server") as source, Streams(source.client_ports[0]) as old:
            old.create("T", allow_msg_ttl=True)
            ttl, position = "Nats-TTL: 1h\r\n", "Headwater-Dead-Letter-Position: 1-1\r\n"
            blocks = (ttl, ttl + position, position, position + ttl, ttl + position)
            old.store(Record("t.a", headers=f"NATS/1.0\r\n{block}\r\n".encode()) for block in blocks)
            report = migrate(source.urls, self.target.urls, "--cut-over")
        self.assertIn("2 messages with the header Headwater-Dead-Letter-Position, starting at sequence 2", str(report))

    def test_messages_that_were_passed_and_not_delivered_are_delivered(self):
        old, new = self.old, self.new
        for name, retention in {"L": "limits", "I": "interest", "Q": "workqueue"}.items():
            old.create(name, retention=retention)
            old.durable(name, "c", metadata=ORDER_KEY)
            old.store(Record(f"{name.lower()}.{key}") for key in "aab")
            old.ack(old.fetch(name, "c", 2).values())
        old.create("WIDER", retention="workqueue")
        old.durable("WIDER", "c", filter_subject="wider.b")
        old.store(Record(f"wider.{key}") for key in "bab")
        old.ack(old.fetch("WIDER", "c", 2).values())
        old.durable("WIDER", "c", filter_subject="wider.*")
        report = self.migrate("--cut-over")
        for name in ("L", "I", "Q", "WIDER"):
            self.assertGreater(new.api(f"CONSUMER.INFO.{name}.c")["num_pending"], 0, name)
            self.assertEqual(list(new.fetch(name, "c", 1)), [2], name)
            self.assertRegex(str(report[name]["notes"]), "consumer c has messages that wait .* of 2 to 3")

    def test_an_unacknowledged_message_that_the_filter_no_longer_matches_blocks_the_cut_over(self):
        old = self.old
        old.create("S", retention="interest")
        old.durable("S", "c", filter_subject="s.*")
        old.store(Record(f"s.{key}") for key in "aba")
        taken = old.fetch("S", "c", 3)
        old.ack([taken[3]])
        old.durable("S", "c", filter_subject="s.a")
        blockers = self.migrate("--cut-over", code=1)["S"]["blockers"]
        self.assertIn("consumer c has 1 unacknowledged message that its filter no longer matches", str(blockers))
        with proxy(self.source.client_ports[0], as_release_0_2_0) as older:
            self.assertEqual(migrate(older, self.target.urls, "--cut-over", code=1)["S"]["blockers"], blockers)
        old.ack([taken[2]])
        self.assertNotIn("skip", str(self.migrate("--cut-over")["S"]["notes"]))
        self.assertEqual(list(self.new.fetch("S", "c", 1)), [1])

    def test_an_unmatched_message_that_no_backup_shows_is_not_removed(self):
        old, new = self.old, self.new
        for name, retention in {"Q": "workqueue", "I": "interest"}.items():
            old.create(name, retention=retention)
            old.durable(name, "c", filter_subject=f"{name.lower()}.*")
            old.store(Record(f"{name.lower()}.{key}") for key in "aba")
            old.ack([old.fetch(name, "c", 3)[3]])
            old.durable(name, "c", filter_subject=f"{name.lower()}.a")
        with proxy(self.source.client_ports[0], without_backups) as source:
            notes = str(migrate(source, self.target.urls, "--cut-over", "--stream=Q")["Q"]["notes"])
            self.assertIn("consumer c skips any", notes)
            self.assertIn("snapshot failed", notes)
            new.ack(new.fetch("Q", "c", 1).values())
            eventually(lambda: new.stream("Q")["state"]["first_seq"] == 2)
            self.assertEqual(new.stream("Q")["state"]["messages"], 1)
            error = migrate(source, self.target.urls, "--cut-over", "--stream=I", code=1)["error"]
            self.assertIn("would remove message 2, which consumer c may have got", error)

    def test_a_consumer_that_has_delivered_nothing_starts_where_it_would_have(self):
        old, new = self.old, self.new
        old.create("S")
        old.store(Record(f"s.{key}") for key in "abab")
        policies = {
            "all": ({}, 1),
            "last": ({}, 4),
            "new": ({}, 5),
            "last_per_subject": ({"filter_subject": "s.*"}, 3),
            "by_start_sequence": ({"opt_start_seq": 2}, 2),
            "by_start_time": ({"opt_start_time": old.dump("S")[1][1]}, 1),
        }
        for policy, (config, _) in policies.items():
            old.durable("S", policy, deliver_policy=policy, **config)
        old.store(Record(f"s.{key}") for key in "ab")
        notes = self.migrate("--cut-over")["S"]["notes"]
        for policy, (_, first) in policies.items():
            self.assertEqual(new.api(f"CONSUMER.INFO.S.{policy}")["num_pending"], 7 - first, policy)
            self.assertEqual(list(new.fetch("S", policy, 1)), [first], policy)
        self.assertRegex(str(notes), "consumer last_per_subject has the policy .* every message from 3 on")

    def test_held_letters_block_the_cut_over_until_their_target_has_them(self):
        old = self.old
        for name in ("S", "ORPHAN"):
            old.create(name, max_msgs=1)
            old.durable(name, "c", metadata=TO_DEAD)
            old.store(Record(f"{name.lower()}.x", name.encode() + number) for number in (b"1", b"2"))
        old.api("CONSUMER.DELETE.ORPHAN.c")
        # More than the snapshots that an account may take at once, and longer than a snapshot's window.
        for number in range(6):
            old.create(f"PLAIN{number}")
            old.store([Record(f"plain{number}.x", random.Random(number).randbytes(600_000))] * 3)
        self.assertIn("holds 1 dead letter for stream DEAD", str(self.migrate("--dry-run")["S"]["notes"]))
        with proxy(self.source.client_ports[0], as_release_0_2_0) as older:
            for source in (self.source.urls, older):
                report = migrate(source, self.target.urls, "--cut-over", "--retry-for=20s", code=1)
                for name in ("S", "ORPHAN"):
                    self.assertIn("holds 1 dead letter for stream DEAD", str(report[name]["blockers"]))
                self.assertEqual([report[f"PLAIN{number}"]["blockers"] for number in range(6)], [[]] * 6)
                self.assertFalse(self.new.api("STREAM.NAMES")["streams"])
            old.create("DEAD", metadata={"headwater.dead_letters_from": "S,ORPHAN"})
            letters(old, "DEAD", 2)
            eventually(lambda: "holds" not in str(self.migrate("--dry-run")))
            migrate(older, self.target.urls, "--cut-over", "--stream=S", "--stream=DEAD")
        self.assertCountEqual(letters(self.new, "DEAD", 2), [b"S1", b"ORPHAN1"])

    def test_a_chain_of_dead_letter_streams_continues(self):
        old, new = self.old, self.new
        old.create("S", retention="workqueue")
        old.create("DEAD", allow_rollup_hdrs=True, metadata={"headwater.dead_letters_from": "S"})
        old.create("BURIED", metadata={"headwater.dead_letters_from": "DEAD"})
        old.durable("S", "c", metadata=TO_DEAD)
        old.durable("DEAD", "c", metadata={"headwater.dead_letter_stream": "BURIED"})
        old.store(Record("s.x", b"%d" % n, headers(b"Nats-Msg-Id: %d" % n)) for n in range(3))
        old.ack(old.fetch("S", "c", 2).values(), "+TERM")
        old.ack(old.fetch("DEAD", "c", 1).values(), "+TERM")
        letters(old, "DEAD", 2), letters(old, "BURIED", 1)
        self.migrate()
        eventually(lambda: "holds" not in str(self.migrate("--dry-run")))
        self.migrate("--cut-over")
        new.ack(new.fetch("S", "c", 1).values(), "+TERM")
        new.ack(new.fetch("DEAD", "c", 2).values(), "+TERM")
        for name in ("DEAD", "BURIED"):
            self.assertEqual(letters(new, name, 3), [b"0", b"1", b"2"])

    def test_a_dead_letter_stream_is_promoted_before_its_senders(self):
        old, promoted = self.old, []
        old.create("A")
        for sender, name in ("AB", "BC"):
            old.create(name, metadata={"headwater.dead_letters_from": sender})
            old.durable(sender, "c", metadata={"headwater.dead_letter_stream": name})

        def note_promotion(message):
            if b"stream_update_response" in message:
                promoted.append(json.loads(message.split(b"\r\n")[-2])["config"]["name"])
            return True

        with proxy(self.target.client_ports[0], note_promotion) as target:
            migrate(self.source.urls, target, "--cut-over")
        self.assertEqual(promoted, ["C", "B", "A"])

    def test_a_message_that_expires_after_a_failed_cut_over_becomes_one_letter(self):
        old, new = self.old, self.new
        old.create("S", allow_msg_ttl=True)
        old.create("DEAD", metadata={"headwater.dead_letters_from": "S"})
        old.durable("S", "c", metadata=TO_DEAD)
        old.store(Record("s.x", ttl, headers(b"Nats-TTL: " + ttl)) for ttl in (b"2s", b"3s"))

        def publish_once_the_copy_has_its_consumer(message):
            if b"consumer_create_response" in message:
                old.store([Record("s.x", b"late")])
            return True

        with proxy(self.target.client_ports[0], publish_once_the_copy_has_its_consumer) as target:
            migrate(self.source.urls, target, "--cut-over", code=1)
        letters(old, "DEAD", 2)
        eventually(lambda: "holds" not in str(self.migrate("--dry-run")))
        self.migrate("--cut-over")
        # A letter that the copy held would arrive before this one.
        new.store([Record("s.x", b"last", headers(b"Nats-TTL: 1s"))])
        self.assertEqual(letters(new, "DEAD", 3), [b"2s", b"3s", b"last"])

    def test_a_message_that_was_exhausted_before_its_consumer_got_a_target_stays_and_is_no_letter(self):
        old, new = self.old, self.new
        old.create("S", retention="interest")
        old.durable("S", "c", max_deliver=1)
        old.store(Record("s.x", payload) for payload in (b"exhausted", b"done", b"terminated"))
        old.ack(old.fetch("S", "c", 1).values(), "-NAK")
        old.ack(old.fetch("S", "c", 1).values())
        eventually(lambda: old.api("CONSUMER.INFO.S.c")["num_ack_pending"] == 0)
        old.durable("S", "c", max_deliver=-1, metadata=TO_DEAD)
        notes = str(self.migrate("--cut-over")["S"]["notes"])
        self.assertEqual(list(new.dump("S")), [1, 3])
        self.assertRegex(notes, "consumer c gave up on 1 message.*consumer c sends dead letters to DEAD, which is not")
        new.create("DEAD", metadata={"headwater.dead_letters_from": "S"})
        new.ack(new.fetch("S", "c", 1).values(), "+TERM")
        self.assertEqual(letters(new, "DEAD", 1), [b"terminated"])

    def test_settings_are_those_of_the_source_at_the_cut_over(self):
        def settings(client, name):
            return {key: value for key, value in client.stream(name)["config"]["metadata"].items() if key[0] != "_"}

        removals = {"linearizable_reads": "", "dead_letter_max_held_bytes": "", "max_replay_bytes": "0"}
        chosen = {"linearizable_reads": "true", "dead_letter_max_held_bytes": "4096", "max_replay_bytes": "2000000"}
        chosen |= {"sync_mode": "interval", "sync_interval": "200ms", "dead_letters_from": "X"}
        for name in ("KEPT", "CHANGED"):
            self.old.create(name, metadata={f"headwater.{key}": value for key, value in chosen.items()})
        self.old.create("MEMORY", storage="memory", metadata={"headwater.in_memory": "true"})
        self.migrate()
        removals |= {"sync_mode": "always", "dead_letters_from": ""}
        self.update("CHANGED", metadata={f"headwater.{key}": value for key, value in removals.items()})
        self.migrate("--cut-over")
        for name in ("KEPT", "CHANGED", "MEMORY"):
            self.assertEqual(settings(self.new, name), settings(self.old, name))
