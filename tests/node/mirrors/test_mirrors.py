import contextlib
import json
import os
import random
import tempfile
import threading
import time
import unittest

from lib.cluster import Cluster
from lib.connection import Closed, Conn, Timeout
from lib.programs import find_headwater
from lib.waiting import poll

LOST = (OSError, Closed, Timeout)
KILLS = 30 if os.environ.get("HEADWATER_LONG") else 3


class Nodes(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cluster = Cluster("headwater", find_headwater(), 3, cls.enterClassContext(tempfile.TemporaryDirectory()))
        cluster.flags = [["--threads", threads] for threads in "124"]
        cls.cluster = cls.enterClassContext(cluster)
        cluster.wait_ready()

    def connect(self):
        ports = [port for port, up in zip(self.cluster.client_ports, self.cluster.processes, strict=True) if up]
        return contextlib.closing(Conn(("127.0.0.1", random.choice(ports or self.cluster.client_ports))))

    def request(self, subject, payload=b"", headers=None):
        """Retries until the stream has a leader."""
        deadline, headers = time.monotonic() + 60, {"Nats-Msg-Id": os.urandom(8).hex(), **(headers or {})}
        while time.monotonic() < deadline:
            with contextlib.suppress(*LOST), self.connect() as conn:
                body = conn.request(subject, payload, headers, timeout=20)[5]
                if body and json.loads(body).get("error", {}).get("err_code") != 10008:
                    return json.loads(body)
            time.sleep(0.05)
        raise AssertionError(f"no answer to {subject}")

    def api(self, subject, **body):
        answer = self.request(f"$JS.API.{subject}", json.dumps(body) if body else b"")
        self.assertNotIn("error", answer)
        return answer

    def stream(self, name, verb="CREATE", **config):
        return self.api(f"STREAM.{verb}.{name}", **{"name": name, "num_replicas": 3, "allow_direct": True, **config})

    def info(self, name):
        return self.api(f"STREAM.INFO.{name}")

    def until(self, read, expected):
        self.assertEqual(poll(read, 60, lambda found: found == expected), expected)

    def holds(self, name, count):
        self.until(lambda: self.info(name)["state"]["messages"], count)

    def fails_with(self, name, text):
        def error():
            info = self.info(name)
            found = (info.get("mirror") or info["sources"][0]).get("error", {}).get("description", "")
            return text if text in found else found

        self.until(error, text)

    def ledger(self, name):
        """Sequence, time, subject and payload of each message, as a consumer gets them."""
        consumer = self.api(f"CONSUMER.CREATE.{name}", stream_name=name, config={"ack_policy": "none"})
        count, found = consumer["num_pending"], []
        with self.connect() as conn:
            while len(found) < count:
                left = count - len(found)
                conn.pub(f"$JS.API.CONSUMER.MSG.NEXT.{name}.{consumer['name']}", str(left), conn.new_reply())
                while len(found) < count and (op := conn.op(30))[3]:
                    found.append((int(op[3].split(".")[-4]), op[3].split(".")[-2], op[1], op[5]))
        return found


class Kills(Nodes):
    def publish_until(self, stop, acknowledged):
        """Sends each number to three streams until all have acknowledged it."""
        while not stop.is_set():
            numbers = range(len(acknowledged), len(acknowledged) + 20)
            while not self.publish(numbers):
                time.sleep(0.05)
            acknowledged.extend(numbers)
            time.sleep(0.02)

    def publish(self, numbers):
        with contextlib.suppress(*LOST), self.connect() as conn:
            for n in numbers:
                for stream in ("log", "jobs", "events"):
                    conn.pub(f"{stream}.{n % 3}", str(n), conn.new_reply(), {"Nats-Msg-Id": str(n)})
            acks = conn.collect(2, most=3 * len(numbers))
            return sum(b'"seq"' in ack[5] and b"error" not in ack[5] for ack in acks) == 3 * len(numbers)
        return False

    def test_kills_neither_repeat_nor_skip_a_message(self):
        for name, retention in (("log", "limits"), ("jobs", "workqueue"), ("events", "interest")):
            self.stream(name, subjects=[f"{name}.*"], retention=retention)
        self.stream("whole", mirror={"name": "log"})
        self.stream("part", mirror={"name": "whole", "filter_subject": "log.1"}, num_replicas=1)
        self.stream("all", sources=[{"name": name} for name in ("log", "jobs", "events")])
        self.stream("lone", sources=[{"name": "events"}], num_replicas=1)
        self.until(lambda: self.info("events")["state"]["consumer_count"], 2)
        stop, acknowledged = threading.Event(), []
        publisher = threading.Thread(target=self.publish_until, args=(stop, acknowledged), daemon=True)
        publisher.start()
        self.addCleanup(stop.set)
        for n in range(KILLS):
            goal = len(acknowledged) + 200
            self.until(lambda goal=goal: len(acknowledged) >= goal, True)
            leader = int(self.info(("all", "jobs")[n % 2])["cluster"]["leader"][1:]) - 1
            victims = range(3) if n % 3 == 2 else [leader]
            for step in (self.cluster.kill, self.cluster.start):
                for victim in victims:
                    step(victim)
        stop.set()
        self.until(publisher.is_alive, False)
        count = len(acknowledged)
        for name, expected in {"whole": count, "part": (count + 1) // 3, "all": 3 * count, "lone": count}.items():
            self.holds(name, expected)
        self.holds("jobs", 0)
        self.holds("events", 0)
        log, merged = self.ledger("log"), self.ledger("all")
        self.assertEqual(self.ledger("whole"), log)
        self.assertEqual(self.ledger("part"), [row for row in log if row[2] == "log.1"])
        self.assertEqual([row[2:] for row in merged if row[2].startswith("log")], [row[2:] for row in log])
        for rows, origin in ((merged, "log"), (merged, "jobs"), (merged, "events"), (self.ledger("lone"), "events")):
            self.assertEqual(sorted(int(row[3]) for row in rows if row[2].startswith(origin)), acknowledged)

    def test_a_sum_of_counters_is_exact_after_kills(self):
        def counters(name, *origins):
            sources = [{"name": own, "subject_transforms": [{"src": own, "dest": name}]} for own in origins]
            self.stream(name, subjects=[name], allow_msg_counter=True, sources=sources, duplicate_window=600 * 10**9)

        def increment():
            while not stop.is_set():
                acks.extend(self.request(name, headers={"Nats-Incr": "1"}) for name in ("eu", "us", "sum", "top"))

        for names in (["eu"], ["us"], ["sum", "eu", "us"], ["top", "sum"]):
            counters(*names)
        stop, acks = threading.Event(), []
        publisher = threading.Thread(target=increment, daemon=True)
        publisher.start()
        self.addCleanup(stop.set)
        for n in range(KILLS - 1):
            goal = len(acks) + 40
            self.until(lambda goal=goal: len(acks) >= goal, True)
            victims = range(3) if n % 2 else [int(self.info("sum")["cluster"]["leader"][1:]) - 1]
            for step in (self.cluster.kill, self.cluster.start):
                for victim in victims:
                    step(victim)
        stop.set()
        self.until(publisher.is_alive, False)
        self.assertEqual([ack for ack in acks if "error" in ack], [])
        self.holds("top", len(acks))
        for name, count in (("sum", len(acks) * 3 // 4), ("top", len(acks))):
            self.assertEqual([int(json.loads(row[3])["val"]) for row in self.ledger(name)], list(range(1, count + 1)))

    def test_a_mirror_answers_direct_gets_while_its_origin_is_down(self):
        node = int(self.stream("single", num_replicas=1)["cluster"]["leader"][1:]) - 1
        self.stream("filtered", mirror={"name": "single", "filter_subject": "other"})
        self.stream("standby", mirror={"name": "single"}, allow_direct=False)
        self.request("single", "value")
        self.holds("standby", 1)
        self.cluster.kill(node)
        self.addCleanup(self.cluster.wait_ready)
        self.addCleanup(self.cluster.start, node)

        def get():
            with contextlib.suppress(*LOST), self.connect() as conn:
                return conn.request("$JS.API.DIRECT.GET.single.single", timeout=1)[5]

        self.until(get, b"value")


class Origins(Nodes):
    def test_a_full_copy_leaves_the_rest_in_the_work_queue_and_reports_its_lag(self):
        self.stream("queue", retention="workqueue")
        for n in range(5):
            self.request("queue", str(n))
        self.stream("small", sources=[{"name": "queue"}], max_msgs=2, discard="new")
        self.fails_with("small", "message 3 of the origin: maximum messages exceeded")
        self.holds("queue", 3)
        self.until(lambda: self.info("small")["sources"][0]["lag"], 3)
        self.stream("small", "UPDATE", sources=[{"name": "queue"}])
        self.holds("queue", 0)
        self.assertEqual([int(row[3]) for row in self.ledger("small")], list(range(5)))
        self.api("STREAM.DELETE.small")
        self.until(lambda: self.info("queue")["state"]["consumer_count"], 0)

    def test_a_mirror_takes_no_jobs_from_the_workers_of_a_queue(self):
        self.stream("busy", retention="workqueue")
        self.api("CONSUMER.CREATE.busy.W", stream_name="busy", config={"durable_name": "W", "ack_policy": "explicit"})
        self.request("busy", "job")
        self.stream("rival", mirror={"name": "busy"})
        self.fails_with("rival", "another consumer of the work queue")
        self.holds("busy", 1)

    def test_a_named_consumer_gives_its_filter_and_keeps_the_position(self):
        self.stream("up", subjects=["up.*"])
        feed = {"name": "C", "deliver_subject": "feed"}
        self.stream("down", sources=[{"name": "up", "consumer": feed}])
        self.fails_with("down", "consumer not found")
        config = {**feed, "durable_name": "C", "ack_policy": "flow_control", "filter_subject": "up.a"}
        self.api("CONSUMER.CREATE.up.C", stream_name="up", config=config)
        for token in "aba":
            self.request(f"up.{token}", token)
        self.until(lambda: self.api("CONSUMER.INFO.up.C")["ack_floor"], {"consumer_seq": 2, "stream_seq": 3})
        self.until(lambda: self.api("CONSUMER.INFO.up.C")["num_pending"], 0)
        self.holds("down", 2)
        second = {"name": "other", "mirror": {"name": "up", "consumer": feed}}
        wider = {"stream_name": "up", "config": {**config, "filter_subject": "up.*"}}
        for subject, body, text in (("STREAM.CREATE.other", second, "down"), ("CONSUMER.CREATE.up.C", wider, "filter")):
            self.assertIn(text, self.request(f"$JS.API.{subject}", json.dumps(body))["error"]["description"])

    def test_a_named_consumer_with_a_wider_filter_removes_no_job_that_was_not_copied(self):
        self.stream("chores", subjects=["chores.*"], retention="workqueue")
        feed = {"name": "C", "deliver_subject": "chore-feed"}
        config = {**feed, "durable_name": "C", "ack_policy": "flow_control", "filter_subject": "chores.a"}
        self.api("CONSUMER.CREATE.chores.C", stream_name="chores", config=config)
        self.stream("taken", sources=[{"name": "chores", "consumer": feed}])
        for token in "bab":
            self.request(f"chores.{token}", token)
        self.request("chores.a", "a")
        self.holds("taken", 2)
        self.holds("chores", 2)
        self.api("CONSUMER.DELETE.chores.C")
        self.api("CONSUMER.CREATE.chores.C", stream_name="chores", config={**config, "filter_subject": "chores.*"})
        self.request("chores.b", "new")
        self.until(lambda: self.api("CONSUMER.INFO.chores.C")["ack_floor"]["stream_seq"], 5)
        self.holds("taken", 3)
        self.holds("chores", 2)
        reset = self.request("$JS.API.CONSUMER.RESET.chores.C", json.dumps({"seq": 1}))
        self.assertIn("cannot go back", reset["error"]["description"])

    def test_a_source_that_lost_its_consumer_removes_no_job_that_it_had_passed_over(self):
        self.stream("errands", subjects=["errands.*"], retention="workqueue")
        feed = {"name": "C", "deliver_subject": "errand-feed"}
        config = {**feed, "durable_name": "C", "ack_policy": "flow_control", "filter_subject": "errands.a"}
        self.api("CONSUMER.CREATE.errands.C", stream_name="errands", config=config)
        self.stream("fetched", sources=[{"name": "errands", "consumer": feed}])
        for token in "abb":
            self.request(f"errands.{token}", token)
        self.until(lambda: self.info("fetched")["sources"][0].get("seq"), 1)
        time.sleep(2.5)  # The source passes over the other two when its fetch ends, and does not log that.
        self.api("CONSUMER.DELETE.errands.C")
        self.fails_with("fetched", "consumer not found")
        self.request("errands.a", "a")
        self.api("CONSUMER.CREATE.errands.C", stream_name="errands", config={**config, "filter_subject": "errands.*"})
        self.holds("errands", 0)
        self.holds("fetched", 4)

    def test_an_earlier_start_removes_no_job_that_was_not_copied(self):
        self.stream("tasks", retention="workqueue")
        for n in range(3):
            self.request("tasks", str(n))
        self.stream("late", sources=[{"name": "tasks", "opt_start_seq": 3}])
        self.holds("tasks", 2)
        first = self.api("CONSUMER.NAMES.tasks")["consumers"]
        self.stream("late", "UPDATE", sources=[{"name": "tasks"}])
        self.until(lambda: self.api("CONSUMER.NAMES.tasks")["consumers"] in (first, []), False)
        self.request("tasks", "3")
        self.holds("late", 2)
        self.holds("tasks", 2)

    def test_the_source_header_does_not_count_against_the_size_limit(self):
        self.stream("one", max_msg_size=100)
        self.stream("two", max_msg_size=100, sources=[{"name": "one"}])
        self.stream("three", max_msg_size=100, mirror={"name": "two"})
        self.assertEqual(self.request("one", "x" * 57)["seq"], 1)
        self.holds("three", 1)

    def test_a_mirror_keeps_thousands_of_gaps_through_a_change_of_replicas(self):
        self.stream("keys", subjects=["keys.*"], max_msgs_per_subject=1)
        self.request("keys.hot")
        with self.connect() as conn:
            for n in range(6000):
                conn.pub(f"keys.{n if n % 2 else 'hot'}", str(n))
            conn.request("keys.hot", timeout=60)
        self.stream("sparse", mirror={"name": "keys"}, num_replicas=1)
        self.stream("sparse", "UPDATE", mirror={"name": "keys"})
        self.holds("sparse", 3001)
        self.until(lambda: [peer["current"] for peer in self.info("sparse")["cluster"].get("replicas", [])], [True] * 2)
        self.assertEqual(self.ledger("sparse"), self.ledger("keys"))

    def test_a_recreated_origin_restarts_a_source_and_stops_a_mirror(self):
        self.stream("copy", mirror={"name": "again"})
        self.stream("sum", sources=[{"name": "again"}])
        self.fails_with("copy", "stream not found")
        self.stream("again")
        self.request("again", "old")
        self.holds("copy", 1)
        self.holds("sum", 1)
        self.api("STREAM.DELETE.again")
        self.stream("again")
        for payload in ("new", "newer"):
            self.request("again", payload)
        self.holds("sum", 3)
        self.fails_with("copy", "deleted and created again")
        self.assertEqual([row[3] for row in self.ledger("copy")], [b"old"])

    def test_two_streams_exchange_their_own_subjects(self):
        for name, other in (("east", "west"), ("west", "east")):
            self.stream(name, subjects=[name], sources=[{"name": other, "filter_subject": other}])
            self.request(name, name)
        self.holds("east", 2)
        self.holds("west", 2)
        looping = {"name": "west", "subject_transforms": [{"src": "east", "dest": "east"}]}
        answer = self.request("$JS.API.STREAM.UPDATE.east", json.dumps({"name": "east", "sources": [looping]}))
        self.assertEqual(answer["error"]["description"], "detected cycle")

    def test_every_subject_that_a_stream_stores_can_be_copied(self):
        self.stream("odd", subjects=["odd.>"])
        self.request("odd.first")
        with self.connect() as conn:
            for subject in ("odd.*", "odd.>", "odd.>.a", "odd..a", "odd.a.", "odd.\0", "odd.\f", "odd.é", "odd.last"):
                conn.request(subject, "x")
        self.stream("odder", mirror={"name": "odd"})
        self.stream("oddest", sources=[{"name": "odd"}])
        for name in ("odder", "oddest"):
            self.holds(name, self.info("odd")["state"]["messages"])
