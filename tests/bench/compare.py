#!/usr/bin/env python3
"""Compares the server CPU per operation of two Headwater builds on the scenarios of features.py.

A shared machine changes speed within seconds. Both builds therefore run at once and take turns step by step, and
each step is compared with the same step of the other build.
"""

import argparse
import math
import statistics
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import bench
from features import SCENARIOS, build_client, measure_steps, scenario_servers


def take_turns(
    args: argparse.Namespace, client: Path, scenario: str, first: str, second: str
) -> Iterator[tuple[str, float, float]]:
    """Yields each step with the CPU microseconds per operation of the first and the second build."""
    nodes = args.replicas or SCENARIOS[scenario]
    with ExitStack() as stack:
        runs = []
        for binary in (first, second):
            cluster, command = stack.enter_context(scenario_servers(args, client, nodes, "headwater", binary))
            runs.append(stack.enter_context(closing(measure_steps([*command, scenario], cluster.pids))))
        for (step, one), (_, other) in zip(*runs, strict=True):
            yield step, one.cpu_us, other.cpu_us


def row(step: str, pairs: list[tuple[float, float]]) -> str:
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
    parser.set_defaults(scale=1.0)
    args = parser.parse_args()
    if args.rounds < 1:
        parser.error("--rounds must be at least 1")
    pairs: dict[str, list[tuple[float, float]]] = {}
    with tempfile.TemporaryDirectory(prefix="headwater-bench-") as directory:
        client = build_client(Path(directory))
        for scenario in args.only:
            for n in range(args.rounds):
                bench.touch_memory(min(8, bench.available_gigabytes() // 3))
                builds = (args.after, args.before) if n % 2 else (args.before, args.after)
                for step, first, second in take_turns(args, client, scenario, *builds):
                    pairs.setdefault(step, []).append((second, first) if n % 2 else (first, second))
    print("| Step | Pairs | Before, median CPU µs/op | After | Geometric mean change ± standard error |")
    print("|---|--:|--:|--:|--:|")
    print(*(row(step, samples) for step, samples in pairs.items()), sep="\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
