"""How fast a new mirror or source catches up, beside nats-server.

Both streams are R3 in the same cluster, and the time runs from the first copied message.
"""

import argparse
import contextlib
import random
import sys
import time
from typing import Any, NamedTuple

from harness import BOTH, fresh_nodes, metadata, turns
from lib.cluster import Cluster
from lib.connection import Conn, js_api
from report import THROUGHPUT, Results, compared

OPTIONS = {"servers": BOTH, "mode": "interval", "rounds": 3, "scale": 1.0}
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
    common = {"num_replicas": 3, "max_msgs_per_subject": workload.history, "metadata": metadata(mode)}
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


def run(args: argparse.Namespace, results: Results) -> None:
    for name, server in turns(args.rounds, WORKLOADS, args.binaries):
        with fresh_nodes(args, server, 3, args.mode) as cluster:
            rate, cpu_us = catch_up(cluster, WORKLOADS[name], args.mode, args.scale)
        results.add(("mirrors", name), server, rate=rate, cpu_us=cpu_us)


def tables(results: Results) -> dict[str, str]:
    return {"mirrors": compared(results.rows("mirrors"), ["Workload"], THROUGHPUT)}
