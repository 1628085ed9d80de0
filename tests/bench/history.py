#!/usr/bin/env python3
"""Measures restart time, memory and filtered reads of one R1 stream as its history grows.

Headwater is HEADWATER_BIN or the `lto` build. docs/benchmarks.md describes the method.
"""

import argparse
import json
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import bench
import payload
from features import build_client, evict_from_page_cache, find_binaries, measure_steps, proc_field
from lib.cluster import Cluster
from lib.connection import Conn, js_api
from lib.waiting import expect, wait_until

RESTARTS = 5
# How many times as much the largest history may cost Headwater as the smallest.
GROWTH_MAX = 2
# nats-server stores this metadata without acting on it.
METADATA = {"headwater.sync_mode": "interval", "headwater.sync_interval": "2m"}


class Costs(NamedTuple):
    running_mib: float
    stopped_ms: float
    killed_ms: float
    restarted_mib: float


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


def measure(cluster: Cluster, client: Path, gigabytes: list[float]) -> Iterator[tuple[float, Costs, dict[str, str]]]:
    """For each size: what it costs, and the time and CPU of each read."""
    command = [str(client), "-servers", cluster.urls, "-metadata", json.dumps(METADATA)]
    for size in gigabytes:
        subprocess.run([*command, "-scale", str(size), "grow-history"], check=True)
        time.sleep(15)  # Both servers release idle caches.
        running = resident_mib(cluster)
        stopped = statistics.median(restart_ms(cluster, signal.SIGTERM) for _ in range(RESTARTS))
        killed = statistics.median(restart_ms(cluster, signal.SIGKILL) for _ in range(RESTARTS))
        costs = Costs(running, stopped, killed, resident_mib(cluster))
        reads = {
            f"{step} ({sample.operations:,})": f"{sample.wall_us:,.0f} | {sample.cpu_us:,.0f} | {sample.peak_mib:,.0f}"
            for step, sample in measure_steps([*command, "read-history"], cluster)
        }
        yield size, costs, reads


def sizes(text: str) -> list[float]:
    return sorted(map(float, text.split(",")))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--gigabytes", type=sizes, default="5,50", help="millions of 1 KiB messages, such as 5,50")
    parser.add_argument(
        "--server", choices=bench.FAMILIES, help="only this server; nats-server stops at the first size"
    )
    args = parser.parse_args()
    print("| Server | GB | Running, MiB | After SIGTERM, ms | After SIGKILL, ms | Restarted, MiB |")
    print("|---|--:|--:|--:|--:|--:|")
    read_rows, ours = [], []
    with tempfile.TemporaryDirectory(prefix="headwater-bench-") as directory:
        client = build_client(Path(directory))
        for server, binary in find_binaries(args.server).items():
            gigabytes = args.gigabytes if server == "headwater" else args.gigabytes[:1]
            with tempfile.TemporaryDirectory(dir=directory) as home, Cluster(server, binary, 1, home) as cluster:
                cluster.wait_ready()
                for size, costs, reads in measure(cluster, client, gigabytes):
                    print(f"| {server} | {size:g} | {' | '.join(f'{cost:,.0f}' for cost in costs)} |", flush=True)
                    read_rows += [f"| {step} | {server} | {size:g} | {cells} |" for step, cells in reads.items()]
                    ours += [costs] if server == "headwater" else []
    print(
        "\n| Read (messages) | Server | GB | µs per message | Server CPU, µs | Peak, MiB |\n|---|---|--:|--:|--:|--:|"
    )
    print(*sorted(read_rows), sep="\n")
    grown = [name for nth, name in enumerate(Costs._fields) if ours and ours[-1][nth] > GROWTH_MAX * ours[0][nth]]
    if grown:
        print(f"More than {GROWTH_MAX} times as much at the largest size: {', '.join(grown)}", file=sys.stderr)
    return 1 if grown else 0


if __name__ == "__main__":
    sys.exit(main())
