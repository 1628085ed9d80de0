#!/usr/bin/env python3
"""Measures what `allowAsyncFlush` and `syncMode` gain, on this disk and a throttled one. Prints a Markdown table.

Headwater is HEADWATER_BIN or the `lto` build. docs/benchmarks.md describes the method.
"""

import argparse
import os
import sys
import tempfile
from contextlib import nullcontext
from pathlib import Path

from feature_report import Sample, summarize, table
from features import build_client, describe, find_binaries, run_client, scale_factor, scenario_servers
from slow_disk import throttled

NODES = 3
DISKS = ("local", "throttled")
# Each is a sync mode, and whether async flush is allowed.
SETTINGS = (("always", False), ("always", True), ("interval", False), ("interval", True), ("noWait", True))
WORKLOADS = ("medium", "single", "ack", "ack-bursts")


def metadata(mode: str, is_async: bool) -> dict[str, str]:
    keys = {"headwater.sync_mode": mode, "headwater.allow_async_flush": str(is_async).lower()}
    return keys | ({"headwater.sync_interval": "2m"} if mode == "interval" else {})


def figure(samples: list[Sample]) -> str:
    if not samples:
        return "failed"
    sample = summarize(samples)
    return f"{sample.p50_ms:.1f} / {sample.p99_ms:.1f} ms" if sample.p99_ms else f"{1e6 / sample.wall_us:,.0f}/s"


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", choices=WORKLOADS, action="extend", nargs="+", help="only these workloads")
    parser.add_argument("--disk", choices=DISKS, help="only this disk; throttling needs root")
    parser.add_argument("--rounds", type=int, default=3, help="runs of each workload (default: 3)")
    parser.add_argument("--scale", type=scale_factor, default=1.0, help="factor for every duration and count")
    args = parser.parse_args()
    if args.rounds < 1:
        parser.error("--rounds must be at least 1")
    if args.disk != "local" and os.geteuid() != 0:
        parser.error("throttling the disk needs root; use --disk local without it")
    return args


def main() -> int:
    args = parse_arguments()
    binaries = find_binaries("headwater")
    environment = describe(binaries)
    rows = [(disk, name) for disk in ([args.disk] if args.disk else DISKS) for name in args.only or WORKLOADS]
    results: dict[tuple[str, str], dict[tuple[str, bool], list[Sample]]] = {row: {} for row in rows}
    titles, has_failed = {name: name for name in WORKLOADS}, False
    with tempfile.TemporaryDirectory(prefix="headwater-bench-") as directory:
        client = build_client(Path(directory))
        for n, (disk, name) in ((n, row) for n in range(args.rounds) for row in rows):
            for setting in SETTINGS[::-1] if n % 2 else SETTINGS:
                print(f"round {n + 1}: {name}, {disk}, {setting}", file=sys.stderr)
                options = argparse.Namespace(mode=setting[0], scale=args.scale, metadata=metadata(*setting))
                with (
                    scenario_servers(options, client, NODES, "headwater", binaries["headwater"]) as (cluster, command),
                    throttled(cluster.pids, Path(directory)) if disk == "throttled" else nullcontext(),
                ):
                    steps = run_client([*command, name], cluster)
                has_failed |= steps is None
                samples = results[disk, name].setdefault(setting, [])
                for title, found in (steps or {}).items():
                    titles[name] = title
                    samples += found
    head = [f"`{mode}`" + ("" if is_async else ", no async flush") for mode, is_async in SETTINGS]
    lines = [[titles[name], disk, *(figure(results[disk, name][s]) for s in SETTINGS)] for disk, name in rows]
    print(*environment, f"- rounds: {args.rounds}, scale: {args.scale:g}", sep="\n")
    print(f"\nLatencies are p50 / p99.\n\n{table(['Workload', 'Disk', *head], lines)}")
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
