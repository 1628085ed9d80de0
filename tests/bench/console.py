#!/usr/bin/env python3
"""Measures the CPU that one viewer of the console adds to three nodes. Prints a Markdown table.

Each idle R3 stream has one message and one consumer. The viewer polls n1 once a second, as the page does. Periods with
and without it alternate. Headwater is HEADWATER_BIN or the `lto` build.
"""

import argparse
import contextlib
import http.client
import json
import statistics
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from feature_report import table
from features import describe, find_binaries
from lib.cluster import Cluster
from lib.connection import Conn

# Whether each period has a viewer. Plain alternation would be in step with the upkeep that nodes do every 10 s.
PERIODS = (False, False, True, True) * 2


def create(port: int, name: str) -> None:
    requests = {
        f"$JS.API.STREAM.CREATE.{name}": {"name": name, "num_replicas": 3},
        f"$JS.API.CONSUMER.CREATE.{name}.C": {
            "stream_name": name,
            "config": {"durable_name": "C", "ack_policy": "explicit"},
        },
        name: "a message",
    }
    with contextlib.closing(Conn(("127.0.0.1", port))) as conn:
        for subject, body in requests.items():
            answer = conn.request(subject, json.dumps(body).encode(), timeout=60)[5]
            if not answer or "error" in json.loads(answer):
                sys.exit(f"{subject}: {answer}")


def sleeping(cluster: Cluster) -> int:
    lines = (line for node in range(3) for line in cluster.get(node, "/metrics", 30).splitlines())
    return sum(int(line.split()[1]) for line in lines if line.startswith("headwater_sleeping_replicas"))


def cpu_seconds(cluster: Cluster) -> list[float]:
    """From each process's CPU clock, numbered as by clock_getcpuclockid(3). The ticks in /proc are too coarse."""
    return [time.clock_gettime(~pid << 3 | 2) for pid in cluster.pids]


def measure(cluster: Cluster, seconds: int, streams: int, has_viewer: bool) -> list[float]:
    """Percent of a core for each node, and their sum."""
    started, before = time.monotonic(), cpu_seconds(cluster)
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", cluster.ports[0][1], timeout=30)) as viewer:
        for _ in range(seconds):
            if has_viewer:
                viewer.request("GET", "/ui/api/view")
                if (counts := json.load(viewer.getresponse())["counts"]) != {"healthy": streams}:
                    sys.exit(f"the console shows {counts}")
            time.sleep(1)
    elapsed = time.monotonic() - started
    used = [100 * (now - then) / elapsed for now, then in zip(cpu_seconds(cluster), before, strict=True)]
    return [*used, sum(used)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--streams", type=int, default=1000, help="number of streams (default: 1000)")
    parser.add_argument("--seconds", type=int, default=5, help="length of a period (default: 5)")
    args = parser.parse_args()
    binaries = find_binaries("headwater")
    with (
        tempfile.TemporaryDirectory(prefix="headwater-bench-") as directory,
        Cluster("headwater", binaries["headwater"], 3, directory) as cluster,
    ):
        cluster.wait_ready()
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(partial(create, cluster.client_ports[0]), (f"S{n}" for n in range(args.streams))))
        deadline = time.monotonic() + 120
        while sleeping(cluster) < 3 * args.streams:
            if time.monotonic() > deadline:
                sys.exit("the streams did not become idle")
            time.sleep(1)
        runs: dict[bool, list[list[float]]] = {False: [], True: []}
        for has_viewer in PERIODS:
            runs[has_viewer].append(measure(cluster, args.seconds, args.streams, has_viewer))
        asleep = sleeping(cluster)
    idle, viewed = ([statistics.median(column) for column in zip(*each, strict=True)] for each in runs.values())
    rows = {"No viewer": idle, "One viewer": viewed, "Added": [b - a for a, b in zip(idle, viewed, strict=True)]}
    print(*describe(binaries), f"- {asleep:,} of {3 * args.streams:,} replicas asleep at the end", "", sep="\n")
    cells = [[name, *(f"{value:.2f}" for value in row)] for name, row in rows.items()]
    print(table(["Median % of a core", "n1 (serving)", "n2", "n3", "Total"], cells))


if __name__ == "__main__":
    main()
