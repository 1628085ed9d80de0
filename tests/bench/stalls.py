#!/usr/bin/env python3
"""Measures how long publishes to one stream wait while another stream serves an expensive request.

Headwater is HEADWATER_BIN or the `lto` build. docs/benchmarks.md describes the method.
"""

import argparse
import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import bench
from features import build_client, cpu_seconds, evict_from_page_cache, scale_factor, scenario_servers
from lib.cluster import Cluster
from lib.programs import find_headwater, find_nats_server

SCENARIOS = ("purge", "cold", "history", "listing", "ids", "subscriptions", "interest")
WAIT_GOAL_MS = 50


class Disturbance(NamedTuple):
    """What the publisher to the other stream saw."""

    longest_ms: float
    longest_net_ms: float
    publishes: int
    failures: int
    elections: int

    def meets_goal(self) -> bool:
        return self.publishes > 0 and self.longest_net_ms <= WAIT_GOAL_MS and not self.failures and not self.elections


class Step(NamedTuple):
    name: str
    size: int
    seconds: float
    seen: Disturbance


def since_last_report(bystander: subprocess.Popen[str]) -> Disturbance:
    assert bystander.stdin and bystander.stdout
    print(file=bystander.stdin, flush=True)
    return Disturbance(**json.loads(bystander.stdout.readline()))


def wait_until_quiet(servers: list[int]) -> None:
    """Followers, checkpoints and deferred work outlast the reply to a request. Gives up after a minute."""
    for _ in range(60):
        before = sum(map(cpu_seconds, servers))
        time.sleep(1)
        if sum(map(cpu_seconds, servers)) - before < 0.5:
            return


def run_scenario(command: list[str], scenario: str, cluster: Cluster) -> Iterator[Step]:
    def start(name: str) -> subprocess.Popen[str]:
        return subprocess.Popen([*command, name], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    servers = cluster.pids
    with start("bystander") as bystander:
        since_last_report(bystander)
        with start(scenario) as client:
            assert client.stdin and client.stdout
            for n, line in enumerate(map(json.loads, client.stdout)):
                has_ended = n % 2 == 1
                if not has_ended and line["step"].startswith("cold "):
                    evict_from_page_cache(cluster.directory)
                wait_until_quiet(servers)
                seen = since_last_report(bystander)
                if has_ended:
                    yield Step(line["step"], line["operations"], line["seconds"], seen)
                print(file=client.stdin, flush=True)
    if client.returncode:
        raise subprocess.CalledProcessError(client.returncode, scenario)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", choices=SCENARIOS, action="extend", nargs="+", help="only these scenarios")
    parser.add_argument("--server", choices=bench.FAMILIES, help="only this server")
    parser.add_argument("--scale", type=scale_factor, default=1.0, help="factor for every count, such as 10")
    parser.add_argument("--mode", choices=bench.MODES, default="interval", help="durability of both servers")
    parser.add_argument("--replicas", type=int, choices=(1, 3), default=3, help="nodes, and replicas of each stream")
    args = parser.parse_args()
    print("| Request | Size | Server | Took, s | Longest wait, ms | Less steal time | Failed publishes | Elections |")
    print("|---|--:|---|--:|--:|--:|--:|--:|")
    missed = []
    with tempfile.TemporaryDirectory(prefix="headwater-bench-") as directory:
        client = build_client(Path(directory))
        bench.touch_memory(min(int(8 * args.scale), bench.available_gigabytes() * 2 // 3))
        for scenario in args.only or SCENARIOS:
            for server in [args.server] if args.server else bench.FAMILIES:
                ours = server == "headwater"
                binary = find_headwater(("lto",)) if ours else find_nats_server()
                with scenario_servers(args, client, args.replicas, server, binary) as (cluster, command):
                    try:
                        for name, size, seconds, seen in run_scenario(command, scenario, cluster):
                            waits = f"{seen.longest_ms:.0f} | {seen.longest_net_ms:.0f}"
                            waits += f" | {seen.failures} | {seen.elections}"
                            print(f"| {name} | {size:,} | {server} | {seconds:.2f} | {waits} |", flush=True)
                            if ours and not seen.meets_goal():
                                missed.append(name)
                    except subprocess.CalledProcessError:
                        print(f"| {scenario} | | {server} | failed | | | | |", flush=True)
                        print(*map(cluster.log_tail, range(args.replicas)), sep="\n", file=sys.stderr)
                        if ours:
                            missed.append(scenario)
    if missed:
        print(f"Headwater failed, moved a leader or exceeded {WAIT_GOAL_MS} ms: {'; '.join(missed)}", file=sys.stderr)
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
