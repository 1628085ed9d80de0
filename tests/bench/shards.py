#!/usr/bin/env python3
"""Measures nodes with 1, 2, 4 and 8 data threads under a cheap client, and prints a Markdown table.

Headwater is HEADWATER_BIN or the `lto` build. docs/benchmarks.md describes the method.
"""

import argparse
import os
import statistics
import sys
import tempfile
import threading
from pathlib import Path
from typing import NamedTuple

from feature_report import Sample, summarize, table
from features import build_client, describe, find_binaries, measure_steps, scale_factor, scenario_servers

SAMPLE_SECONDS = 0.005
WORKLOADS = ("cheap", "cheap-large", "thirty")


class Run(NamedTuple):
    sample: Sample
    # Of the nodes' CPU time, for each data thread and then each link thread. Those of the same name count together.
    shares: list[float]
    # Of a data thread's wall time.
    lock_wait: float


def cpu_ns(task: Path) -> int:
    return int((task / "schedstat").read_text().split()[0])


def threads_of(pid: int, prefix: str) -> list[Path]:
    tasks = {task: (task / "comm").read_text().strip() for task in Path(f"/proc/{pid}/task").iterdir()}
    return sorted((task for task, name in tasks.items() if name.startswith(prefix)), key=tasks.__getitem__)


class ThreadWatch(threading.Thread):
    """Samples the data threads of processes. They sleep in epoll when idle, so a futex is always a lock."""

    def __init__(self, pids: list[int]) -> None:
        super().__init__()
        shards = [[Path(f"/proc/{pid}/task/{pid}"), *threads_of(pid, "shard-")] for pid in pids]
        self.shards = [task for tasks in shards for task in tasks]
        self.nodes = [[*tasks, *threads_of(pid, "link-")] for pid, tasks in zip(pids, shards, strict=True)]
        self.before = self.used_ns()
        self.waits: list[bool] = []
        self.done = threading.Event()
        self.start()

    def used_ns(self) -> list[int]:
        return [sum(map(cpu_ns, tasks)) for tasks in zip(*self.nodes, strict=True)]

    def run(self) -> None:
        while not self.done.wait(SAMPLE_SECONDS):
            self.waits += ["futex" in (task / "wchan").read_text() for task in self.shards]

    def finish(self, sample: Sample) -> Run:
        self.done.set()
        self.join()
        total_ns = sample.cpu_us * sample.operations * 1000
        shares = [(now - before) / total_ns for now, before in zip(self.used_ns(), self.before, strict=True)]
        return Run(sample, shares, statistics.fmean(self.waits))


def measure(args: argparse.Namespace, client: Path, binary: str, threads: int) -> Run:
    os.environ["HEADWATER_THREADS"] = str(threads)
    watches: list[ThreadWatch] = []
    with scenario_servers(args, client, args.nodes, "headwater", binary) as (cluster, command):
        steps = measure_steps([*command, args.workload], cluster, lambda: watches.append(ThreadWatch(cluster.pids)))
        [run] = [watches.pop().finish(sample) for _, sample in steps]
    return run


def row(threads: int, runs: list[Run], baseline: Sample) -> list[str]:
    sample = summarize([run.sample for run in runs])
    shares = [statistics.median(of_thread) for of_thread in zip(*(run.shares for run in runs), strict=True)]
    return [
        str(threads),
        f"{1e6 / sample.wall_us:,.0f}",
        f"{baseline.wall_us / sample.wall_us:.2f}",
        f"{sample.cpu_us:.2f}",
        f"{sample.client_cpu_us:.2f}",
        *(" ".join(f"{100 * share:.0f}" for share in kind) for kind in (shares[:threads], shares[threads:])),
        f"{100 * (1 - sum(shares)):.0f}",
        f"{100 * statistics.median(run.lock_wait for run in runs):.1f}",
    ]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--threads", type=int, nargs="+", default=[1, 2, 4, 8], help="compared with the first")
    parser.add_argument("--nodes", type=int, choices=(1, 3), default=1, help="also the streams' number of replicas")
    parser.add_argument("--workload", choices=WORKLOADS, default="cheap", help="128 B, 16 KiB, or single publishes")
    parser.add_argument("--mode", choices=("interval", "always"), default="interval", help="durability")
    parser.add_argument("--rounds", type=int, default=3, help="runs of each (default: 3)")
    parser.add_argument("--scale", type=scale_factor, default=1.0, help="factor for every duration and count")
    args = parser.parse_args()
    if args.rounds < 1:
        parser.error("--rounds must be at least 1")
    binaries = find_binaries("headwater")
    environment = describe(binaries)
    results: dict[int, list[Run]] = {threads: [] for threads in args.threads}
    with tempfile.TemporaryDirectory(prefix="headwater-bench-") as directory:
        client = build_client(Path(directory))
        for n in range(args.rounds):
            for threads, runs in results.items():
                print(f"round {n + 1}: {threads} threads", file=sys.stderr)
                runs.append(measure(args, client, binaries["headwater"], threads))
    baseline = summarize([run.sample for run in results[args.threads[0]]])
    head = ["Threads", "Per second", "Ratio", "CPU µs", "Client CPU µs"]
    head += ["% of CPU by shard", "% by link thread", "% in other threads", "% of time waiting for locks"]
    print(*environment, f"- rounds: {args.rounds}, scale: {args.scale:g}, mode: {args.mode}", sep="\n")
    print(f"\n{table(head, [row(threads, runs, baseline) for threads, runs in results.items()])}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
