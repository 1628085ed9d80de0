#!/usr/bin/env python3
"""Measures order per key, linearizable gets and dead letters on three nodes, and prints Markdown tables.

With --baseline, it also compares streams that use none of them with another build. The client is the Go program in
load/. Headwater is HEADWATER_BIN or the `lto` build. docs/benchmarks.md describes the method.
"""

import argparse
import os
import shutil
import statistics
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

import bench
from apps import NODES, rate
from feature_report import Sample, summarize, table
from features import build_client, describe, find_binaries, run_client, scenario_servers

# The duration of the client's steps at scale 1.
STEP_SECONDS = 4
HEADWATER, NATS, BASELINE = "headwater", "nats-server", "baseline"
# The client's scenarios.
TITLES = {
    "unordered": "consume, unordered",
    "ordered": "consume, ordered by key",
    "ordered-skewed": "consume, ordered by Zipf key",
    "serial": "consume, `max_ack_pending: 1`",
    "local-gets": "get, local",
    "linearizable-gets": "get, linearizable",
    "terminate": "terminate",
    "dead-letters": "terminate into dead letters",
    "unlimited": "publish",
    "at-max-msgs": "publish at `max_msgs`",
}


class Row(NamedTuple):
    scenario: str
    server: str = HEADWATER


# The comparisons of each part. A part runs the rows that they name, in the order in which they first appear.
PARTS = {
    "order": [
        (Row("ordered"), Row("unordered")),
        (Row("ordered"), Row("serial")),
        (Row("ordered"), Row("serial", NATS)),
        (Row("unordered"), Row("unordered", NATS)),
        (Row("ordered-skewed"), Row("serial")),
    ],
    "gets": [(Row("linearizable-gets"), Row("local-gets")), (Row("local-gets"), Row("local-gets", NATS))],
    "dead-letters": [(Row("dead-letters"), Row("terminate"))],
    "plain": [(Row(name), Row(name, BASELINE)) for name in ("unlimited", "at-max-msgs", "unordered", "local-gets")],
}

# A sample for each round, or none if the row failed.
Samples = dict[Row, list[Sample]]


def run_part(args: argparse.Namespace, client: Path, binaries: dict[str, str], part: str) -> Samples:
    """Runs all of a part's servers at once and lets the rows take turns, because a shared machine changes speed."""
    samples: Samples = {row: [] for pair in PARTS[part] for row in pair}
    rows, settings = list(samples), argparse.Namespace(mode=args.mode, scale=args.seconds / STEP_SECONDS)
    with ExitStack() as stack:
        servers = {
            server: stack.enter_context(
                scenario_servers(settings, client, NODES, NATS if server == NATS else HEADWATER, binaries[server])
            )
            for server in dict.fromkeys(row.server for row in rows)
        }
        for n in range(args.rounds):
            for row in rows[:: -1 if n % 2 else 1]:
                (cluster, command), started = servers[row.server], time.monotonic()
                if steps := run_client([*command, row.scenario], cluster):
                    (measured,) = steps.values()
                    samples[row] += measured
                else:
                    samples[row].clear()
                    rows.remove(row)
                outcome = f"{time.monotonic() - started:.1f} s" if steps else "FAILED"
                print(f"{part}, round {n + 1}: {row.scenario} on {row.server}: {outcome}", file=sys.stderr)
    return samples


def figures(samples: list[Sample]) -> list[str]:
    if not samples:
        return ["failed", "", "", "", ""]
    median = summarize(samples)
    latencies = [f"{value:.2f}" if value else "" for value in (median.p50_ms, median.p99_ms)]
    return [rate(samples), f"{median.cpu_us:,.1f}", f"{median.client_cpu_us:,.1f}", *latencies]


def ratio(samples: list[Sample], others: list[Sample], field: str) -> str:
    """The median of the rounds' ratios, which is above 1 if the first row takes less time."""
    if not samples or not others:
        return "failed"
    ratios = [getattr(other, field) / getattr(one, field) for one, other in zip(samples, others, strict=True)]
    return f"{statistics.median(ratios):.2f}" + (f" ± {bench.spread(ratios):.0f}%" if len(ratios) > 1 else "")


def report(results: dict[str, Samples]) -> str:
    rates, ratios = [], []
    for part, samples in results.items():
        prefix = "plain: " if part == "plain" else ""
        rates += [[prefix + TITLES[row.scenario], row.server, *figures(runs)] for row, runs in samples.items()]
        for one, other in PARTS[part]:
            words = [other.server] * (other.server != one.server)
            words += [TITLES[other.scenario]] * (other.scenario != one.scenario)
            cells = [ratio(samples[one], samples[other], field) for field in ("wall_us", "cpu_us")]
            ratios.append([prefix + TITLES[one.scenario], ": ".join(words), *cells])
    head = ["Workload", "Server", "Per second", "CPU µs", "Client CPU µs", "p50 ms", "p99 ms"]
    return f"{table(head, rates)}\n\n{table(['Headwater', 'Relative to', 'Ratio', 'CPU ratio'], ratios)}"


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--baseline", metavar="PATH", help="another Headwater binary, for the part `plain`")
    parser.add_argument("--only", choices=PARTS, action="extend", nargs="+", help="only these parts")
    parser.add_argument("--mode", choices=bench.MODES, default="always", help="durability (default: always)")
    parser.add_argument("--rounds", type=int, default=3, help="runs of each row (default: 3)")
    parser.add_argument("--seconds", type=float, default=1.5, help="of a run; backlogs grow with it (default: 1.5)")
    args = parser.parse_args()
    if args.rounds < 1:
        parser.error("--rounds must be at least 1")
    if not 0.1 <= args.seconds <= 60:
        parser.error("--seconds must be from 0.1 to 60")
    if args.baseline and not shutil.which(os.path.abspath(args.baseline)):
        parser.error(f"--baseline: {args.baseline} is not an executable file")
    if "plain" in (args.only or []) and not args.baseline:
        parser.error("--only plain needs --baseline")
    args.parts = [part for part in PARTS if part in (args.only or PARTS) and (part != "plain" or args.baseline)]
    return args


def main() -> int:
    args = parse_arguments()
    binaries = find_binaries(None) | ({BASELINE: os.path.abspath(args.baseline)} if args.baseline else {})
    environment = describe(binaries)
    with tempfile.TemporaryDirectory(prefix="headwater-bench-") as directory:
        client = build_client(Path(directory))
        bench.touch_memory(min(int(args.seconds), bench.available_gigabytes() // 3))
        results = {part: run_part(args, client, binaries, part) for part in args.parts}
    print(*environment, f"- mode: {args.mode}, rounds: {args.rounds}, seconds: {args.seconds:g}", sep="\n")
    print(f"\n{report(results)}")
    failed = [f"{r.scenario} on {r.server}" for samples in results.values() for r, runs in samples.items() if not runs]
    if failed:
        print(f"\nFAILED: {'; '.join(failed)}")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
