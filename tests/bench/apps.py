#!/usr/bin/env python3
"""Compares Headwater with nats-server on workloads like those of applications, and prints Markdown tables.

Each workload runs on three fresh nodes, under the Go client in load/. Headwater is HEADWATER_BIN or the `lto` build.
docs/benchmarks.md describes the method.
"""

import argparse
import statistics
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import bench
from feature_report import Results, Sample, cell, speedup, summarize, table
from features import build_client, describe, find_binaries, run_client, scale_factor, scenario_servers

NODES = 3


class Workload(NamedTuple):
    """What is special about a workload."""

    # Its rate is fixed, so CPU and latency are what differs.
    is_scheduled: bool = False
    uses_tls: bool = False
    # It runs in the first round and mode only.
    runs_once: bool = False


WORKLOADS = {
    "small": Workload(),
    "json": Workload(),
    "medium": Workload(),
    "large": Workload(),
    "overwrites": Workload(),
    "single": Workload(),
    "spread": Workload(),
    "jobs": Workload(),
    "objects": Workload(),
    "core": Workload(),
    "tls": Workload(uses_tls=True),
    "replay": Workload(),
    "pull-rate": Workload(is_scheduled=True),
    "filter-rate": Workload(is_scheduled=True),
    "push-rate": Workload(is_scheduled=True),
    "watch-rate": Workload(is_scheduled=True),
    "slow-rate": Workload(is_scheduled=True),
    "sustained": Workload(runs_once=True),
}


def rate(samples: list[Sample]) -> str:
    rates = [1e6 / sample.wall_us for sample in samples]
    if not rates:
        return "failed"
    return f"{statistics.median(rates):,.0f}" + (f" ± {bench.spread(rates):.0f}%" if len(rates) > 1 else "")


def rows(workload: str, mode: str, results: Results) -> Iterator[list[str]]:
    medians = [{step: summarize(samples) for step, samples in steps.items()} for steps in results.values()]
    for step, sample in {step: sample for steps in medians for step, sample in steps.items()}.items():
        rates = " / ".join(rate(steps.get(step, [])) for steps in results.values())
        ratio = speedup(medians, step, "cpu_us" if WORKLOADS[workload].is_scheduled else "wall_us")
        latencies = [cell(medians, step, field) if sample.p99_ms else "" for field in ("p50_ms", "p99_ms")]
        cpu, client_cpu, peak = (cell(medians, step, field) for field in ("cpu_us", "client_cpu_us", "peak_mib"))
        yield [step, f"`{mode}`", rates, ratio, cpu, client_cpu, *latencies, peak]


def report(results: dict[tuple[str, str], Results]) -> str:
    def part(ratio: str, is_scheduled: bool) -> str:
        head = ["Workload", "Mode", "Per second", ratio, "CPU µs", "Client CPU µs", "p50 ms", "p99 ms", "Peak MiB"]
        chosen = [key for key in results if WORKLOADS[key[0]].is_scheduled == is_scheduled]
        return table(head, [row for key in chosen for row in rows(*key, results[key])])

    return "\n\n".join(filter(None, [part("Throughput ratio", False), part("CPU ratio", True)]))


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", choices=WORKLOADS, action="extend", nargs="+", help="only these workloads")
    parser.add_argument("--skip", choices=WORKLOADS, action="extend", nargs="+", default=[], help="not these")
    parser.add_argument("--server", choices=bench.FAMILIES, help="only this server")
    parser.add_argument("--mode", choices=bench.MODES, help="only this durability")
    parser.add_argument("--rounds", type=int, default=3, help="runs of each workload (default: 3)")
    parser.add_argument("--scale", type=scale_factor, default=1.0, help="factor for every duration and count")
    args = parser.parse_args()
    if args.rounds < 1:
        parser.error("--rounds must be at least 1")
    args.workloads = [name for name in args.only or WORKLOADS if name not in args.skip]
    if not args.workloads:
        parser.error("--skip leaves no workload")
    return args


def main() -> int:
    args = parse_arguments()
    binaries = find_binaries(args.server)
    servers, modes = list(binaries), [args.mode] if args.mode else list(bench.MODES)
    environment = describe(binaries)
    results: dict[tuple[str, str], Results] = {}
    failed = []
    runs = [(n, name, mode) for n in range(args.rounds) for name in args.workloads for mode in modes]
    with tempfile.TemporaryDirectory(prefix="headwater-bench-") as directory:
        client = build_client(Path(directory))
        bench.touch_memory(min(int(8 * args.scale), bench.available_gigabytes() // 3))
        for n, name, mode in runs:
            workload = WORKLOADS[name]
            if workload.runs_once and (n, mode) != (0, modes[0]):
                continue
            collected = results.setdefault((name, mode), {server: {} for server in servers})
            for server in servers[::-1] if n % 2 else servers:
                print(f"round {n + 1}: {name}, {mode}, {server}", file=sys.stderr)
                settings = argparse.Namespace(mode=mode, scale=args.scale)
                with scenario_servers(settings, client, NODES, server, binaries[server], workload.uses_tls) as started:
                    cluster, command = started
                    steps = run_client([*command, name], cluster)
                if steps is None:
                    failed.append(f"{name}, {mode}, {server}")
                for step, samples in (steps or {}).items():
                    collected[server].setdefault(step, []).extend(samples)
    print(*environment, f"- rounds: {args.rounds}, scale: {args.scale:g}", sep="\n")
    print(f"\nCells show {' / '.join(servers)}.\n\n{report(results)}")
    if failed:
        print(f"\nFAILED: {'; '.join(failed)}")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
