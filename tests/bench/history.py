"""Restart time, memory and filtered reads of one stream as its history grows.

This part grows one R1 stream in `interval` to 5 and then 50 GB. Its messages have 1 KiB and go to 1,000 subjects in
turn, and one in a hundred is published singly. A restart begins with the store evicted from the page cache, and ends
when the first and the last message have been read and another is acknowledged. The run fails if Headwater's restart
time or memory more than doubles.

Restart times are medians of five. Each filtered read starts with a cold page cache too, and a consumer's time includes
creating it. Random gets slow down with the history, because fewer of them find their block's index in the cache.
Streams that keep their whole index take longer to open as they grow. nats-server stops at the first size.
"""

import argparse
import json
import signal
import statistics
import subprocess
import time
from pathlib import Path

import payload
from harness import BOTH, build, evict_from_page_cache, fresh_nodes, metadata, positive, proc_field, run_client
from lib.cluster import Cluster
from lib.connection import Conn, js_api
from lib.waiting import expect, wait_until
from report import THROUGHPUT, Figures, Results, compared, each

RESTARTS = 5
# How many times as much the largest history may cost Headwater as the smallest.
GROWTH_MAX = 2
OPTIONS = {"servers": BOTH}


def resident_mib(cluster: Cluster) -> float:
    return proc_field(cluster.pids[0], "status", "VmRSS") / 1024


def serves(port: int) -> bool:
    """Reads the first and the last message, and publishes the next. Its subject follows load/history.go."""
    info = js_api(port, "STREAM.INFO.HISTORY")
    expect("state" in info, info)
    last = info["state"]["last_seq"]
    for seq in (1, last):
        reply = js_api(port, "STREAM.MSG.GET.HISTORY", {"seq": seq})
        expect("message" in reply, reply)
    with Conn(("127.0.0.1", port)) as conn:
        subject = f"HISTORY.{(last + 1) % 10}.{(last + 1) % 1000}"
        ack = json.loads(conn.request(subject, payload.generate(1 << 10))[-1] or "{}")
    expect(ack.get("seq") == last + 1, ack)
    return True


def restart_ms(cluster: Cluster, how: signal.Signals) -> float:
    cluster.kill(0, how)
    evict_from_page_cache(cluster.directory)
    started = time.monotonic()
    cluster.start(0)
    wait_until(900, "the stream serves", lambda: serves(cluster.client_ports[0]), 0.002, (OSError, ValueError))
    return (time.monotonic() - started) * 1000


def measure(cluster: Cluster, client: Path, size: float, results: Results) -> Figures:
    command = [str(client), "-servers", cluster.urls, "-metadata", json.dumps(metadata("interval"))]
    subprocess.run([*command, "-scale", str(size), "grow-history"], check=True)
    time.sleep(15)  # Both servers release idle caches.
    costs = {"Running, MiB": resident_mib(cluster)}
    for how in (signal.SIGTERM, signal.SIGKILL):
        costs[f"After {how.name}, ms"] = statistics.median(restart_ms(cluster, how) for _ in range(RESTARTS))
    costs["Restarted, MiB"] = resident_mib(cluster)
    results.add(("history", f"{size:g}"), cluster.kind, **costs)
    run_client([*command, "read-history"], cluster, results, cluster.kind, lambda step: ("reads", step, f"{size:g}"))
    return costs


def sizes(text: str) -> list[float]:
    return sorted(map(positive(float), text.split(",")))


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--gigabytes", type=sizes, default="5,50", help="millions of 1 KiB messages (default: 5,50)")


def run(args: argparse.Namespace, results: Results) -> None:
    for server in args.binaries:
        with fresh_nodes(args, server, 1, "interval") as cluster:
            gigabytes = args.gigabytes if server == "headwater" else args.gigabytes[:1]
            costs = [measure(cluster, build(args), size, results) for size in gigabytes]
        grown = [name for name, first in costs[0].items() if costs[-1][name] > GROWTH_MAX * first]
        results.failures += [f"{name}: more than {GROWTH_MAX} times as much at the largest size" for name in grown]


def tables(results: Results) -> dict[str, str]:
    costs = {name: each(name) for row, _, figures in results.runs if row[0] == "history" for name in figures}
    return {
        "history": compared(results.rows("history"), ["GB"], costs),
        "reads": compared(results.rows("reads"), ["Read", "GB"], THROUGHPUT | {"Peak MiB": each("peak_mib")}),
    }
