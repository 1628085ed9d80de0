"""How long one stream waits while another serves an expensive request.

This part measures how much an expensive request to one R3 stream delays another stream. A separate process publishes to
that other stream, through each node in turn, with 2 ms between publishes. The benchmark reports this publisher's
longest wait, from the start of the request until the nodes are idle again, and counts leader elections. `--scale`
multiplies the sizes.

It also prints that wait without the steal time that Linux reports during each publish, because a throttled virtual
machine stops for tens of milliseconds at a time. The run fails if that second figure exceeds 50 ms for Headwater, or if
a leader moves.

Messages are 16 random bytes unless stated, in the `interval` mode. Before a cold step, the stores are evicted from the
page cache. The result of every request is checked.
"""

import argparse
import json
import subprocess
import sys
import time
from collections.abc import Iterator
from typing import NamedTuple

from harness import BOTH, cpu_seconds, evict_from_page_cache, scenario_servers, turns
from lib.cluster import Cluster
from report import Results, compared, each

SCENARIOS = ("purge", "cold", "history", "listing", "ids", "subscriptions", "interest")
OPTIONS = {"only": SCENARIOS, "servers": BOTH, "mode": "interval", "scale": 1.0, "replicas": 3}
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


def run(args: argparse.Namespace, results: Results) -> None:
    for scenario, server in turns(1, args.only, args.binaries):
        missed = results.failures if server == "headwater" else []
        with scenario_servers(args, server, args.replicas, args.mode) as (cluster, command):
            try:
                for name, size, seconds, seen in run_scenario(command, scenario, cluster):
                    results.add(("stalls", name, f"{size:,}"), server, seconds=seconds, **seen._asdict())
                    if not seen.meets_goal():
                        missed.append(f"{name}: a publish failed, a leader moved, or a wait exceeded {WAIT_GOAL_MS} ms")
            except subprocess.CalledProcessError:
                print(f"{scenario} failed", *map(cluster.log_tail, range(args.replicas)), sep="\n", file=sys.stderr)
                missed.append(scenario)


def tables(results: Results) -> dict[str, str]:
    columns = {"Took, s": each("seconds"), "Longest wait, ms": each("longest_ms")}
    columns |= {"Less steal time": each("longest_net_ms"), "Failed": each("failures"), "Elections": each("elections")}
    return {"stalls": compared(results.rows("stalls"), ["Request", "Size"], columns)}
