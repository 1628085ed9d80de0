"""What `headwater migrate` carries over, and what it rejects."""

import hashlib
import itertools
import os
import random
import re
import struct
import time
import unittest

from lib.logins import user
from lib.processes import run
from lib.waiting import eventually
from proxy import proxy
from streams import Record, Streams, assert_same, cluster, command, headers, migrate, until_same

SECOND = 10**9


def numbered(subject, count):
    return [Record(subject, b"%d" % n) for n in range(count)]


def with_times(times):
    """For `proxy`: gives messages these Unix times, by sequence, without changing the length of a response."""

    def rewrite(message):
        seq = next((seq for seq in times if b'"seq":%d,' % seq in message), None)
        text = time.strftime('"time":"%Y-%m-%dT%H:%M:%S', time.gmtime(times.get(seq)))
        return seq is None or re.sub(rb'"time":".{19}', text.encode(), message)

    return rewrite


def with_created(times):
    """For `proxy`: gives streams the last of these creation times, as some versions of nats-server do by themselves."""

    def rewrite(message):
        if not times or b"stream_info_response" not in message:
            return True
        line, body = message.split(b"\r\n", 1)
        body = re.sub(rb'"created":"[^"]*"', b'"created":"%s"' % times[-1].encode(), body)
        return b"%s %d\r\n%s" % (line.rsplit(b" ", 1)[0], len(body) - 2, body)

    return rewrite


class Pair(unittest.TestCase):
    kind = "nats-server"

    def setUp(self):
        self.source, self.target = self.enterContext(cluster(self.kind)), self.enterContext(cluster("headwater"))
        self.old, self.new = (self.enterContext(Streams(n.client_ports[0])) for n in (self.source, self.target))

    def migrate(self, *flags, code=0):
        return migrate(self.source.urls, self.target.urls, *flags, code=code)


class FromNats(Pair):
    def test_an_unmatched_message_in_the_backup_blocks_the_cut_over(self):
        old = self.old
        old.create("S")
        old.durable("S", "c", filter_subject="s.*")
        old.store(Record(f"s.{key}") for key in "aba")
        taken = old.fetch("S", "c", 3)
        old.ack([taken[3]])
        old.durable("S", "c", filter_subject="s.a")
        blockers = self.migrate("--cut-over", code=1)["S"]["blockers"]
        self.assertIn("consumer c has 1 unacknowledged message that its filter no longer matches", str(blockers))
        old.ack([taken[2]])
        self.assertNotIn("skip", str(self.migrate("--cut-over")["S"]["notes"]))

    def test_bytes_and_settings(self):
        old, new = self.old, self.new
        old.create("RAW", deny_delete=True, deny_purge=True, metadata={"team": "a"}, max_age=3600 * SECOND)
        odd = [headers(b"Z: 1", b"a:2 ", b"Z:\t3"), headers(), headers(b"Nats-Sequence: 7")]
        raw = old.store([*numbered("raw.x", 2500), *(Record("raw.h", b"", head) for head in odd)])
        raw |= old.store([Record("raw." + "s" * 900, random.Random(1).randbytes(1 << 20))])
        old.create("BINARY")
        old.store([Record("binary.x", b"", headers(b"Latin: \xe9", b"no colon"))])
        old.create("EMPTY")
        old.create("LATE", first_seq=10**12)
        old.store(numbered("late.x", 2))
        old.create("PURGED", storage="memory")
        old.store(numbered("purged.x", 5))
        old.api("STREAM.PURGE.PURGED")
        old.create("SEALED")
        old.store(numbered("sealed.x", 2))
        old.api("STREAM.UPDATE.SEALED", {**old.stream("SEALED")["config"], "sealed": True})
        old.create("COUNT", allow_msg_counter=True)
        add = Record("count.x", b"", headers(b"Nats-Incr: +2"))
        old.store([add, add])
        old.create("MAPPED", subject_transform={"src": ">", "dest": "to.>"})
        old.store(numbered("mapped.x", 2))
        report = self.migrate("--cut-over")

        def settings(client, name):
            config = client.stream(name)["config"]
            config["metadata"] = {key: v for key, v in config["metadata"].items() if not key.startswith("_nats.")}
            return config, client.stream(name)["state"]["last_seq"]

        for name in old.api("STREAM.NAMES")["streams"]:
            assert_same(new.dump(name), old.dump(name))
            self.assertEqual(settings(new, name), settings(old, name))
            self.assertEqual([client.stream(name)["state"]["consumer_count"] for client in (old, new)], [0, 0])
        digest = hashlib.sha256()
        for seq, (subject, payload, head) in raw.items():
            parts = [struct.pack("<Q", len(part)) + part for part in (subject.encode(), head, payload)]
            digest.update(struct.pack("<Q", seq) + b"".join(parts))
        self.assertEqual(report["RAW"]["digest"], digest.hexdigest())
        self.assertEqual(new.request_all([add])[0]["val"], "6")
        self.assertEqual(self.migrate()["COUNT"]["stage"], "promoted")
        self.assertIn("Nothing to do", run(command(self.source.urls, self.target.urls, "--cut-over")))
        old.store([add])
        self.assertIn(
            "cut over at sequence 2, but the source is now at 3", self.migrate(code=1)["COUNT"]["blockers"][0]
        )

    def test_consumers_continue(self):
        old, new = self.old, self.new
        old.create("S")
        old.store(numbered("s.x", 10))
        for name in ("unused", "done", "holes"):
            old.durable("S", name)
        old.durable("S", "new", deliver_policy="new")
        old.durable("S", "lasts", deliver_policy="last_per_subject", filter_subject="s.>")
        old.durable("S", "late", deliver_policy="by_start_sequence", opt_start_seq=7)
        old.durable("S", "push", deliver_subject="pushed")
        old.store(numbered("s.x", 10))
        old.ack(old.fetch("S", "done", 5).values())
        old.ack(message for seq, message in old.fetch("S", "holes", 6).items() if seq != 4)
        old.ack(old.fetch("S", "lasts", 1).values())
        old.fetch("S", "new", 2)
        old.fetch("S", "late", 2)

        old.create("I", retention="interest")
        old.durable("I", "fast", max_deliver=1)
        old.durable("I", "slow")
        old.store(numbered("i.x", 3000))
        self.migrate()
        fast = old.fetch("I", "fast", 8)
        old.ack([fast.pop(2)], "-NAK")
        old.ack([*fast.values(), *old.fetch("I", "fast", 1).values(), *old.fetch("I", "slow", 4).values()])
        eventually(lambda: old.stream("I")["state"]["messages"] == 2997)
        eventually(lambda: old.api("CONSUMER.INFO.I.fast")["num_ack_pending"] == 0)

        report = self.migrate("--cut-over")
        self.assertIn("holes has 1 unacknowledged message, so all of 4 to 6", str(report["S"]["notes"]))
        self.assertEqual(report["I"]["removed"], 3)
        self.assertEqual(list(new.dump("I")), [2, *range(5, 3001)])
        nexts = {"S.unused": (1, 1), "S.done": (6, 6), "S.holes": (4, 7), "S.new": (11, 3), "S.lasts": (11, 2)}
        for name, expected in {**nexts, "S.late": (7, 3), "I.fast": (10, 10), "I.slow": (5, 5)}.items():
            [(seq, message)] = new.fetch(*name.split("."), 1).items()
            self.assertEqual((seq, int(message.reply.split(".")[-3])), expected, name)
        self.assertEqual(new.next(new.subscribe("pushed")).payload, b"0")
        # An application repeats its create request when it starts.
        new.durable("S", "new", deliver_policy="new")
        new.create("S")
        old.fetch("S", "done", 1)
        self.assertIn("used since", self.migrate("--cut-over", code=1)["S"]["blockers"][0])

    def test_mirrors_and_sources_continue(self):
        old, new = self.old, self.new
        old.create("S")
        old.store(numbered("s.x", 5))
        old.create("M", mirror={"name": "S"})
        old.create("ALL", sources=[{"name": "S"}])
        eventually(lambda: all(old.stream(name)["state"]["messages"] == 5 for name in ("M", "ALL")))
        self.assertIn("not part of this migration", self.migrate("--stream=M", code=1)["M"]["blockers"][0])
        self.migrate("--cut-over")
        new.store([Record("s.x", b"5")])
        until_same(new, "M", new.dump("S"))
        eventually(lambda: new.stream("ALL")["state"]["messages"] > 5)
        self.assertEqual([int(record.payload) for record in new.ledger("ALL").values()], list(range(6)))


class FromHeadwater(FromNats if os.environ.get("HEADWATER_LONG") else Pair):
    kind = "headwater"
    test_consumers_continue = FromNats.test_consumers_continue


class Guards(Pair):
    def test_dry_run_and_blockers_change_nothing(self):
        self.old.create("FINE", storage="memory")
        self.old.create("TAKEN")
        self.old.create("OVERLAP")
        self.old.create("FAR", mirror={"name": "X", "external": {"api": "$JS.hub.API"}})
        self.old.durable("FINE", "odd", metadata={"headwater.x": "1"})
        self.new.create("TAKEN", subjects=["overlap.a"])
        whys = {"TAKEN": "already has", "OVERLAP": "overlaps", "FAR": "external", "FINE": "consumer odd"}
        for flags in (["--dry-run"], [], ["--cut-over"]):
            report = self.migrate(*flags, code=1)
            for name, why in whys.items():
                self.assertIn(why, str(report[name]["blockers"]))
        text = run(command(self.source.urls, self.target.urls, "--dry-run", "--stream=FINE", "--exclude=FINE.odd"))
        self.assertIn("note: FINE: Headwater stores memory streams in files", text)
        self.assertIn("--replicas 1", str(self.migrate("--replicas=3", code=1)["FINE"]["blockers"]))
        self.assertIn("--stream TYPO", self.migrate("--stream=TYPO", code=1)["error"])
        self.assertIn("not Headwater", migrate(self.target.urls, self.source.urls, code=1)["error"])
        self.assertNotIn("hunter2", run(command("http://a:hunter2@127.0.0.1", self.target.urls), code=2))
        self.assertEqual(self.new.api("STREAM.NAMES")["streams"], ["TAKEN"])

    def test_no_stream_is_promoted_while_the_source_is_in_use(self):
        old = self.old
        old.create("IDLE")
        old.create("S", max_age=3600 * SECOND)
        old.durable("S", "c")
        old.store(numbered("s.x", 3))
        uses = {"its publishers": lambda: old.store([Record("s.x")]), "consumer c": lambda: old.fetch("S", "c", 1)}
        uses["4 to 3 messages"] = lambda: old.api("STREAM.MSG.DELETE.S", {"seq": 2})
        uses["configuration"] = lambda: old.api("STREAM.UPDATE.S", {**old.stream("S")["config"], "max_msgs": 99})
        for why, use in uses.items():

            def use_after_the_comparison(message, use=use):
                return b"consumer_create_response" not in message or bool(use())

            with proxy(self.target.client_ports[0], use_after_the_comparison) as url:
                self.assertIn(why, migrate(self.source.urls, url, "--cut-over", code=1)["error"])
        old.subscribe("pushed")
        old.durable("IDLE", "waiting", deliver_subject="pushed")
        self.assertIn("consumer waiting", self.migrate("--cut-over", code=1)["error"])
        self.assertTrue(all("mirror" in self.new.stream(name)["config"] for name in ("S", "IDLE")))

    def test_a_copy_that_differs_is_not_promoted(self):
        for name in ("LOST", "FORGED", "AGAIN"):
            self.old.create(name)
            self.old.store(numbered(f"{name.lower()}.x", 3))
        self.migrate()
        self.new.delete("LOST", [2])
        self.assertIn("message 2 is missing", self.migrate("--cut-over", "--stream=LOST", code=1)["error"])
        self.old.store([Record("forged.x", b"a")])
        batch = struct.pack("<B6Q3I", 1, 0, 3, 4, 0, 4, time.time_ns(), 8, 0, 1) + b"forged.xb"
        self.new.request_all([Record("$JS.API.STREAM.IMPORT.FORGED", batch)])
        self.assertIn("message 4 differs", self.migrate("--cut-over", "--stream=FORGED", code=1)["error"])
        self.old.api("STREAM.DELETE.AGAIN")
        self.old.create("AGAIN")
        self.old.store(numbered("again.y", 9))
        self.assertIn("another stream of this name", self.migrate(code=1)["AGAIN"]["blockers"][0])

    def test_a_changed_creation_time_is_not_another_stream(self):
        times = []
        url = self.enterContext(proxy(self.source.client_ports[0], with_created(times)))
        self.old.create("S")
        self.old.store(numbered("s.x", 3))
        migrate(url, self.target.urls)
        for flags in ([], ["--cut-over"]):
            times.append(self.old.stream("S")["ts"])
            self.old.store(numbered("s.x", 3))
            self.assertEqual(migrate(url, self.target.urls, *flags)["S"]["copied"], 3)
        times.append(self.old.stream("S")["ts"])
        migrate(url, self.target.urls, "--cut-over")
        self.assertEqual(self.new.dump("S"), self.old.dump("S"))

    def test_lost_replies_and_unparsable_headers_skip_nothing(self):
        old, data = self.old, random.Random(2)
        old.create("PULLED")
        old.store(numbered("pulled.x", 3000))
        old.create("SPARSE", retention="workqueue")
        old.store(Record("sparse.x", bytes(data.choice([1] * 99 + [200_000]))) for _ in range(3000))
        old.delete("SPARSE", [seq for seq in range(1, 3001) if data.random() < [0.1, 0.97, 1][(seq - 1) // 500 % 3]])
        deliveries, gets = itertools.count(), itertools.count()

        def passes(message):
            if b"$JS.ACK." in message:
                return next(deliveries) != 100
            return b'"subject":"sparse.x"' not in message or next(gets) != 100

        old.create("ODD")
        old.store([*numbered("odd.x", 2500), Record("odd.x", b"", headers(b"Latin: \xe9")), Record("odd.x")])
        before = {name: old.dump(name) for name in ("PULLED", "SPARSE", "ODD")}
        with proxy(self.source.client_ports[0], passes) as url:
            migrate(url, self.target.urls, "--exclude=ODD")
        self.assertGreater(min(next(deliveries), next(gets)), 100)
        self.migrate("--stream=ODD")
        for name, messages in before.items():
            assert_same(self.new.dump(name), messages)
            self.assertEqual(old.stream(name)["state"]["messages"], len(messages))

    def test_messages_expire_during_and_after_the_cut_over(self):
        self.old.create("TTL", allow_msg_ttl=True)
        self.old.store(Record("ttl.x", b"", headers(b"Nats-TTL: " + ttl)) for ttl in (b"1s", b"2s", b"1h"))
        self.old.create("AGE", max_age=SECOND // 2)
        self.old.store(numbered("age.x", 100))
        self.migrate("--cut-over")
        eventually(lambda: list(self.new.dump("TTL")) == [3] and not self.new.dump("AGE"))

    def test_a_read_error_is_not_taken_for_a_gap(self):
        self.old.create("S")
        ledger = self.old.store(numbered("s.x", 9))
        error = b'{"error":{"code":404,"err_code":10037}}'
        for unreadable in ([5], range(5, 10)):

            def fail(message, unreadable=unreadable):
                if not any(b'"seq":%d,' % seq in message for seq in unreadable):
                    return True
                return b"%s %d\r\n%s\r\n" % (b" ".join(message.split()[:3]), len(error), error)

            with proxy(self.source.client_ports[0], fail) as url:
                self.assertIn("after 4", migrate(url, self.target.urls, "--retry-for=0s", code=1)["error"])
        self.migrate()
        assert_same(self.new.ledger("S"), ledger)

    def test_what_could_lose_messages_blocks_the_cut_over(self):
        old = self.old
        old.create("I", retention="interest")
        old.durable("I", "expiring", inactive_threshold=600 * SECOND)
        old.durable("I", "named", durable_name="", inactive_threshold=600 * SECOND)
        old.create("Q", retention="workqueue")
        old.durable("Q", "worker")
        old.create("RIVAL", sources=[{"name": "Q"}])
        old.create("SHARED", retention="workqueue")
        for name, subject in {"A": "shared.a.*", "A1": "shared.a.1", "B": "shared.b"}.items():
            old.create(name, sources=[{"name": "SHARED", "filter_subject": subject}])
        old.create("S")
        old.store(numbered("s.x", 3))
        old.create("M", mirror={"name": "S"})
        eventually(lambda: old.stream("M")["state"]["messages"] == 3)
        report = self.migrate("--cut-over", code=1)
        self.assertRegex(str(report["I"]["blockers"]), "expiring can expire.*named has no durable name")
        self.assertIn("consumer worker", report["RIVAL"]["blockers"][0])
        self.assertIn("stream A1", report["A"]["blockers"][0])
        self.assertEqual(report["B"]["blockers"], [])
        with proxy(self.source.client_ports[0], lambda message: message.replace(b'"lag":0', b'"lag":7')) as url:
            report = migrate(url, self.target.urls, "--cut-over", "--stream=S", "--stream=M", "--retry-for=1s", code=1)
        self.assertIn("not caught up", report["error"])

    def test_a_timestamp_from_the_future_stops_the_copy_until_it_is_deleted(self):
        self.old.create("S", max_age=3600 * SECOND)
        self.old.store(numbered("s.x", 4))
        with proxy(self.source.client_ports[0], with_times({3: time.time() + 10**6})) as url:
            error = migrate(url, self.target.urls, "--retry-for=1s", code=1)["error"]
            self.assertRegex(error, r"message 3 of the origin is \d+ s ahead")
            self.old.delete("S", [3])
            migrate(url, self.target.urls)
        assert_same(self.new.dump("S"), self.old.dump("S"))

    def test_early_timestamps_are_awaited_and_kept(self):
        self.old.create("S")
        self.old.store(numbered("s.x", 4))
        with proxy(self.source.client_ports[0], with_times({1: (due := time.time() + 6.5)})) as url:
            migrate(url, self.target.urls)
            self.assertIn(time.strftime("%T", time.gmtime(due)), self.new.dump("S")[1][1])
            # The others were raised to the time of a message that is gone at the comparison.
            self.old.delete("S", [1, 3])
            self.assertIn("2 timestamps were earlier", str(migrate(url, self.target.urls, "--cut-over")["S"]["notes"]))

    def test_a_copy_with_another_timestamp_is_not_promoted(self):
        self.old.create("S")
        self.old.store(numbered("s.x", 3))
        self.migrate()
        for seq, shift in itertools.product((1, 3), (-1000, 1000)):
            with proxy(self.source.client_ports[0], with_times({seq: time.time() + shift})) as url:
                error = migrate(url, self.target.urls, "--cut-over", code=1)["error"]
            self.assertIn(f"message {seq} has another timestamp", error)

    def test_more_consumers_than_one_page(self):
        self.old.create("S", storage="memory", max_consumers=2000)
        for n in range(1100):
            self.old.durable("S", f"c{n}")
        self.migrate("--cut-over")
        self.assertEqual(self.new.stream("S")["state"]["consumer_count"], 1100)

    def test_a_message_beyond_the_targets_limit_names_the_flag(self):
        self.old.create("S")
        self.old.store([Record("s.x"), Record("s.x", bytes(200_000))])
        with cluster("headwater", 1, "--max-payload=65536") as small:
            report = migrate(self.source.urls, small.urls, code=1)
        self.assertRegex(report["error"], "stream S: sequences 2 to 2: .*--max-payload")
        self.assertIn("--max-payload", report["S"]["notes"][0])

    def test_bad_positions_and_imports_are_rejected(self):
        self.new.create("PLAIN")
        self.new.create("COPY", mirror={"name": "X", "external": {"api": "$JS.import.API"}})
        for stream, wrong, why in [
            ("PLAIN", {}, "of a mirror"),
            ("COPY", {"consumer_seq": 2**64 - 1}, "larger than"),
            ("COPY", {"exhausted": [9]}, "within"),
            ("COPY", {"floor": 1}, "floor"),
        ]:
            position = {"stream_seq": 0, "consumer_seq": 1, **wrong}
            body = {"stream_name": stream, "config": {"durable_name": "c"}, "position": position}
            self.assertIn(why, self.new.request(f"$JS.API.CONSUMER.CREATE.{stream}.c", body)["error"]["description"])
            self.assertEqual(self.new.stream(stream)["state"]["consumer_count"], 0)
        self.assertIn("base64url", self.new.request("$JS.API.STREAM.IMPORT.COPY.!")["error"]["description"])


class Limits(unittest.TestCase):
    def test_the_dry_run_checks_the_targets_account(self):
        auth = user("a", 'account = "A"') + "[accounts.A]\nmax_streams = 2\nmax_consumers = 1\n"
        source, target = self.enterContext(cluster("nats-server")), self.enterContext(cluster("headwater", auth=auth))
        old, url = self.enterContext(Streams(source.client_ports[0])), target.urls.replace("//", "//a:pw-a@")
        for name in "ABC":
            old.create(name)
            old.durable(name, "one")
        old.durable("B", "two")
        migrate(source.urls, url, "--stream=A")
        report = migrate(source.urls, url, "--dry-run", code=1)
        self.assertEqual(report["B"]["blockers"], ["it has 2 consumers, and the target's max_consumers is 1"])
        self.assertEqual(report["C"]["blockers"], ["the target would have 3 streams, and its max_streams is 2"])
        migrate(source.urls, url, "--cut-over", "--exclude=C", "--exclude=B.two")

    def copy(self, config, records, **stream):
        """Migrates a stream, and returns the number of requests that it took."""
        source = self.enterContext(cluster("nats-server", auth=config))
        target = self.enterContext(cluster("headwater", 1, "--max-payload=4194304"))
        old, new = (self.enterContext(Streams(nodes.client_ports[0])) for nodes in (source, target))
        old.create("S", **stream)
        ledger, before = old.store(records), source.page(0, "/varz")["in_msgs"]
        migrate(source.urls, target.urls)
        assert_same(new.ledger("S"), ledger)
        return source.page(0, "/varz")["in_msgs"] - before

    def test_the_last_consumers_of_the_source_are_left_to_its_applications(self):
        config = "accounts {A {jetstream {max_consumers: 2}, users: [{user: a, password: a}]}}\nno_auth_user: a"
        self.assertGreaterEqual(self.copy(config, numbered("s.x", 2100)), 2100)

    def test_a_message_larger_than_a_pull_does_not_end_the_pulls(self):
        records = [*numbered("s.x", 100), Record("s.x", bytes(3 << 20)), *numbered("s.x", 2100)]
        self.assertLess(self.copy("max_payload: 4MB", records, max_consumers=100), 100)
