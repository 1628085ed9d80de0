"""The CPU per operation of --baseline and this build, on the scenarios of `features`.

A shared machine changes speed within seconds. Both builds therefore run at once and take turns step by step, and each
step is compared with the same step of the other build. Work that trails a step is not counted.
"""

import argparse
import itertools
import math
import statistics
import subprocess
import sys
from collections.abc import Generator
from contextlib import ExitStack, closing
from typing import NamedTuple

from features import SCENARIOS
from harness import (
    Sample,
    measure_steps,
    scenario_servers,
)
from report import (
    Results,
)

OPTIONS = {"only": SCENARIOS, "baseline": None, "mode": "interval", "rounds": 4, "scale": 1.0, "replicas": None}


class Pair(NamedTuple):
    before: float
    after: float


def steps_of(args: argparse.Namespace, scenario: str, server: str) -> Generator[tuple[str, Sample]]:
    nodes = args.replicas or SCENARIOS[scenario]
    with scenario_servers(args, server, nodes, args.mode) as (cluster, command):
        try:
            yield from measure_steps([*command, scenario], cluster)
        except subprocess.CalledProcessError:
            print(*map(cluster.log_tail, range(nodes)), sep="\n", file=sys.stderr)
            sys.exit(f"{scenario} failed on {server}")


def run_round(args: argparse.Namespace, scenario: str, is_reversed: bool) -> dict[str, Pair]:
    """Returns each step's mean CPU microseconds per operation, before and after."""
    order = -1 if is_reversed else 1
    pairs: dict[str, list[list[float]]] = {}
    with ExitStack() as stack:
        builds = ["baseline", "headwater"][::order]
        runs = [stack.enter_context(closing(steps_of(args, scenario, server))) for server in builds]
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


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.set_defaults(only=["publish", "overwrite", "push", "workqueue"])


def run(args: argparse.Namespace, _: Results) -> None:
    if not args.baseline:
        args.error("--baseline is required")
    pairs: dict[str, list[Pair]] = {}
    for scenario, n in itertools.product(args.only, range(args.rounds)):
        for step, pair in run_round(args, scenario, n % 2 == 1).items():
            pairs.setdefault(step, []).append(pair)
    print("| Step | Rounds | Before, median CPU µs/op | After | Geometric mean change ± standard error |")
    print("|---|--:|--:|--:|--:|")
    print(*(row(step, samples) for step, samples in pairs.items()), sep="\n")
