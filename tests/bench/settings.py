"""What `allowAsyncFlush` and `syncMode` gain, with several disks and distances.

A throttled disk limits each node to 125 MiB/s and 3,000 writes a second, like a small cloud volume, and adds no latency
below those limits. A stalling disk is an ext4 image that `fsfreeze` blocks for at least 0.2 s after every 0.8 s. Both
need root. A relay on the same cores adds the round trip between nodes.

`medium` and `single` are those of the part `apps`. In `thirty`, 30 clients publish one message at a time to 30 streams,
which share the WAL's fsync. `ack` measures acknowledgements open-loop, and `ack-bursts` adds a burst to another stream
once a second. In `batches`, each of ten producers sends 1,000 messages of 1,000 B to its own R1 stream and waits for
all of them, and a latency is that of a batch.
"""

import argparse
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from typing import NamedTuple

from conditions import far_apart, stalling_disk, stores
from faults import enter_namespaces
from harness import build, run_client, scenario_servers, turns
from lib.cluster import Cluster
from report import Figures, Results, captioned, median, summary, table
from slow_disk import throttled


class Row(NamedTuple):
    workload: str
    disk: str = "local"
    # Added to the links between nodes.
    round_trip_ms: int = 0
    # Also the streams' number of replicas.
    nodes: int = 3


# A sync mode, and whether async flush is allowed.
Setting = tuple[str, bool]

DISKS = ("local", "throttled", "stalling")
SETTINGS = (("always", False), ("always", True), ("interval", False), ("interval", True), ("noWait", True))
# These publish at a fixed rate.
SCHEDULED = ("ack", "ack-bursts")
ROWS = (
    *(
        Row(workload, disk)
        for disk in ("local", "throttled")
        for workload in ("medium", "single", "thirty", *SCHEDULED)
    ),
    Row("single", round_trip_ms=1),
    Row("thirty", round_trip_ms=1),
    Row("ack", "stalling"),
    Row("batches", nodes=1),
    Row("batches", "stalling", nodes=1),
)
WORKLOADS = tuple(dict.fromkeys(row.workload for row in ROWS))


OPTIONS = {"only": WORKLOADS, "rounds": 3, "scale": 1.0, "step": None}


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--disk", choices=DISKS, help="only this disk; all but the local one need root")
    parser.add_argument("--round-trip", type=int, choices=(0, 1), help="only rows with these added milliseconds")


def measure(args: argparse.Namespace, results: Results, row: Row, setting: Setting) -> None:
    @contextmanager
    def prepare(cluster: Cluster) -> Iterator[None]:
        with ExitStack() as conditions:
            for store in stores(cluster) if row.disk == "stalling" else []:
                conditions.enter_context(stalling_disk(store))
            if row.round_trip_ms:
                conditions.enter_context(far_apart(cluster, build(args, "./relay"), row.round_trip_ms))
            yield

    side = f"`{setting[0]}`" + ("" if setting[1] else ", no async flush")
    disk = row.disk + (f", {row.round_trip_ms} ms apart" if row.round_trip_ms else "")
    with (
        scenario_servers(args, "headwater", row.nodes, *setting, prepare=prepare) as (cluster, command),
        throttled(cluster.pids, args.directory) if row.disk == "throttled" else nullcontext(),
    ):
        kind = "scheduled" if row.workload in SCHEDULED else "saturating"
        run_client([*command, row.workload], cluster, results, side, lambda step: (kind, step, disk))


def run(args: argparse.Namespace, results: Results) -> None:
    rows = [row for row in ROWS if row.workload in args.only and args.disk in (None, row.disk)]
    if not (rows := [row for row in rows if args.round_trip in (None, row.round_trip_ms)]):
        args.error("none of these workloads runs under those conditions")
    if any(row.disk != "local" for row in rows) and os.geteuid() != 0:
        args.error("throttling or stalling the disk needs root; use --disk local without it")
    for package in (".", "./relay"):
        build(args, package)
    if any(row.disk == "stalling" for row in rows):
        enter_namespaces()
    for row, setting in turns(args.rounds, rows, SETTINGS):
        # An R1 stream ignores `allowAsyncFlush`.
        if setting[1] or row.nodes > 1:
            measure(args, results, row, setting)


def cell(runs: list[Figures], has_rate: bool) -> str:
    if not runs:
        return "-"
    rate, p50, p99 = (summary([run[name] for run in runs], name != "p50_ms") for name in ("rate", "p50_ms", "p99_ms"))
    parts = [f"{rate} msg/s"] * has_rate + [f"{p50} / {p99} ms"] * bool(runs[0]["p99_ms"])
    return f"{', '.join(parts)} ({median(runs, 'cpu_us'):,.0f})"


def tables(results: Results) -> dict[str, str]:
    blocks = {}
    for kind in ("saturating", "scheduled"):
        rows = results.rows(kind)
        cells = [[*row, *(cell(runs, kind == "saturating") for runs in sides.values())] for row, sides in rows.items()]
        text = table(["Workload", "Disk", *next(iter(rows.values()), {})], cells, 2)
        blocks[f"settings-{kind}"] = captioned(rows, text, "CPU µs are in parentheses. ")
    return blocks
