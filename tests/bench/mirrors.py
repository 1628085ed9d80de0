#!/usr/bin/env python3
"""Measures how fast a new mirror or source catches up, beside nats-server. Prints a Markdown table.

Headwater is HEADWATER_BIN or the `lto` build. docs/benchmarks.md describes the method.
"""

import argparse
import contextlib
import random
import statistics
import sys
import tempfile
import time
from typing import Any, NamedTuple

import bench
from feature_report import table
from features import describe, find_binaries, scale_factor
from lib.cluster import Cluster
from lib.connection import Conn, js_api

WINDOW = 500
TIMEOUT = 300


class Workload(NamedTuple):
    publishes: int
    size: int
    subjects: int = 1000
    history: int = -1
    is_mirror: bool = True


WORKLOADS = {
    "mirror, 128 B": Workload(500_000, 128),
    "mirror, 1 KiB": Workload(200_000, 1024),
    "mirror of overwritten keys, 256 B": Workload(300_000, 256, subjects=100_000, history=1),
    "source, 1 KiB": Workload(200_000, 1024, is_mirror=False),
}


def api(port: int, subject: str, body: object = None) -> Any:
    answer = js_api(port, subject, body, TIMEOUT)
    if "error" in answer:
        sys.exit(f"{subject}: {answer['error']}")
    return answer


def fill(port: int, workload: Workload, scale: float) -> None:
    seeded, subjects = random.Random(1), max(int(workload.subjects * scale), 1)
    with contextlib.closing(Conn(("127.0.0.1", port))) as conn:
        # A new stream takes a moment to be known on every node.
        while not conn.request("o.0")[5]:
            time.sleep(0.1)
        reply = conn.new_reply()
        for _ in range(int(workload.publishes * scale) // WINDOW):
            lines = (f"PUB o.{seeded.randrange(subjects)} {reply} {workload.size}\r\n" for _ in range(WINDOW))
            conn.send(b"".join(line.encode() + seeded.randbytes(workload.size) + b"\r\n" for line in lines))
            if any(b"error" in conn.op(TIMEOUT)[5] for _ in range(WINDOW)):
                sys.exit("a publish was rejected")


def catch_up(cluster: Cluster, workload: Workload, mode: str, scale: float) -> tuple[float, float]:
    """Messages per second and CPU microseconds per message, from the first copied message on."""
    port = cluster.client_ports[0]
    metadata = {"headwater.sync_mode": mode} | ({"headwater.sync_interval": "2m"} if mode == "interval" else {})
    common = {"num_replicas": 3, "max_msgs_per_subject": workload.history, "metadata": metadata}
    api(port, "STREAM.CREATE.O", {"name": "O", "subjects": ["o.*"], **common})
    fill(port, workload, scale)
    total = api(port, "STREAM.INFO.O")["state"]["messages"]
    origin: dict[str, object] = {"mirror": {"name": "O"}} if workload.is_mirror else {"sources": [{"name": "O"}]}
    started, cpu = time.monotonic(), cluster.usage()[0]
    api(port, "STREAM.CREATE.M", {"name": "M", **common, **origin})
    deadline = started + TIMEOUT
    while (copied := api(port, "STREAM.INFO.M")["state"]["messages"]) != total:
        if copied > total or time.monotonic() > deadline:
            sys.exit(f"{cluster.kind} copied {copied} of {total} messages")
        if copied == 0:
            started, cpu = time.monotonic(), cluster.usage()[0]
        time.sleep(0.02)
    return total / (time.monotonic() - started), (cluster.usage()[0] - cpu) / total * 1e6


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--mode", choices=bench.MODES, default="interval", help="durability (default: interval)")
    parser.add_argument("--rounds", type=int, default=3, help="runs of each workload (default: 3)")
    parser.add_argument("--scale", type=scale_factor, default=1.0, help="factor for every count")
    args = parser.parse_args()
    binaries, rows = find_binaries(None), []
    environment = describe(binaries)
    bench.touch_memory(min(int(4 * args.scale), bench.available_gigabytes() // 3))
    for name, workload in WORKLOADS.items():
        runs: dict[str, list[tuple[float, float]]] = {"nats-server": [], "headwater": []}
        for number in range(args.rounds):
            for kind in sorted(runs, reverse=number % 2 == 0):
                with (
                    tempfile.TemporaryDirectory(prefix="headwater-bench-") as directory,
                    Cluster(kind, binaries[kind], 3, directory, args.mode == "always") as cluster,
                ):
                    cluster.wait_ready()
                    runs[kind].append(catch_up(cluster, workload, args.mode, args.scale))
        rates, cpus = ([statistics.median(run[at] for run in each) for each in runs.values()] for at in (0, 1))
        rate, cpu = f"{rates[0]:,.0f} / {rates[1]:,.0f}", f"{cpus[0]:.1f} / {cpus[1]:.1f}"
        rows.append([name, rate, f"{rates[1] / rates[0]:.2f}", cpu])
    print(*environment, "", "Cells show nats-server / headwater.", "", sep="\n")
    print(table(["Workload", "Per second", "Ratio", "CPU µs"], rows))
    return 0


if __name__ == "__main__":
    sys.exit(main())
