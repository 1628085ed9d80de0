"""The Go and the Python client work on one cluster while its leaders are killed. The tests then judge their ledgers."""

import json
import os
import time
import unittest
from collections import Counter, defaultdict
from datetime import datetime

from fixtures import HEADER, HERE, cluster, go_client
from lib.processes import Process
from lib.programs import tools_python
from lib.waiting import eventually

CLIENTS = ("GO", "PY")
ROUNDS = 5 if os.environ.get("HEADWATER_LONG") else 1
MAX_DELIVER = 3
# The field of the consumer report, its metric, and the sequence of the stuck key's message that both are about.
LAG = [
    ("oldest_unacknowledged", "headwater_consumer_oldest_unacknowledged_age_seconds", 1),
    ("oldest_undelivered", "headwater_consumer_oldest_undelivered_age_seconds", 2),
]


class Run:
    """Leads the clients through the stages in client.py, and keeps what the nodes report on the way."""

    def __init__(self, site, clients):
        self.site, self.clients = site, clients
        self.lag = []

    def events(self, name, *kinds):
        path = self.site.directory / f"{name}.ledger"
        # The last line may be incomplete.
        lines = path.read_text().split("\n")[:-1] if path.exists() else []
        return [event for event in map(json.loads, lines) if event["event"] in kinds]

    def until(self, what, check):
        """Waits until `check` holds for each client."""
        for name, client in self.clients.items():
            deadline = time.monotonic() + 60
            while not check(name):
                self.site.check_alive()
                assert client.running() and time.monotonic() < deadline, f"{name}: no {what}\n{client.tail()}"
                time.sleep(0.1)

    def enter(self, stage):
        (self.site.directory / stage).touch()

    def consumer(self, stream):
        info = self.site.api(f"CONSUMER.INFO.{stream}.workers")
        return info["num_ack_pending"], info["num_pending"]

    def messages(self, stream):
        return self.site.api(f"STREAM.INFO.{stream}")["state"]["messages"]

    def until_progress(self):
        """Waits until every workload has advanced, and every node has answered a read."""

        def counts(name):
            events = self.events(name, "order ack", "job handled", "get")
            return Counter(event.get("node", event["event"]) for event in events)

        before = {name: counts(name) for name in CLIENTS}
        self.until("progress", lambda name: sum(n >= 8 for n in (counts(name) - before[name]).values()) == 5)

    def kill(self, node, streams):
        self.site.kill(node)
        for stream in streams:
            self.site.leader(stream)
        self.site.start(node)
        self.site.until_healthy()
        self.until_progress()

    def kill_leaders(self, streams):
        """Kills nodes until each stream has lost its leader at least once."""
        while streams:
            leaders = {stream: self.site.leader(stream) for stream in streams}
            [(node, _)] = Counter(leaders.values()).most_common(1)
            self.kill(node, streams)
            streams = [stream for stream in streams if leaders[stream] != node]

    def sample_lag(self):
        for name in CLIENTS:
            stream = f"{name}_ORDER"
            for field, metric, seq in LAG:
                stored = self.site.api(f"STREAM.MSG.GET.{stream}", {"seq": seq})["message"]["time"]
                reported = [self.site.report(stream, "workers", node).get(field) for node in range(3)]
                before = time.time()
                ages = eventually(lambda m=metric, s=stream: self.site.series(m, s, "workers"))
                self.lag.append((f"{stream} {field}", stored, reported, before, ages, time.time()))

    def run(self):
        self.until("start", lambda name: self.events(name, "started"))
        self.until_progress()
        self.sample_lag()

        self.kill(self.site.leader("GO_JOBS"), ["GO_JOBS"])
        self.until("error", lambda name: self.site.report(f"{name}_JOBS", "workers").get("dead_letter_error"))
        self.without_target = {name: self.site.report(f"{name}_JOBS", "workers") for name in CLIENTS}
        self.enter("target")
        for _ in range(ROUNDS):
            self.kill_leaders(
                [form.format(name) for form in ("{}_DEAD", "{}_JOBS", "{}_ORDER", "KV_{}") for name in CLIENTS]
            )

        self.enter("quiet")
        self.until("end of publishing", lambda name: len(self.events(name, "order quiet", "job quiet")) == 2)
        self.until("end of the keys that are not stuck", lambda name: self.consumer(f"{name}_ORDER") == (1, 3))
        self.while_stuck = {name: self.events(name, "order received") for name in CLIENTS}
        self.sample_lag()

        self.enter("release")
        self.until("end of the stuck key", lambda name: self.consumer(f"{name}_ORDER") == (0, 0))
        # The work queue keeps only the last message for the idle consumer.
        self.until("empty work queue", lambda name: self.messages(f"{name}_JOBS") == 1)
        self.until(
            "end of held letters", lambda name: "dead_letters_held" not in self.site.report(f"{name}_JOBS", "idle")
        )
        self.enter("read")
        self.until("letters", lambda name: self.events(name, "letters read"))


def seconds(timestamp):
    return datetime.fromisoformat(timestamp).timestamp()


class Kills(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        commands = {"GO": [go_client()], "PY": [tools_python(), HERE / "client.py"]}
        site = cls.site = cls.enterClassContext(cluster())
        clients = {
            name: cls.enterClassContext(Process([*command, name, site.directory, site.urls], site.directory / name))
            for name, command in commands.items()
        }
        cls.seen = Run(site, clients)
        cls.seen.run()

    def test_a_key_has_one_message_outstanding_in_stream_order(self):
        for name in CLIENTS:
            previous, last = {}, {}
            for event in self.seen.events(name, "order published"):
                previous[event["seq"]] = last.get(event["key"])
                last[event["key"]] = event["seq"]
            acked, newest, busy, most_keys = {None}, {}, {}, 0
            for event in self.seen.events(name, "order received", "order ack", "order nak"):
                if event["event"] == "order received":
                    key, place = event["key"], (event["seq"], event["delivery"])
                    # A worker records its ack before it sends it, so this holds however slow the worker is.
                    self.assertTrue(previous[event["seq"]] in acked, f"{name}: {event} overtook its predecessor")
                    # A delivery may reach a slow worker late, but the server must not make it after the successor's.
                    newest[key] = max(newest.get(key, place), place)
                    self.assertLessEqual(event["delivery"], newest[key][1], f"{name}: {event} after {newest[key]}")
                    busy[event["worker"]] = key
                    most_keys = max(most_keys, len(set(busy.values())))
                else:
                    del busy[event["worker"]]
                    acked.add(event.get("seq"))
            self.assertEqual(acked - {None}, set(previous), name)
            self.assertGreaterEqual(most_keys, 3, f"{name}: the workers did not work in parallel")

    def test_a_stuck_key_holds_up_only_itself(self):
        for name in CLIENTS:
            others = {event["seq"] for event in self.seen.events(name, "order published") if event["key"] != "stuck"}
            received = Counter(event["seq"] for event in self.seen.while_stuck[name])
            self.assertEqual(set(received), others | {1}, name)
            self.assertGreater(received[1], 1, name)

    def test_a_missing_target_shows_in_the_report_until_it_exists(self):
        for name in CLIENTS:
            self.assertGreater(self.seen.without_target[name]["dead_letters_held"], 0)
            self.assertFalse(
                {"dead_letters_held", "dead_letter_error"} & set(self.site.report(f"{name}_JOBS", "workers"))
            )

    def test_each_dead_letter_arrives_exactly_once(self):
        for name in CLIENTS:
            jobs = {job["seq"]: job for job in self.seen.events(name, "job published")}
            handled, letters, reasons = defaultdict(list), defaultdict(list), Counter()
            for event in self.seen.events(name, "job handled"):
                handled[event["seq"]].append(event)
            for letter in self.seen.events(name, "letter"):
                letters[int(letter["headers"][f"{HEADER}Sequence"])].append(letter)
            del jobs[max(seq for seq, job in jobs.items() if job["kind"] == "evict")]
            self.assertEqual(set(letters) - set(jobs), set(), name)
            for seq, job in jobs.items():
                about = f"{name}: {job}, {handled[seq]}, {letters[seq]}"
                if job["kind"] == "ack" and handled[seq] and not letters[seq]:
                    continue
                self.assertEqual(len(letters[seq]), 1, about)
                self.assertFalse(any(event["confirmed"] and event["count"] == 1 for event in handled[seq]), about)
                reasons[job["kind"], self.check_letter(name, job, letters[seq][0], about)] += 1
            for usual in ("term", "terminated"), ("fail", "max_deliver"), ("evict", "max_msgs_per_subject"):
                self.assertGreater(reasons[usual], len(jobs) / 8, f"{name}: {reasons}")

    def check_letter(self, name, job, letter, about):
        """Returns the letter's reason."""
        self.assertEqual((letter["subject"], letter["payload"]), (job["subject"], job["payload"]), about)
        self.assertEqual(letter["headers"]["Trace"], job["payload"], about)
        origin = {key.removeprefix(HEADER): value for key, value in letter["headers"].items()}
        self.assertEqual(origin["Stream"], f"{name}_JOBS", about)
        self.assertLess(seconds(origin["Time"]), time.time(), about)
        found = origin["Consumer"], origin["Reason"], int(origin["Deliveries"]), origin.get("Detail")
        # Kills can swallow every delivery of any job, or every answer to them.
        allowed = [("workers", "max_deliver", MAX_DELIVER, None)]
        if job["kind"] == "evict":
            allowed = [("idle", "max_msgs_per_subject", 0, None)]
        elif job["kind"] == "term":
            allowed += [("workers", "terminated", n + 1, f"cannot parse {job['payload']}") for n in range(MAX_DELIVER)]
        self.assertIn(found, allowed, about)
        return origin["Reason"]

    def test_a_read_through_another_node_sees_the_write(self):
        for name in CLIENTS:
            reads = self.seen.events(name, "get")
            self.assertEqual({read["node"] for read in reads}, {0, 1, 2}, name)
            # A write that timed out may still be stored, after the next one.
            stale = [r for r in reads if r["read"] != r["written"] and (r["read"] or [0])[0] <= r["written"][0]]
            self.assertEqual(stale[:5], [], f"{name}: {len(stale)} of {len(reads)} reads are stale")

    def test_lag_is_the_age_of_the_oldest_messages_before_and_after_failovers(self):
        for what, stored, reported, before, ages, after in self.seen.lag:
            for timestamp in reported:
                self.assertAlmostEqual(seconds(timestamp), seconds(stored), delta=0.001, msg=what)
            for age in ages:
                self.assertTrue(
                    before - 0.01 <= seconds(stored) + age <= after + 0.01, f"{what}: {age} s since {stored}"
                )

    def test_a_consumer_that_has_caught_up_has_no_lag(self):
        for name in CLIENTS:
            for field, metric, _ in LAG:
                self.assertNotIn(field, self.site.report(f"{name}_ORDER", "workers"))
                self.assertEqual(
                    set(eventually(lambda m=metric, n=name: self.site.series(m, f"{n}_ORDER", "workers"))), {0}
                )
