"""Checks that a saturating load causes no election.

This part checks that Headwater does not mistake a busy leader for a failed one. For `--minutes`, eight asynchronous
`nats bench` clients publish 128 B messages at full speed to the leader of an R3 stream in the `always` mode, with a
`max_bytes` of 1 GiB. The benchmark reports the throughput, and by how much the Raft terms of the stream and the catalog
rose in `GET /v1/recovery`. It fails if either rose.
"""

import argparse
import json
import time
from collections import Counter

from failover_streams import create, gather_leaders
from harness import (
    positive,
)
from lib.cluster import Cluster
from lib.waiting import expect
from publish_load import publishing, stream_state
from report import (
    Results,
)

OPTIONS = {"size": 128, "keep_logs": False}
STREAM = "SATURATED"
MAX_BYTES = 1 << 30


def terms(cluster: Cluster) -> Counter[str]:
    """The highest Raft term of each stream on any node. The catalog's name is empty."""
    highest: Counter[str] = Counter()
    for node in range(3):
        groups = json.loads(cluster.get(node, "/v1/recovery", timeout=30))["groups"]
        highest |= Counter({group["stream"]: group["term"] for group in groups})
    return highest


def saturate(cluster: Cluster, minutes: float, size: int) -> bool:
    """Prints the result, and returns whether there was no election."""
    create(cluster, [STREAM], max_bytes=MAX_BYTES)
    leader = gather_leaders(cluster, [STREAM])
    before = terms(cluster)
    with publishing(cluster, leader, STREAM, size) as load:
        began = time.monotonic()
        messages, elapsed = 0, 0.0
        while elapsed < minutes * 60:
            load.sustain(min(30, minutes * 60 - elapsed))
            cluster.check_alive()
            messages, elapsed = stream_state(cluster, leader, STREAM)["last_seq"], time.monotonic() - began
            print(f"{elapsed:.0f} s: {messages:,} messages, {(terms(cluster) - before).total()} elections", flush=True)
    expect(messages, "no message was stored")
    elections = terms(cluster) - before
    print("\n| Minutes | Size, B | msg/s | Client failures | Elections of the stream | Elections of the catalog |")
    print("|--:|--:|--:|--:|--:|--:|")
    print(f"| {minutes:g} | {size} | {messages / elapsed:,.0f} | {load.failures}", end="")
    print(f" | {elections[STREAM]} | {elections['']} |")
    return not elections


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--minutes", type=positive(float), default=10, help="length of the load (default: 10)")


def run(args: argparse.Namespace, results: Results) -> None:
    with Cluster("headwater", args.binaries["headwater"], 3, args.directory / "nodes") as cluster:
        cluster.wait_ready()
        expect(saturate(cluster, args.minutes, args.size), "there was an election")
