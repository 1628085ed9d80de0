"""Consumer lag as KEDA and Prometheus read it."""

import json
import re
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from harness import Transcript
from servers import Cluster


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


def series(cluster: Cluster, prefix: str) -> list[int]:
    """The values of the series that start with `prefix`, from all nodes."""
    text = "".join(cluster.get(node, "/metrics", 30) for node in range(len(cluster.ports)))
    return [int(value) for value in re.findall(rf"(?m)^headwater_{re.escape(prefix)}.* (\d+)$", text)]


def expect(checks: Any, name: str, read: Callable[[], object], wanted: object) -> None:
    deadline = time.monotonic() + 20
    while True:
        try:
            found = read()
        except OSError as error:
            found = error
        if found == wanted or time.monotonic() > deadline:
            break
        time.sleep(0.1)
    checks.record(name, [] if found == wanted else [f"{found!r}, expected {wanted!r}"], "")


def failover(checks: Any, cluster: Cluster, t: Transcript) -> None:
    for stream, replicas in (("R1", 1), ("R3", 3)):
        t.stream(stream, num_replicas=replicas)
        t.consumer(stream, "c", filter_subject=f"{stream}.a")
        t.fill(f"{stream}.a", 7)
        t.fill(f"{stream}.b", 2)
        first, second, _ = t.pull(stream, "c", {"batch": 3}, most=3)
        t.ack(first)
        t.ack(second, "-NAK")
        t.pull(stream, "c", {"batch": 1}, most=1)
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


def cardinality(checks: Any, cluster: Cluster, t: Transcript) -> None:
    for stream in ("MANY", "FEW"):
        t.stream(stream, storage="memory")
        t.fill(f"{stream}.a", 2)
    for n in range(1005):
        t.consumer("MANY", f"c{n}")
    t.consumer("FEW", 'a"\x1b', deliver_policy="new")
    t.must("CONSUMER.CREATE.FEW", {"stream_name": "FEW", "config": {"inactive_threshold": 600 * 10**9}})
    t.c.pub('$JS.API.CONSUMER.MSG.NEXT.FEW.a"\x1b', "1", t.c.new_reply())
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


def monitoring(checks: Any, binary: str, directory: Path) -> None:
    for scenario, nodes, mode in ((failover, 3, "cluster"), (cardinality, 1, "single")):
        with Cluster("headwater", binary, nodes, directory / scenario.__name__) as cluster:
            cluster.wait_ready()
            scenario(checks, cluster, Transcript("", [("127.0.0.1", cluster.client_ports[0])], mode))
