"""How the work of a node divides among its threads.

In `cheap` and `cheap-large`, eight connections write prepared publishes of 128 B or 16 KiB to eight streams, so that
the client takes little CPU. In `thirty`, 30 clients publish one message at a time. Shares are of the CPU time of all
nodes together. Lock waits are the share of samples, taken every 5 ms, in which a data thread slept on a futex. With
more threads than cores, link threads add CPU per message and cannot add throughput.
"""

import argparse
import os
import statistics
import threading
from pathlib import Path

from harness import Sample, measure_steps, positive, scenario_servers, turns
from report import Column, Figures, Results, Sides, compared, each, median

SAMPLE_SECONDS = 0.005
WORKLOADS = ("cheap", "cheap-large", "thirty")


OPTIONS = {"mode": "interval", "rounds": 3, "scale": 1.0, "step": None, "replicas": 1}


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
        self.names = [f"{'data' if n < len(shards[0]) else 'link'}-{n}" for n in range(len(self.nodes[0]))]
        self.before = self.used_ns()
        self.waits: list[bool] = []
        self.done = threading.Event()
        self.start()

    def used_ns(self) -> list[int]:
        return [sum(map(cpu_ns, tasks)) for tasks in zip(*self.nodes, strict=True)]

    def run(self) -> None:
        while not self.done.wait(SAMPLE_SECONDS):
            self.waits += ["futex" in (task / "wchan").read_text() for task in self.shards]

    def finish(self, sample: Sample) -> Figures:
        self.done.set()
        self.join()
        total_ns = sample.cpu_us * sample.operations * 1000
        used = zip(self.names, self.used_ns(), self.before, strict=True)
        shares = {name: 100 * (now - before) / total_ns for name, now, before in used}
        return sample.figures() | shares | {"locked": 100 * statistics.fmean(self.waits)}


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--threads", type=positive(int), nargs="+", default=[1, 2, 4, 8], help="numbers to compare")
    parser.add_argument("--workload", choices=WORKLOADS, default="cheap")


def measure(args: argparse.Namespace, threads: int) -> Figures:
    os.environ["HEADWATER_THREADS"] = str(threads)
    watches: list[ThreadWatch] = []
    with scenario_servers(args, "headwater", args.replicas, args.mode) as (cluster, command):
        steps = measure_steps([*command, args.workload], cluster, lambda: watches.append(ThreadWatch(cluster.pids)))
        [figures] = [watches.pop().finish(sample) for _, sample in steps]
    return figures


def run(args: argparse.Namespace, results: Results) -> None:
    for _, threads in turns(args.rounds, [args.workload], args.threads):
        results.add(("threads", str(threads)), "headwater", **measure(args, threads))


def shares(prefix: str) -> Column:
    def column(sides: Sides) -> str:
        runs = sides["headwater"]
        return " ".join(f"{median(runs, name):.0f}" for name in runs[0] if name.startswith(prefix)) or "-"

    return column


def tables(results: Results) -> dict[str, str]:
    columns = {"Per second": each("rate", True), "CPU µs": each("cpu_us"), "% of CPU by data thread": shares("data-")}
    details = {
        "% by link thread": shares("link-"),
        "% of time in locks": each("locked"),
        "Client CPU µs": each("client_cpu_us"),
    }
    rows = results.rows("threads")
    return {"threads": compared(rows, ["Threads"], columns), "thread-details": compared(rows, ["Threads"], details)}
