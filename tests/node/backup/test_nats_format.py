"""nats-server's archive: each server restores what the other has backed up, and the CLI's tools take ours."""

import itertools
import json
import unittest
from datetime import UTC, datetime

from fixtures import MIB, cluster, consume, create, ledger, names
from lib.client import first_answer
from lib.files import scratch
from lib.logins import Nodes
from lib.processes import run
from lib.waiting import eventually

HOUR = 3600 * 10**9
IDENTIFIER = b"\xff\x06\x00\x00S2sTwO"
END = bytes(5)
_numbers = itertools.count()


def varint(value):
    return bytes([value]) if value < 128 else bytes([value & 127 | 128]) + varint(value >> 7)


def entry(name, body=b"", seq=0, time=1, headers=b""):
    return b"".join(map(varint, (len(name), 2 * time, seq, len(headers), len(body)))) + name + headers + body


def content(*entries, **state):
    return b"NATSARC1" + entry(b"state.json", json.dumps(state).encode()) + b"".join(entries)


def s2(data):
    """One uncompressed chunk."""
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x82F63B78 * (crc & 1)
    crc ^= 0xFFFFFFFF
    masked = ((crc >> 15 | crc << 17) + 0xA282EAD8) & 0xFFFFFFFF
    return IDENTIFIER + b"\x01" + (4 + len(data)).to_bytes(3, "little") + masked.to_bytes(4, "little") + data


def ask(client, subject, payload=b"", headers=None):
    """The reply's payload."""
    inbox = f"_INBOX.ask{next(_numbers)}"
    sid = client.subscribe(inbox)
    lines = "".join(f"{name}: {value}\r\n" for name, value in (headers or {}).items())
    block = f"NATS/1.0\r\n{lines}\r\n".encode() if headers else b""
    sizes = f"HPUB {subject} {inbox} {len(block)}" if headers else f"PUB {subject} {inbox}"
    client.send_bytes(f"{sizes} {len(block) + len(payload)}\r\n".encode() + block + payload + b"\r\n")
    return client.next(sid).payload


def store(client, subject, headers=None, payload=b""):
    ack = json.loads(ask(client, subject, payload, headers))
    assert "error" not in ack, ack
    return ack


def fetch(client, stream, consumer, answer):
    """Answers the next delivery. Returns its sequence, and how often it has been delivered."""
    inbox = f"_INBOX.fetch{next(_numbers)}"
    sid = client.subscribe(inbox)
    client.publish(f"$JS.API.CONSUMER.MSG.NEXT.{stream}.{consumer}", "1", inbox)
    reply = client.next(sid).reply
    client.request(reply, answer)
    return int(reply.split(".")[5]), int(reply.split(".")[4])


def add_consumer(client, stream, name, **config):
    config = {"durable_name": name, "ack_policy": "explicit", "ack_wait": HOUR} | config
    client.api(f"CONSUMER.CREATE.{stream}.{name}", {"stream_name": stream, "config": config})


def update(client, stream, **changes):
    client.api(f"STREAM.UPDATE.{stream}", client.api(f"STREAM.INFO.{stream}")["config"] | changes)


def state(client, stream):
    return client.api(f"STREAM.INFO.{stream}")["state"]


def messages(client, stream):
    """In a form that does not depend on the server."""
    found, seq = [], 0
    for _ in range(eventually(lambda: state(client, stream))["messages"]):
        message = client.api(f"STREAM.MSG.GET.{stream}", {"seq": seq + 1, "next_by_subj": ">"})["message"]
        seq = message["seq"]
        found.append([message.get(key) or "" for key in ("seq", "time", "subject", "hdrs", "data")])
    return found


def summary(client, stream):
    counts = [eventually(lambda: state(client, stream))[key] for key in ("messages", "bytes", "first_seq", "last_seq")]
    consumers = {
        info["name"]: [info["delivered"][key] for key in ("consumer_seq", "stream_seq")]
        + [info[key] for key in ("num_ack_pending", "num_redelivered", "num_pending")]
        for info in client.api(f"CONSUMER.LIST.{stream}")["consumers"]
    }
    return counts, consumers, messages(client, stream)


def fill(client):
    """Gaps at both ends and between, headers, a payload that compresses, and consumers in every state."""
    create(client, "S", 20, allow_msg_ttl=True)
    store(client, "S.id", {"Nats-Msg-Id": "kept", "Other": "a b"}, b"ab" * 300_000)
    store(client, "S.ttl", {"Nats-TTL": "1h"})
    store(client, "S.id", {"Nats-Msg-Id": "removed"})
    for seq in (1, 9, 10, 23):
        client.api("STREAM.MSG.DELETE.S", {"seq": seq})
    consume(client, "S", "plain", [True, False, True, False])
    add_consumer(client, "S", "retries", max_deliver=3)
    answers = ["-NAK"] * 4 + ['-NAK {"delay": 1800000000000}']
    assert [fetch(client, "S", "retries", answer) for answer in answers] == [(2, 1), (2, 2), (2, 3), (3, 1), (3, 2)]
    add_consumer(client, "S", "ahead", deliver_policy="by_start_sequence", opt_start_seq=100)


class Case(unittest.TestCase):
    """Each test has both servers to itself, without streams."""

    nodes = 1

    @classmethod
    def setUpClass(cls):
        cls.directory = cls.enterClassContext(scratch())
        cls.theirs = cls.enterClassContext(Nodes(cls.directory, 1, "", kind="nats-server"))
        cls.ours = cls.enterClassContext(cluster(cls.nodes))
        cls.theirs.until_healthy()

    def setUp(self):
        self.nats, self.client = (self.enterContext(site.client(0)) for site in (self.theirs, self.ours))
        for client in (self.nats, self.client):
            for name in names(client):
                client.api(f"STREAM.DELETE.{name}")

    def back_up(self, site, stream):
        path = self.directory / f"backup{next(_numbers)}"
        run(site.cli("", "stream", "backup", stream, path, "--no-progress"))
        return path

    def restore(self, site, path, *flags, code=0):
        return run(site.cli("", "stream", "restore", path, "--no-progress", *flags), code)

    def edit(self, path, *flags):
        edited = self.directory / f"edited{next(_numbers)}"
        run(self.ours.cli("", "backup", "edit", path, edited, "--no-progress", *flags))
        return edited

    def replace_by_backup(self, *streams):
        paths = [self.back_up(self.ours, stream) for stream in streams]
        for stream in streams:
            self.client.api(f"STREAM.DELETE.{stream}")
        for path in reversed(paths):
            self.restore(self.ours, path)


class FromNatsServer(Case):
    def move(self, *streams):
        for stream in streams:
            self.restore(self.ours, self.back_up(self.theirs, stream))

    def test_messages_and_consumers_arrive_and_continue(self):
        fill(self.nats)
        self.move("S")
        self.assertEqual(summary(self.client, "S"), summary(self.nats, "S"))
        self.assertEqual(store(self.client, "S.id", {"Nats-Msg-Id": "kept"})["seq"], 21)
        self.assertEqual(store(self.client, "S.new")["seq"], 24)
        # The delayed message waits, and the exhausted one does not return.
        self.assertEqual(fetch(self.client, "S", "retries", "+ACK"), (4, 1))
        add_consumer(self.client, "S", "plain", ack_wait=10**8)
        eventually(lambda: fetch(self.client, "S", "plain", "+ACK") == (3, 2))

    def test_empty_streams_keep_their_sequences(self):
        create(self.nats, "NEW")
        create(self.nats, "PURGED", 5)
        self.nats.api("STREAM.PURGE.PURGED")
        self.move("NEW", "PURGED")
        # A new stream shows 0, but nats-server shows 1 for a restored one.
        self.assertEqual([state(self.client, name)["first_seq"] for name in ("NEW", "PURGED")], [1, 6])
        self.assertEqual([store(self.client, f"{name}.a")["seq"] for name in ("NEW", "PURGED")], [1, 6])

    def test_ttls_schedules_and_counters_are_rebuilt_from_the_messages(self):
        create(self.nats, "SUM", allow_msg_counter=True)
        store(self.nats, "SUM.a", {"Nats-Incr": "40"})
        create(self.nats, "T", allow_msg_ttl=True, allow_msg_schedules=True, allow_rollup_hdrs=True)
        store(self.nats, "T.timer", {"Nats-Schedule": "@every 1s", "Nats-Schedule-Target": "T.tick"})
        store(self.nats, "T.brief", {"Nats-TTL": "1s"})
        self.move("T", "SUM")
        self.assertEqual(store(self.client, "SUM.a", {"Nats-Incr": "2"})["val"], "42")
        eventually(lambda: {message[2] for message in messages(self.client, "T")} == {"T.timer", "T.tick"})

    def test_a_schedule_behind_another_message_of_its_subject_does_not_fire(self):
        def schedule(subject, seq, year, target):
            lines = f"NATS/1.0\r\nNats-Schedule: @at {year}-01-01T00:00:00Z\r\nNats-Schedule-Target: {target}\r\n\r\n"
            return entry(subject, seq=seq, headers=lines.encode())

        def subjects():
            return [message[2] for message in messages(self.client, "T")]

        create(self.nats, "T", allow_msg_schedules=True, allow_rollup_hdrs=True)
        path = self.back_up(self.theirs, "T")
        # One shares a frame with the older message, and one follows a gap. The genuine one is due last.
        entries = [entry(b"T.a", seq=1), entry(b"T.b", seq=2), schedule(b"T.a", 3, 2020, "T.no")]
        entries += [schedule(b"T.b", 5, 2020, "T.no"), schedule(b"T.c", 6, 2021, "T.yes")]
        next(path.glob("*.s2")).write_bytes(s2(content(*entries, END, first_seq=1, last_seq=6)))
        self.restore(self.ours, path)
        eventually(lambda: "will not fire: 2" in self.ours.log(0))
        eventually(lambda: subjects() == ["T.a", "T.b", "T.a", "T.b", "T.yes"])

    def test_consumers_that_may_get_too_many_messages_are_named(self):
        def consumer(name, policy, delivered, floor):
            config = {"durable_name": name, "ack_policy": "explicit", "deliver_policy": policy, "filter_subject": "S.>"}
            at = {"delivered": delivered, "ack_floor": floor}
            position = {key: {"consumer_seq": 0, "stream_seq": seq} for key, seq in at.items()}
            return entry(f"consumers/{name}".encode(), json.dumps({"config": config, "state": position}).encode())

        create(self.nats, "S")
        path = self.back_up(self.theirs, "S")
        # As a cluster writes them. The first two had unacknowledged messages.
        entries = [consumer("lost", "new", 0, 0), consumer("floor", "new", 1, 1), consumer("unused", "new", 2, 0)]
        entries += [consumer("lasts", "last_per_subject", 1, 0), consumer("done", "all", 3, 3)]
        entries += [entry(b"S.a", seq=seq) for seq in (1, 2, 3)]
        next(path.glob("*.s2")).write_bytes(s2(content(*entries, END, first_seq=1, last_seq=3, consumer_count=5)))
        self.restore(self.ours, path)
        self.assertEqual([fetch(self.client, "S", name, "+ACK")[0] for name in ("lost", "floor", "unused")], [1, 2, 3])
        for warning in "before their start: lost", "above it again: lost, floor", "superseded messages: lasts":
            eventually(lambda warning=warning: warning in self.ours.log(0))
            self.assertNotIn(f"{warning},", self.ours.log(0))

    def test_consumers_that_could_not_be_created_here_arrive(self):
        create(self.nats, "S", 1)
        add_consumer(self.nats, "S", "grouped", deliver_group="q")
        self.move("S")
        self.assertEqual(fetch(self.client, "S", "grouped", "+ACK"), (1, 1))
        update(self.client, "S", consumer_limits={"max_ack_pending": 5})
        self.replace_by_backup("S")
        self.assertEqual(self.client.api("CONSUMER.INFO.S.grouped")["config"]["max_ack_pending"], 1000)

    def test_mirrors_and_sources_continue_where_they_were(self):
        def sizes(client):
            return [state(client, name)["messages"] for name in ("MIRROR", "ALL")]

        create(self.nats, "LOG", 8)
        create(self.nats, "QUEUE", 3, retention="workqueue")
        create(self.nats, "MIRROR", subjects=[], mirror={"name": "LOG"})
        create(self.nats, "ALL", subjects=[], sources=[{"name": "LOG", "filter_subject": "LOG.0"}, {"name": "QUEUE"}])
        eventually(lambda: sizes(self.nats) == [8, 5])
        self.move("LOG", "QUEUE", "MIRROR", "ALL")
        for name in ("LOG", "QUEUE"):
            store(self.client, f"{name}.0", payload=b"new")
        eventually(lambda: [message[4] for message in messages(self.client, "ALL")].count("bmV3") == 2)
        eventually(lambda: sizes(self.client) == [9, 7])

    def test_an_interest_stream_keeps_what_a_source_of_nats_server_has_not_copied(self):
        create(self.nats, "I", retention="interest")
        create(self.nats, "COPY", subjects=[], sources=[{"name": "I"}])
        eventually(lambda: state(self.nats, "I")["consumer_count"] == 1)
        self.move("I")
        [holder] = self.client.api("CONSUMER.LIST.I")["consumers"]
        self.assertEqual(
            (holder["config"].get("sourcing"), "Delete it" in holder["config"]["description"]), (None, True)
        )
        store(self.client, "I.a")
        self.assertEqual(state(self.client, "I")["messages"], 1)


class FromHeadwater(Case):
    def test_nats_server_restores_it(self):
        fill(self.client)
        self.restore(self.theirs, self.back_up(self.ours, "S"))
        expected = summary(self.client, "S")
        # On a limits stream, nats-server is not told of the exhausted message.
        expected[1]["retries"][3] = 1
        self.assertEqual(summary(self.nats, "S"), expected)
        self.assertEqual(fetch(self.nats, "S", "retries", "+ACK"), (4, 1))

    def test_the_tools_of_the_cli_take_it(self):
        fill(self.client)
        path, before = self.back_up(self.ours, "S"), messages(self.client, "S")
        self.assertIn("3 consumers, 19 messages", run(self.ours.cli("", "backup", "validate", path)))
        self.assertIn("plain, retries, ahead", run(self.ours.cli("", "backup", "info", path)))
        self.client.api("STREAM.DELETE.S")
        self.restore(self.ours, self.edit(path, "--first-seq=4"))
        (_, _, first, last), consumers, after = summary(self.client, "S")
        self.assertEqual((first, last, after), (4, 23, before[2:]))
        # Of their unacknowledged messages, only 5 is left.
        self.assertEqual((consumers["plain"][2], consumers["retries"][2:4]), (1, [0, 0]))
        self.client.api("STREAM.DELETE.S")
        self.restore(self.ours, self.edit(path, "--renumber"))
        self.assertEqual(messages(self.client, "S"), [[seq, *old[1:]] for seq, old in enumerate(before, 1)])

    def test_a_stream_that_never_had_a_message_still_shows_that(self):
        create(self.client, "NEW")
        self.replace_by_backup("NEW")
        self.assertEqual(state(self.client, "NEW")["first_seq"], 0)

    def test_what_the_format_has_no_place_for_survives(self):
        def consumers():
            infos = self.client.api("CONSUMER.LIST.S")["consumers"]
            return [(info["created"], info["config"], info["num_redelivered"]) for info in infos]

        fill(self.client)
        add_consumer(self.client, "S", "lasts", deliver_policy="last_per_subject", filter_subject="S.>")
        before = ledger(self.client, "S"), consumers()
        self.replace_by_backup("S")
        self.assertEqual((ledger(self.client, "S"), consumers()), before)
        self.assertEqual(store(self.client, "S.id", {"Nats-Msg-Id": "removed"})["seq"], 23)
        self.assertEqual(store(self.client, "S.id", {"Nats-Expected-Last-Msg-Id": "removed"})["seq"], 24)

    def test_a_last_per_subject_consumer_starts_at_the_same_message_in_both_servers(self):
        create(self.client, "S", subjects=["S.>"])
        for key in "abc" * 4:
            store(self.client, f"S.{key}")
        add_consumer(self.client, "S", "lasts", deliver_policy="last_per_subject", filter_subject="S.>")
        for key in "aaa":
            store(self.client, f"S.{key}")
        # The stream then starts after the consumer's position.
        for seq in (1, 4):
            self.client.api("STREAM.MSG.DELETE.S", {"seq": seq})
        self.restore(self.theirs, self.back_up(self.ours, "S"))
        self.replace_by_backup("S")
        for client in (self.nats, self.client):
            self.assertEqual([fetch(client, "S", "lasts", "+ACK")[0] for _ in range(5)], [*range(10, 15)])

    def test_nats_server_does_not_get_waiting_messages_that_it_would_never_deliver(self):
        create(self.client, "S", subjects=["S.>"])
        add_consumer(self.client, "S", "c", max_deliver=1, metadata={"headwater.order_key": "2"})
        for key in "aab":
            store(self.client, f"S.{key}")
        self.assertEqual([fetch(self.client, "S", "c", "+WPI")[0] for _ in range(2)], [1, 3])
        self.restore(self.theirs, self.back_up(self.ours, "S"), code=1)
        self.replace_by_backup("S")
        self.assertEqual(self.client.api("CONSUMER.INFO.S.c")["num_pending"], 1)

    def test_a_consumer_whose_skipped_jobs_nats_server_would_remove_is_named(self):
        create(self.client, "Q", retention="workqueue", subjects=["Q.>"])
        for name in "skips", "works":
            add_consumer(self.client, "Q", name, filter_subject=f"Q.{name}", max_deliver=2)
        for name in ["nobody", "skips", "works"] * 3:
            store(self.client, f"Q.{name}")
        self.client.api("CONSUMER.RESET.Q.skips", {"seq": 8})
        # One is exhausted and one is pending. nats-server keeps both.
        self.assertEqual([fetch(self.client, "Q", "works", how)[0] for how in ("-NAK", "-NAK", "+WPI")], [3, 3, 6])
        self.restore(self.theirs, self.back_up(self.ours, "Q"))
        self.assertEqual([message[0] for message in messages(self.nats, "Q")], [1, 3, 4, 6, 7, 8, 9])
        eventually(lambda: "consumer skips removes the messages that it skipped (2)" in self.ours.log(0))
        self.assertNotIn("consumer works", self.ours.log(0))
        self.replace_by_backup("Q")
        self.assertEqual(state(self.client, "Q")["messages"], 9)

    def test_a_consumer_that_was_reset_beyond_the_end_of_its_queue_is_named_with_every_job(self):
        create(self.client, "BEYOND", 3, retention="workqueue")
        add_consumer(self.client, "BEYOND", "ahead")
        self.client.api("CONSUMER.RESET.BEYOND.ahead", {"seq": 100})
        self.back_up(self.ours, "BEYOND")
        eventually(lambda: "consumer ahead removes the messages that it skipped (3)" in self.ours.log(0))

    def test_skipped_jobs_arrive_if_their_consumer_is_deleted_or_reset_to_the_start(self):
        create(self.client, "Q", 3, retention="workqueue")
        for name in "01":
            add_consumer(self.client, "Q", name, filter_subject=f"Q.{name}")
            self.client.api(f"CONSUMER.RESET.Q.{name}", {"seq": 4})
        self.client.api("CONSUMER.DELETE.Q.0")
        self.client.api("CONSUMER.RESET.Q.1", {"seq": 1})
        self.restore(self.theirs, self.back_up(self.ours, "Q"))
        self.assertEqual(messages(self.nats, "Q"), messages(self.client, "Q"))
        self.assertEqual(fetch(self.nats, "Q", "1", "+ACK"), (2, 1))

    def test_a_widened_filter_gets_its_older_messages_in_both_servers(self):
        create(self.client, "Q", 3, retention="workqueue")
        add_consumer(self.client, "Q", "c", filter_subjects=["Q.2"])
        self.assertEqual(fetch(self.client, "Q", "c", "+ACK"), (3, 1))
        add_consumer(self.client, "Q", "c", filter_subjects=["Q.0", "Q.2"])
        self.restore(self.theirs, self.back_up(self.ours, "Q"))
        self.replace_by_backup("Q")
        self.assertEqual([fetch(client, "Q", "c", "+ACK") for client in (self.client, self.nats)], [(1, 1), (1, 2)])

    def test_headers_that_were_plain_text_stay_so(self):
        def subjects():
            return {message[2] for message in messages(self.client, "COPY")}

        create(self.client, "T", allow_msg_ttl=True)
        create(self.client, "COPY", sources=[{"name": "T"}])
        store(
            self.client, "COPY.text", {"Nats-Schedule": "@at 2020-01-01T00:00:00Z", "Nats-Schedule-Target": "COPY.no"}
        )
        store(self.client, "T.text", {"Nats-TTL": "1s"})
        eventually(lambda: subjects() == {"COPY.text", "T.text"})
        update(self.client, "COPY", sources=[])
        update(self.client, "COPY", allow_msg_ttl=True, allow_msg_schedules=True, allow_rollup_hdrs=True)
        self.replace_by_backup("COPY")
        store(self.client, "COPY.brief", {"Nats-TTL": "1s"})
        eventually(lambda: "COPY.brief" not in subjects())
        self.assertEqual(subjects(), {"COPY.text", "T.text"})

    def test_a_source_continues_although_its_copies_are_gone(self):
        create(self.client, "LOG", 5)
        create(self.client, "COPY", subjects=[], sources=[{"name": "LOG"}])
        eventually(lambda: state(self.client, "COPY")["messages"] == 5)
        self.client.api("STREAM.PURGE.COPY")
        self.replace_by_backup("COPY", "LOG")
        store(self.client, "LOG.new")
        eventually(lambda: state(self.client, "COPY")["messages"] > 0)
        self.assertEqual([message[2] for message in messages(self.client, "COPY")], ["LOG.new"])


class BadArchives(Case):
    def test_each_gets_its_error_and_leaves_nothing(self):
        create(self.nats, "S", 30, 10_000)
        path = self.back_up(self.theirs, "S")
        archive = next(path.glob("*.s2"))
        data, stream = archive.read_bytes(), {"first_seq": 1, "last_seq": 2}
        position = {"consumer_seq": 0, "stream_seq": 0}
        consumer = {"config": {"ack_wait": -1}, "state": {"delivered": position, "ack_floor": position}}
        next_year = int(datetime.now(UTC).timestamp() + 365 * 86400) * 10**9
        cases = [
            (data[:-1], "truncated"),
            (data[:200_000] + b"!!!!" + data[200_004:], "corrupt in the chunk at byte"),
            (data + data, "continues after its end"),
            (s2(content(entry(b"S.a", seq=1), **stream)), "truncated"),
            (s2(b"meta.inf".ljust(257, b"\0") + b"ustar\x0000"), "restore it into nats-server 2.15"),
            # A block and a message that claim gigabytes, and a gap of 2^60 messages.
            (IDENTIFIER + b"\x00\x09\x00\x00" + bytes(4) + varint(2**32 - 1), "corrupt in the chunk at byte 10"),
            (s2(content(b"\x01\x02\x01\x00" + varint(1 << 40), **stream)), "message 1 has 1099511627776 bytes"),
            (s2(content(entry(b"S.a", seq=1), END, first_seq=1, last_seq=1 << 60)), "the list of gaps"),
            (s2(content(entry(b"S.a", seq=1, time=next_year), END, **stream)), "ahead of this node"),
            (s2(content(entry(b"consumers/c", json.dumps(consumer).encode()), END, consumer_count=1)), "ack wait"),
        ]
        for broken, why in cases:
            with self.subTest(why):
                archive.write_bytes(broken)
                self.assertIn(why, self.restore(self.ours, path, code=1))
                self.assertEqual((names(self.client), self.ours.staged()), ([], []))
        archive.write_bytes(s2(content(entry(b"S.a", seq=1, time=9), entry(b"S.a", seq=2, time=5), END, **stream)))
        self.restore(self.ours, path)
        self.assertEqual({message[1] for message in messages(self.client, "S")}, {"1970-01-01T00:00:00.000000009Z"})
        eventually(lambda: "older than the one before them" in self.ours.log(0))

    def test_an_account_limit_counts_what_a_small_archive_expands_to(self):
        create(self.nats, "S")
        for _ in range(8):
            store(self.nats, "S.zeros", payload=bytes(MIB // 2))
        path = self.back_up(self.theirs, "S")
        self.assertLess(next(path.glob("*.s2")).stat().st_size, 10_000)
        self.assertIn("10047", run(self.ours.cli("small", "stream", "restore", path, "--no-progress"), 1))
        self.assertEqual(self.ours.staged(), [])


class Cluster(Case):
    nodes = 3

    def test_a_restore_survives_only_whole_and_reaches_every_replica(self):
        create(self.nats, "S", 40, 100_000)
        path = self.back_up(self.theirs, "S")
        data, request = next(path.glob("*.s2")).read_bytes(), json.loads((path / "backup.json").read_text())
        subject = self.client.api("STREAM.RESTORE.S", request)["deliver_subject"]
        for start in range(0, 3 * MIB, MIB // 2):
            self.assertEqual(ask(self.client, subject, data[start : start + MIB // 2]), b"")
        [staged] = self.ours.staged()
        self.ours.restart(int(staged.parents[2].name[1:]) - 1)
        eventually(lambda: not self.ours.staged(), 60)
        self.client = self.enterContext(self.ours.client(0))
        eventually(lambda: names(self.client) == [])

        self.restore(self.ours, path, "--replicas=3")
        self.assertEqual(first_answer(self.client, "S.new", "")["seq"], 41)
        eventually(lambda: self.client.api("STREAM.LEADER.STEPDOWN.S"))
        self.assertEqual(eventually(lambda: messages(self.client, "S"))[:40], messages(self.nats, "S"))
        # The client's node is not the leader's for at least two of these.
        for node in range(3):
            cli = [word.replace(self.ours.urls, self.ours.urls.split(",")[node]) for word in self.ours.cli("")]
            run([*cli, "stream", "backup", "S", path / str(node), "--no-progress"])
            self.assertIn("41 messages", run([*cli, "backup", "validate", path / str(node)]))
