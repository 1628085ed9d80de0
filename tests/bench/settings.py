#!/usr/bin/env python3
"""Measures what `allowAsyncFlush` and `syncMode` gain, with several disks and distances. Prints a Markdown table.

Headwater is HEADWATER_BIN or the `lto` build. docs/benchmarks.md describes the method.
"""

import argparse
import os
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from pathlib import Path
from typing import NamedTuple

from conditions import far_apart, stalling_disk, stores
from faults import enter_namespaces
from feature_report import Sample, Steps, summarize, table
from features import HERE, build_client, describe, find_binaries, run_client, scale_factor, scenario_servers
from lib.cluster import Cluster
from lib.programs import go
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


def metadata(mode: str, is_async: bool) -> dict[str, str]:
    keys = {"headwater.sync_mode": mode, "headwater.allow_async_flush": str(is_async).lower()}
    return keys | ({"headwater.sync_interval": "2m"} if mode == "interval" else {})


def settings_of(row: Row) -> list[Setting]:
    """An R1 stream ignores `allowAsyncFlush`."""
    return [(mode, is_async) for mode, is_async in SETTINGS if is_async or row.nodes > 1]


def figure(row: Row, samples: list[Sample] | None) -> str:
    if not samples:
        return "n/a" if samples is None else "failed"
    sample = summarize(samples)
    rate = [] if row.workload in SCHEDULED else [f"{1e6 / sample.wall_us:,.0f}/s"]
    latency = [f"{sample.p50_ms:.1f} / {sample.p99_ms:.1f} ms"] if sample.p99_ms else []
    return ", ".join([*rate, *latency, f"{sample.cpu_us:,.1f} µs"])


def measure(row: Row, setting: Setting, scale: float, client: Path, binary: str) -> Steps | None:
    @contextmanager
    def prepare(cluster: Cluster) -> Iterator[None]:
        with ExitStack() as conditions:
            for store in stores(cluster) if row.disk == "stalling" else []:
                conditions.enter_context(stalling_disk(store))
            if row.round_trip_ms:
                conditions.enter_context(far_apart(cluster, client.with_name("relay"), row.round_trip_ms))
            yield

    options = argparse.Namespace(mode=setting[0], scale=scale, metadata=metadata(*setting))
    with (
        scenario_servers(options, client, row.nodes, "headwater", binary, prepare=prepare) as (cluster, command),
        throttled(cluster.pids, client.parent) if row.disk == "throttled" else nullcontext(),
    ):
        return run_client([*command, row.workload], cluster)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", choices=WORKLOADS, action="extend", nargs="+", help="only these workloads")
    parser.add_argument("--disk", choices=DISKS, help="only this disk; all but the local one need root")
    parser.add_argument("--rounds", type=int, default=3, help="runs of each workload (default: 3)")
    parser.add_argument("--scale", type=scale_factor, default=1.0, help="factor for every duration and count")
    args = parser.parse_args()
    if args.rounds < 1:
        parser.error("--rounds must be at least 1")
    if args.disk != "local" and os.geteuid() != 0:
        parser.error("throttling or stalling the disk needs root; use --disk local without it")
    args.rows = [row for row in ROWS if row.workload in (args.only or WORKLOADS) and args.disk in (None, row.disk)]
    if not args.rows:
        parser.error(f"none of these workloads runs on the {args.disk} disk")
    return args


def main() -> int:
    args = parse_arguments()
    binaries = find_binaries("headwater")
    environment = describe(binaries)
    results: dict[Row, dict[Setting, list[Sample]]] = {row: {} for row in args.rows}
    titles, has_failed = {name: name for name in WORKLOADS}, False
    with tempfile.TemporaryDirectory(prefix="headwater-bench-") as directory:
        client = build_client(Path(directory))
        go(HERE / "load", "build", "-o", client.with_name("relay"), "./relay")
        if any(row.disk == "stalling" for row in args.rows):
            enter_namespaces()
        for n, row in ((n, row) for n in range(args.rounds) for row in args.rows):
            for setting in settings_of(row)[:: -1 if n % 2 else 1]:
                print(f"round {n + 1}: {row}, {setting}", file=sys.stderr)
                steps = measure(row, setting, args.scale, client, binaries["headwater"])
                has_failed |= steps is None
                samples = results[row].setdefault(setting, [])
                for title, found in (steps or {}).items():
                    titles[row.workload] = title
                    samples += found
    head = [f"`{mode}`" + ("" if is_async else ", no async flush") for mode, is_async in SETTINGS]
    lines = [
        [titles[row.workload], row.disk, str(row.round_trip_ms), *(figure(row, found.get(s)) for s in SETTINGS)]
        for row, found in results.items()
    ]
    print(*environment, f"- rounds: {args.rounds}, scale: {args.scale:g}", sep="\n")
    print("\nLatencies are p50 / p99. The last figure is the servers' CPU per message.\n")
    print(table(["Workload", "Disk", "ms between nodes", *head], lines))
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
