"""Messages of the highest max_payload in a cluster."""

import base64
import json
import random
import time

from launch import Case, page
from lib.connection import Closed, Conn, js_api
from lib.waiting import eventually

LARGEST, OLDER_LARGEST = 64 << 20, 32 << 20
NODES = (1, 2, 3)
TIMEOUT = 30


class Reader(Conn):
    """Reads a large message without copying it for each packet."""

    def __init__(self, node):
        super().__init__(("127.0.0.1", 4220 + node), timeout=TIMEOUT)

    def send(self, data):
        self.sock.settimeout(TIMEOUT)
        super().send(data)

    def _bytes(self, n, deadline):
        parts, missing = [], n
        while len(self.buffer) < missing:
            parts.append(self.buffer)
            missing, self.buffer = missing - len(self.buffer), b""
            self._fill(deadline)
        return b"".join([*parts, super()._bytes(missing, deadline)])


def request(node, subject, payload=b""):
    with Reader(node) as conn:
        return conn.request(subject, payload, timeout=TIMEOUT)[-1]


def create(subject, config):
    eventually(lambda: "error" not in js_api(4221, subject, config))


def leader(via):
    def current():
        info = js_api(4220 + via, "STREAM.INFO.S")
        return "error" not in info and info["cluster"].get("leader")

    return int(eventually(current)[1:])


def until_routed(node, subscriber):
    """Waits until the node knows the subscriptions so far."""
    subject = f"probe.{time.monotonic_ns()}"
    subscriber.sub(subject)
    with Reader(node) as conn:

        def arrives():
            conn.pub(subject)
            conn.flush()
            return subscriber.flush()

        eventually(arrives)


def next_on(subscriber, subject):
    return subscriber.collect(TIMEOUT, stop=lambda op: op[1] == subject)[-1][-1]


class LargeMessages(Case):
    def node(self, number, max_payload, **variables):
        routes = ",".join(f"nats://127.0.0.1:622{to}" for to in NODES)
        cluster = f"--cluster_name C --cluster nats://127.0.0.1:622{number} --routes={routes}"
        return self.start(
            f"-js -n n{number} -sd d{number} -a 127.0.0.1 -p 422{number} -m 822{number} {cluster}",
            HEADWATER_MAX_PAYLOAD=str(max_payload),
            HEADWATER_MEMORY_LIMIT="4GiB",
            **variables,
        )

    def until_level(self, level):
        eventually(lambda: all(page("/healthz", 8220 + n) for n in NODES))
        eventually(lambda: all(page("/v1/recovery", 8220 + n)["format_level"] >= level for n in NODES))

    def assert_same(self, found, payload, how):
        self.assertTrue(found == payload, f"{how}: {len(found)} bytes, {found[:200]!r}")

    def test_the_largest_message_is_routed_stored_and_read_after_a_failover_and_a_restart(self):
        # A period that divides no buffer's size shows pieces that are out of order.
        payload = (random.Random(1).randbytes(1_000_003) * 68)[:LARGEST]
        limits = {1: LARGEST, 2: LARGEST, 3: 1 << 20}
        servers = {n: self.node(n, limits[n]) for n in NODES}
        self.until_level(4)
        republish = {"src": "S", "dest": "copy"}
        create("STREAM.CREATE.S", {"name": "S", "num_replicas": 3, "allow_direct": True, "republish": republish})
        create("CONSUMER.CREATE.S.C", {"stream_name": "S", "config": {"durable_name": "C", "ack_policy": "explicit"}})
        first = leader(1)
        via = 2 if first == 1 else 1

        with Reader(3) as subscriber:
            subscriber.sub("copy")
            for node in (1, 2):
                until_routed(node, subscriber)
            self.assertEqual(json.loads(request(via, "S", payload)), {"stream": "S", "seq": 1})
            self.assert_same(next_on(subscriber, "copy"), payload, "republished")
            with Reader(via) as publisher:
                publisher.pub("copy", payload)
                self.assert_same(next_on(subscriber, "copy"), payload, "routed")
            subscriber.send(f"PUB S {LARGEST}\r\n")
            self.assertEqual(subscriber.op(), ("-ERR", "'Maximum Payload Violation'"))

        servers[first].kill()
        second = eventually(lambda: (now := leader(via)) != first and now)
        (follower,) = set(NODES) - {first, second}
        stored = json.loads(request(follower, "$JS.API.STREAM.MSG.GET.S", '{"seq":1}'))
        self.assert_same(base64.b64decode(stored["message"]["data"]), payload, "message get")
        with Reader(follower) as consumer:
            inbox = consumer.new_reply()
            until_routed(second, consumer)
            consumer.pub("$JS.API.CONSUMER.MSG.NEXT.S.C", "1", inbox)
            self.assert_same(next_on(consumer, "S"), payload, "consumed")

        for n in NODES:
            servers[n].kill()
        (hard_state,) = (self.directory / f"d{second}").rglob("hard-state")
        self.assertEqual(self.finish(f"inspect {hard_state.parent}")[0], 0)
        for n in NODES:
            self.node(n, limits[n])
        self.until_level(4)
        create("STREAM.CREATE.M", {"name": "M", "mirror": {"name": "S"}, "allow_direct": True})
        eventually(lambda: js_api(4221, "STREAM.INFO.M").get("state", {}).get("messages"))
        for stream in "SM":
            self.assert_same(request(first, f"$JS.API.DIRECT.GET.{stream}", '{"seq":1}'), payload, f"from {stream}")

    def test_below_format_level_4_a_message_above_32_mib_is_refused_and_breaks_no_link(self):
        servers = [self.node(n, LARGEST, HEADWATER_FORMAT_LEVEL="3") for n in NODES]
        self.until_level(3)
        create("STREAM.CREATE.S", {"name": "S", "num_replicas": 3})
        here, payload = leader(1), bytes(OLDER_LARGEST + 1)
        other = here % 3 + 1
        lost_links = [server.log.read_text().count("peer link lost") for server in servers]
        for node in (here, other):
            error = json.loads(request(node, "S", payload))["error"]
            self.assertEqual(error["err_code"], 10054)
            self.assertIn("needs format level 4", error["description"])
        with Reader(here) as subscriber:
            subscriber.sub("core")
            until_routed(other, subscriber)
            with self.assertRaisesRegex(Closed, "Maximum Payload Violation"):
                request(other, "core", payload)
            self.assertEqual(json.loads(request(other, "S", "x"))["seq"], 1)
            self.assertNotIn("core", [op[1] for op in subscriber.flush()])
        self.assertEqual([server.log.read_text().count("peer link lost") for server in servers], lost_links)
