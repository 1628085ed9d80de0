#!/usr/bin/env python3
"""Compares the server CPU per operation of two Headwater builds on the scenarios of features.py.

A shared machine changes speed within seconds. Both builds therefore run at once and take turns step by step, and
each step is compared with the same step of the other build. Work that trails a step is not counted.
"""

import argparse
import math
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Generator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import NamedTuple

import bench
from feature_report import Sample
from features import SCENARIOS, build_client, measure_steps, scale_factor, scenario_servers


class Pair(NamedTuple):
    before: float
    after: float


def steps_of(args: argparse.Namespace, client: Path, scenario: str, binary: str) -> Generator[tuple[str, Sample]]:
    nodes = args.replicas or SCENARIOS[scenario]
    with scenario_servers(args, client, nodes, "headwater", binary) as (cluster, command):
        try:
            yield from measure_steps([*command, scenario], cluster)
        except subprocess.CalledProcessError:
            print(*map(cluster.log_tail, range(nodes)), sep="\n", file=sys.stderr)
            sys.exit(f"{scenario} failed on {binary}")


def run_round(args: argparse.Namespace, client: Path, scenario: str, is_reversed: bool) -> dict[str, Pair]:
    """Returns each step's mean CPU microseconds per operation, before and after."""
    order = -1 if is_reversed else 1
    pairs: dict[str, list[list[float]]] = {}
    with ExitStack() as stack:
        builds = [args.before, args.after][::order]
        runs = [stack.enter_context(closing(steps_of(args, client, scenario, binary))) for binary in builds]
        for (step, one), (_, other) in zip(*runs, strict=True):
            pairs.setdefault(step, []).append([one.cpu_us, other.cpu_us][::order])
    return {step: Pair(*map(statistics.fmean, zip(*repeats, strict=True))) for step, repeats in pairs.items()}


def row(step: str, pairs: list[Pair]) -> str:
    before, after = (statistics.median(samples) for samples in zip(*pairs, strict=True))
    logs = [math.log(new / old) for old, new in pairs]
    change = f"{math.expm1(statistics.fmean(logs)):+.1%}"
    if len(logs) > 1:
        change += f" ± {statistics.stdev(logs) / math.sqrt(len(logs)):.1%}"
    return f"| {step} | {len(pairs)} | {before:.2f} | {after:.2f} | {change} |"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("before", help="a release build")
    parser.add_argument("after", help="another")
    parser.add_argument("--only", choices=SCENARIOS, nargs="+", default=["publish", "overwrite", "push", "workqueue"])
    parser.add_argument("--rounds", type=int, default=4, help="runs of each scenario on each build")
    parser.add_argument("--mode", choices=bench.MODES, default="interval", help="durability of the streams")
    parser.add_argument("--replicas", type=int, choices=(1, 3), help="instead of each scenario's own number")
    parser.add_argument("--scale", type=scale_factor, default=1.0, help="factor for every count, such as 4")
    args = parser.parse_args()
    if args.rounds < 1:
        parser.error("--rounds must be at least 1")
    pairs: dict[str, list[Pair]] = {}
    with tempfile.TemporaryDirectory(prefix="headwater-bench-") as directory:
        client = build_client(Path(directory))
        bench.touch_memory(min(12, bench.available_gigabytes() * 2 // 3))
        for scenario in args.only:
            for n in range(args.rounds):
                for step, pair in run_round(args, client, scenario, n % 2 == 1).items():
                    pairs.setdefault(step, []).append(pair)
    print("| Step | Rounds | Before, median CPU µs/op | After | Geometric mean change ± standard error |")
    print("|---|--:|--:|--:|--:|")
    print(*(row(step, samples) for step, samples in pairs.items()), sep="\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
