#!/usr/bin/env python3
"""Compares the server CPU per operation of two Headwater builds, which take turns on the scenarios of features.py."""

import argparse
import statistics
import sys
import tempfile
from pathlib import Path

import bench
from features import SCENARIOS, build_client, run_scenario


def cell(samples: list[float]) -> str:
    return f"{statistics.median(samples):.2f} ({min(samples):.2f} to {max(samples):.2f})"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("before", help="a release build")
    parser.add_argument("after", help="another")
    parser.add_argument("--only", choices=SCENARIOS, nargs="+", default=["publish", "overwrite", "push", "workqueue"])
    parser.add_argument("--rounds", type=int, default=3, help="runs of each scenario on each build")
    parser.add_argument("--mode", choices=bench.MODES, default="interval", help="durability of the streams")
    parser.add_argument("--replicas", type=int, choices=(1, 3), help="instead of each scenario's own number")
    parser.set_defaults(scale=1.0)
    args = parser.parse_args()
    if args.rounds < 1:
        parser.error("--rounds must be at least 1")
    before: dict[str, list[float]] = {}
    after: dict[str, list[float]] = {}
    builds = [(args.before, before), (args.after, after)]
    with tempfile.TemporaryDirectory(prefix="headwater-bench-") as directory:
        client = build_client(Path(directory))
        bench.touch_memory(min(8, bench.available_gigabytes() // 3))
        for scenario in args.only:
            for n in range(args.rounds):
                for binary, cpu in builds[::-1] if n % 2 else builds:
                    steps = run_scenario(args, client, scenario, "headwater", binary)
                    if steps is None:
                        sys.exit(f"{scenario} failed on {binary}")
                    for step, samples in steps.items():
                        cpu.setdefault(step, []).extend(sample.cpu_us for sample in samples)
    print("| Step | Before, CPU µs/op: median (range) | After | Change |\n|---|--:|--:|--:|")
    for step, samples_before in before.items():
        change = statistics.median(after[step]) / statistics.median(samples_before) - 1
        print(f"| {step} | {cell(samples_before)} | {cell(after[step])} | {change:+.1%} |")
    return 0


if __name__ == "__main__":
    sys.exit(main())
