"""How long a node with an empty store takes to catch up with a growing stream.

This part fills an R3 stream in the `always` mode with `--gigabytes` of 1 KiB messages, from eight `nats bench` clients
at full speed. The mean rate of that fill is the peak rate. It then replaces the store of a follower, and publishes at a
third of the peak rate.

The benchmark reports the time from the node's start until its replica is `Recovered`, and until it has also applied
everything that its peers had committed 0.25 s earlier. It counts the snapshots that the replica received in the node's
log. It fails after 30 minutes, or when less than 2 GB of disk is left.
"""

import argparse
import json
import re
import shutil
import signal
import time
from contextlib import suppress
from typing import Any

from failover_streams import create, gather_leaders
from harness import (
    positive,
)
from lib.cluster import Cluster
from lib.waiting import expect, wait_until
from publish_load import Load, publishing, stream_state
from report import (
    Results,
    number,
    table,
)

OPTIONS = {"size": 1024, "keep_logs": False}
STREAM = "BIG"
POLL_SECONDS = 0.25
PATIENCE_SECONDS = 1800
SPARE_BYTES = 2e9


def replica(cluster: Cluster, node: int) -> Any:
    """The node's report of the stream, or None while it has none or does not answer."""
    with suppress(OSError):
        groups = json.loads(cluster.get(node, "/v1/recovery"))["groups"]
        return next((group for group in groups if group["stream"] == STREAM), None)
    return None


def check_progress(cluster: Cluster, began: float, what: str) -> None:
    cluster.check_alive()
    expect(time.monotonic() - began < PATIENCE_SECONDS, f"{what} did not end within {PATIENCE_SECONDS} s")
    expect(shutil.disk_usage(cluster.directory).free > SPARE_BYTES, f"the disk filled up before {what} ended")


def fill(cluster: Cluster, leader: int, gigabytes: float, size: int) -> float:
    """Publishes at full speed, and returns the messages a second."""
    with publishing(cluster, leader, STREAM, size) as load:
        began = time.monotonic()
        while (state := stream_state(cluster, leader, STREAM))["bytes"] < gigabytes * 1e9:
            check_progress(cluster, began, "the fill")
            load.sustain(POLL_SECONDS)
        return state["last_seq"] / (time.monotonic() - began)


def wipe(cluster: Cluster, node: int, other: int) -> None:
    """Follows "Replace a store" in docs/runbooks/nodes.md up to the start, but deletes the old store to save space."""
    cluster.kill(node, signal.SIGTERM)

    def is_safe() -> bool:
        check = json.loads(cluster.get(other, f"/v1/nodes/n{node + 1}/replace-check"))
        expect(not check["at_risk"], check)
        return True

    wait_until(60, "the store can be replaced", is_safe, retry=(OSError,))
    shutil.rmtree(cluster.directory / f"n{node + 1}" / "store")


def rejoin(cluster: Cluster, node: int, load: Load) -> tuple[float, float]:
    """Starts the node. Returns the seconds until it is first Recovered, and until it is also not behind."""
    began, recovered = time.monotonic(), 0.0
    cluster.start(node)
    while True:
        check_progress(cluster, began, "the catch-up")
        others = [report for other in range(3) if other != node and (report := replica(cluster, other))]
        # The replica's own commit index trails too while it is behind, so its peers set the mark.
        committed = max((report["watermarks"]["committed"] for report in others), default=None)
        load.sustain(POLL_SECONDS)
        if (report := replica(cluster, node)) and report["phase"] == "Recovered":
            elapsed = time.monotonic() - began
            recovered = recovered or elapsed
            if committed is not None and report["watermarks"]["applied"] >= committed:
                return recovered, elapsed


def snapshots(cluster: Cluster, node: int, offset: int) -> tuple[int, int]:
    """From the node's log after `offset`: the snapshots of the stream that it received, and the failed transfers."""
    log = cluster.process(node).log.read_bytes()[offset:].decode(errors="replace")
    expect("replica opened stream=" in log, "snapshots are counted in a text log at level info: check HEADWATER_LOG")
    group = wait_until(30, "the replica's report", lambda: replica(cluster, node))["group"]
    return len(re.findall(rf"snapshot received group={group}\b", log)), log.count("snapshot transfer failed")


def catch_up(cluster: Cluster, gigabytes: float, size: int) -> None:
    """Prints the result, or raises `Failed`."""
    needed = 3 * gigabytes * 1e9 + SPARE_BYTES
    expect(shutil.disk_usage(cluster.directory).free > needed, f"{cluster.directory} needs {needed / 1e9:.0f} GB free")
    create(cluster, [STREAM])
    leader = gather_leaders(cluster, [STREAM])
    peak = fill(cluster, leader, gigabytes, size)
    node = (leader + 1) % 3
    print(f"filled at {peak:,.0f} msg/s; replacing the store of n{node + 1}", flush=True)
    log = cluster.process(node).log
    wipe(cluster, node, leader)
    offset = log.stat().st_size
    before, began = stream_state(cluster, leader, STREAM), time.monotonic()
    with publishing(cluster, leader, STREAM, size, max(1, round(peak / 3))) as load:
        recovered, current = rejoin(cluster, node, load)
        rate = (stream_state(cluster, leader, STREAM)["last_seq"] - before["last_seq"]) / (time.monotonic() - began)
    received, failed = snapshots(cluster, node, offset)
    figures = {"Stored, GB": before["bytes"] / 1e9, "Peak msg/s": peak, "msg/s meanwhile": rate}
    figures |= {"Client failures": load.failures, "`Recovered`, s": recovered, "And not behind, s": current}
    figures |= {"Snapshots received": received, "Failed transfers": failed}
    print(table(list(figures), [list(map(number, figures.values()))], 0))


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--gigabytes", type=positive(float), default=10, help="size of the stream (default: 10)")


def run(args: argparse.Namespace, results: Results) -> None:
    with Cluster("headwater", args.binaries["headwater"], 3, args.directory / "nodes") as cluster:
        cluster.wait_ready()
        catch_up(cluster, args.gigabytes, args.size)
