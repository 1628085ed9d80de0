"""Consumer lag as KEDA and Prometheus read it."""

import json
import re
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from lib.client import Client, first_answer
from lib.cluster import Cluster
from lib.waiting import eventually, poll


def consumer_at(cluster: Cluster, node: int, stream: str) -> Any:
    (account,) = json.loads(cluster.get(node, "/jsz?acc=%24G&consumers=true&config=true", 30))["account_details"]
    return next(
        (c for s in account["stream_detail"] if s["name"] == stream for c in s.get("consumer_detail", [])), None
    )


def local_lag(cluster: Cluster, node: int, stream: str) -> Any:
    consumer = consumer_at(cluster, node, stream)
    return consumer and consumer["num_pending"] + consumer["num_ack_pending"]


def keda_lag(cluster: Cluster, start: int, stream: str) -> Any:
    """Like KEDA, looks in `connect_urls` for the node whose name is the consumer's leader."""
    for url in json.loads(cluster.get(start, "/varz"))["connect_urls"]:
        node = cluster.client_ports.index(int(url.split(":")[1]))
        consumer = consumer_at(cluster, node, stream)
        if consumer and consumer["cluster"]["leader"] == json.loads(cluster.get(node, "/varz"))["server_name"]:
            return local_lag(cluster, node, stream)
    return None


def series(cluster: Cluster, prefix: str) -> list[float]:
    """The values of the series that start with `prefix`, from all nodes."""
    text = "".join(cluster.get(node, "/metrics", 30) for node in range(len(cluster.ports)))
    return [float(value) for value in re.findall(rf"(?m)^headwater_{re.escape(prefix)}.* ([\d.]+)$", text)]


def expect(checks: Any, name: str, read: Callable[[], object], wanted: object) -> None:
    try:
        found = poll(read, 20, lambda found: found == wanted, 0.1, (OSError,))
    except OSError as error:
        found = error
    checks.record(name, [] if found == wanted else [f"{found!r}, expected {wanted!r}"], "")


class Streams(Client):
    def create(self, stream: str, **config: object) -> None:
        body = {"name": stream, "subjects": [f"{stream}.>"], **config}
        eventually(lambda: self.api(f"STREAM.CREATE.{stream}", body))

    def consumer(self, stream: str, name: str, **config: object) -> None:
        body = {"stream_name": stream, "config": {"durable_name": name, "ack_policy": "explicit", **config}}
        eventually(lambda: self.api(f"CONSUMER.CREATE.{stream}.{name}", body))

    def fill(self, subject: str, count: int) -> None:
        for _ in range(count):
            assert "error" not in (ack := first_answer(self, subject, "m")), ack

    def pull(self, stream: str, count: int) -> list[str]:
        """The ack subjects of the next messages of consumer `c`."""
        subject, inbox = f"$JS.API.CONSUMER.MSG.NEXT.{stream}.c", f"pull.{stream}.{count}"
        # The consumer rejects this request, once it exists on this node.
        first_answer(self, subject, '{"batch":')
        sid = self.subscribe(inbox)
        self.publish(subject, json.dumps({"batch": count}), inbox)
        return [self.next(sid).reply for _ in range(count)]


def failover(checks: Any, cluster: Cluster, client: Streams) -> None:
    for stream, replicas in (("R1", 1), ("R3", 3)):
        client.create(stream, num_replicas=replicas)
        client.consumer(stream, "c", filter_subject=f"{stream}.a")
        client.fill(f"{stream}.a", 7)
        client.fill(f"{stream}.b", 2)
        first, second, _ = client.pull(stream, 3)
        assert [client.request(first, "+ACK"), client.request(second, "-NAK")] == ["", ""]
        client.pull(stream, 1)
        for node in range(3):
            expect(checks, f"KEDA finds {stream} from n{node + 1}", partial(keda_lag, cluster, node, stream), 6)
    expect(checks, "followers report the same lag", lambda: [local_lag(cluster, n, "R3") for n in range(3)], [6] * 3)
    for name, value in (("pending", 4), ("ack_pending", 2), ("redelivered", 1)):
        prefix = f'consumer_{name}_messages{{stream="R3",consumer="c"'
        expect(checks, f"one node reports {name}", partial(series, cluster, prefix), [value])

    leader = int(consumer_at(cluster, 0, "R3")["cluster"]["leader"][1:]) - 1
    survivor = (leader + 1) % 3
    cluster.kill(leader)
    expect(
        checks, "a dead node is not listed", lambda: len(json.loads(cluster.get(survivor, "/varz"))["connect_urls"]), 2
    )
    expect(checks, "KEDA finds the new leader", partial(keda_lag, cluster, survivor, "R3"), 6)


def cardinality(checks: Any, cluster: Cluster, client: Streams) -> None:
    for stream in ("MANY", "FEW"):
        client.create(stream, storage="memory")
        client.fill(f"{stream}.a", 2)
    for n in range(1005):
        client.consumer("MANY", f"c{n}")
    client.consumer("FEW", 'a"\x1b', deliver_policy="new")
    client.api("CONSUMER.CREATE.FEW", {"stream_name": "FEW", "config": {"inactive_threshold": 600 * 10**9}})
    client.subscribe("waiting")
    client.publish('$JS.API.CONSUMER.MSG.NEXT.FEW.a"\x1b', "1", "waiting")
    for name, prefix, wanted in (
        ("series are limited", 'consumer_pending_messages{stream="MANY"', [2] * 999),
        ("the newest consumer is omitted", 'consumer_pending_messages{stream="MANY",consumer="c1004"', []),
        ("truncation is visible", 'stream_consumers_omitted{stream="MANY"', [6]),
        ("totals include omitted consumers", 'stream_pending_messages{stream="MANY"', [2010]),
        ("an ephemeral consumer has no series", 'consumer_pending_messages{stream="FEW"', [0]),
        ("the maximum includes ephemeral consumers", 'stream_max_pending_messages{stream="FEW"', [2]),
        ("labels are escaped", r'consumer_waiting_pulls{stream="FEW",consumer="a\"\\u{1b}"', [1]),
    ):
        expect(checks, name, partial(series, cluster, prefix), wanted)


def backlog(checks: Any, cluster: Cluster, client: Streams) -> None:
    def report() -> list[object]:
        """The same from both routes."""
        one = json.loads(cluster.get(0, "/v1/streams/$G/OLD/consumers/c"))
        fields = ("oldest_undelivered", "oldest_unacknowledged", "dead_letters_held")
        same = one in json.loads(cluster.get(0, "/v1/consumers"))["consumers"]
        return [same, *map(one.get, fields), "dead_letter_error" in one]

    def nonzero() -> list[bool]:
        names = ("consumer_oldest_un", "stream_max_un", "stream_dead_letter")
        return [value > 0 for name in names for value in series(cluster, name)]

    client.create("OLD")
    client.consumer("OLD", "c", ack_wait=600 * 10**9, metadata={"headwater.dead_letter_stream": "DEAD"})
    idle = [False] * 6 + [True, False]
    expect(checks, "without a backlog, only the limit is above 0", nonzero, idle)
    client.fill("OLD.a", 3)
    times = [client.api("STREAM.MSG.GET.OLD", {"seq": seq})["message"]["time"] for seq in (3, 2)]
    client.request(client.pull("OLD", 2)[0], "+TERM")
    expect(checks, "the admin API reports the oldest messages and a held letter", report, [True, *times, 1, True])
    expect(checks, "the metrics report them too", nonzero, [True] * 8)
    client.create("DEAD", metadata={"headwater.dead_letters_from": "OLD"})
    expect(checks, "a target takes the letter", report, [True, *times, None, False])
    expect(checks, "only the source has series", partial(series, cluster, "stream_dead_letters_held"), [0, 0])


def monitoring(checks: Any, binary: str, directory: Path) -> None:
    for scenario, nodes in ((failover, 3), (cardinality, 1), (backlog, 1)):
        with Cluster("headwater", binary, nodes, directory / scenario.__name__) as cluster:
            cluster.wait_ready()
            with Streams(cluster.client_ports[0]) as client:
                scenario(checks, cluster, client)
