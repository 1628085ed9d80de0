"""The CPU that one viewer of the console adds to three nodes.

Each idle R3 stream has one message and one consumer. The viewer polls n1 once a second, as the page does. Periods with
and without it alternate. The browser's own CPU is not counted.
"""

import argparse
import contextlib
import http.client
import json
import statistics
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from harness import cpu_seconds, fresh_nodes, positive
from lib.cluster import Cluster
from lib.connection import Conn
from lib.waiting import wait_until
from report import Results, table

OPTIONS: dict[str, object] = {}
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


def measure(cluster: Cluster, seconds: int, streams: int, has_viewer: bool) -> list[float]:
    """Percent of a core for each node, and their sum."""
    started, before = time.monotonic(), [cpu_seconds(pid) for pid in cluster.pids]
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", cluster.ports[0][1], timeout=30)) as viewer:
        for _ in range(seconds):
            if has_viewer:
                viewer.request("GET", "/ui/api/view")
                if (counts := json.load(viewer.getresponse())["counts"]) != {"healthy": streams}:
                    sys.exit(f"the console shows {counts}")
            time.sleep(1)
    elapsed = time.monotonic() - started
    used = [100 * (cpu_seconds(pid) - then) / elapsed for pid, then in zip(cluster.pids, before, strict=True)]
    return [*used, sum(used)]


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--streams", type=positive(int), default=1000, help="number of streams (default: 1000)")
    parser.add_argument("--seconds", type=positive(int), default=5, help="length of a period (default: 5)")


def run(args: argparse.Namespace, _: Results) -> None:
    with fresh_nodes(args, "headwater", 3, "always") as cluster:
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(partial(create, cluster.client_ports[0]), (f"S{n}" for n in range(args.streams))))
        wait_until(120, "the streams are idle", lambda: sleeping(cluster) >= 3 * args.streams, 1)
        runs: dict[bool, list[list[float]]] = {False: [], True: []}
        for has_viewer in PERIODS:
            runs[has_viewer].append(measure(cluster, args.seconds, args.streams, has_viewer))
        asleep = sleeping(cluster)
    idle, viewed = ([statistics.median(column) for column in zip(*each, strict=True)] for each in runs.values())
    rows = {"No viewer": idle, "One viewer": viewed, "Added": [b - a for a, b in zip(idle, viewed, strict=True)]}
    print(f"{asleep:,} of {3 * args.streams:,} replicas asleep at the end", "", sep="\n")
    cells = [[name, *(f"{value:.2f}" for value in row)] for name, row in rows.items()]
    print(table(["Median % of a core", "n1 (serving)", "n2", "n3", "Total"], cells))
