#!/usr/bin/env python3
"""Compares filters, consumers, key-value and object stores with nats-server, and prints Markdown tables.

Each scenario runs on fresh servers, under the Go client in load/. Headwater is HEADWATER_BIN or the `lto` build.
docs/benchmarks.md describes the method.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from pathlib import Path

import bench
from feature_report import Results, Sample, Steps, tables
from lib.cluster import Cluster
from lib.programs import find_headwater, find_nats_cli, find_nats_server, go
from tls_cluster import TlsCluster

HERE = Path(__file__).resolve().parent
# Each scenario's number of nodes, which is also its streams' number of replicas.
SCENARIOS = {
    "subjects": 1,
    "idle": 1,
    "overwrite": 3,
    "keys": 1,
    "push": 3,
    "workqueue": 3,
    "streams": 1,
    "object": 3,
    "publish": 3,
}


def cpu_seconds(pid: int) -> float:
    """Reads the clock that clock_getcpuclockid(3) names, because /proc counts in steps of 10 ms."""
    return time.clock_gettime(~pid << 3 | 2)


def proc_field(pid: int, file: str, name: str) -> int:
    lines = Path(f"/proc/{pid}/{file}").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith(f"{name}:"))


class Meter:
    """What the servers and the client use from now on."""

    def __init__(self, servers: list[int], client: int) -> None:
        self.servers, self.client = servers, client
        for pid in servers:
            Path(f"/proc/{pid}/clear_refs").write_text("5")  # Resets VmHWM.
        self.start = self.totals()

    def totals(self) -> tuple[float, ...]:
        return (
            sum(map(cpu_seconds, self.servers)),
            cpu_seconds(self.client),
            sum(proc_field(pid, "io", "rchar") for pid in self.servers),
            sum(proc_field(pid, "status", "VmRSS") for pid in self.servers) * 1024 / len(self.servers),
        )

    def sample(self, operations: int, seconds: float, p50_ms: float, p99_ms: float) -> Sample:
        used = [(now - start) / operations for now, start in zip(self.totals(), self.start, strict=True)]
        cpu, client_cpu, read, growth = used
        peak = max(proc_field(pid, "status", "VmHWM") for pid in self.servers) / 1024
        times = (seconds / operations * 1e6, cpu * 1e6, client_cpu * 1e6)
        return Sample(len(self.servers), operations, *times, read, growth, peak, p50_ms, p99_ms)


def build_client(directory: Path) -> Path:
    go(HERE / "load", "build", "-o", directory / "load")
    return directory / "load"


def evict_from_page_cache(directory: Path) -> None:
    for path in directory.rglob("*"):
        with suppress(FileNotFoundError, IsADirectoryError), path.open("rb") as file:
            os.fdatasync(file)
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def measure_steps(
    command: list[str], cluster: Cluster, on_start: Callable[[], None] = lambda: None
) -> Generator[tuple[str, Sample]]:
    """Yields each step's sample while the client waits. Raises CalledProcessError if the client fails."""
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as client:
        assert client.stdin and client.stdout
        meter = None
        for line in map(json.loads, client.stdout):
            step = line.pop("step")
            if meter:
                yield step, meter.sample(**line)
            else:
                if step.startswith("cold "):
                    evict_from_page_cache(cluster.directory)
                on_start()
            meter = None if meter else Meter(cluster.pids, client.pid)
            print(file=client.stdin, flush=True)
    if client.returncode:
        raise subprocess.CalledProcessError(client.returncode, command)


def run_client(command: list[str], cluster: Cluster) -> Steps | None:
    """Returns the samples of each step, or None if the client failed."""
    steps: Steps = {}
    try:
        for step, sample in measure_steps(command, cluster):
            steps.setdefault(step, []).append(sample)
    except subprocess.CalledProcessError:
        print(*map(cluster.log_tail, range(len(cluster.ports))), sep="\n", file=sys.stderr)
        return None
    return steps


@contextmanager
def scenario_servers(
    args: argparse.Namespace,
    client: Path,
    nodes: int,
    server: str,
    binary: str,
    uses_tls: bool = False,
    flags: Sequence[str] = (),
    prepare: Callable[[Cluster], AbstractContextManager[object]] = nullcontext,
) -> Iterator[tuple[Cluster, list[str]]]:
    """Starts fresh servers. Yields them and the client's command line, which lacks only the scenario."""
    # nats-server stores this metadata without acting on it.
    metadata = {"headwater.sync_mode": args.mode}
    if args.mode == "interval":
        metadata["headwater.sync_interval"] = "2m"
    metadata = getattr(args, "metadata", metadata)
    cluster_type = TlsCluster if uses_tls else Cluster
    with tempfile.TemporaryDirectory(dir=client.parent) as directory, ExitStack() as running:
        cluster = cluster_type(server, binary, nodes, directory, sync_always=args.mode == "always")
        cluster.flags = [list(flags)] * nodes
        running.enter_context(prepare(cluster))
        running.enter_context(cluster).wait_ready()
        if nodes > 1:
            time.sleep(2)  # nats-server redials its routes after a second, and drops requests until then.
        options = ["-servers", cluster.urls, "-scale", str(args.scale), "-metadata", json.dumps(metadata)]
        if isinstance(cluster, TlsCluster):
            options += ["-ca", str(cluster.certificate)]
        yield cluster, [str(client), *options]
        cluster.check_alive()


def run_scenario(args: argparse.Namespace, client: Path, scenario: str, server: str, binary: str) -> Steps | None:
    nodes = args.replicas or SCENARIOS[scenario]
    with scenario_servers(args, client, nodes, server, binary) as (cluster, command):
        return run_client([*command, scenario], cluster)


def find_binaries(only: str | None) -> dict[str, str]:
    servers = [only] if only else bench.FAMILIES
    return {s: find_headwater(("lto",)) if s == "headwater" else find_nats_server() for s in servers}


def describe(binaries: dict[str, str]) -> list[str]:
    """The date, the machine and the servers' versions, as a Markdown list."""
    lines = bench.describe(binaries, find_nats_cli(), False, 1)
    return [f"- {line}" for line in lines if line.startswith(("date", "machine", *binaries))]


def scale_factor(text: str) -> float:
    if not 0 < float(text) <= 100:
        raise argparse.ArgumentTypeError("must be above 0 and at most 100")
    return float(text)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", choices=SCENARIOS, action="extend", nargs="+", help="only these scenarios")
    parser.add_argument("--server", choices=bench.FAMILIES, help="only this server")
    parser.add_argument("--scale", type=scale_factor, default=1.0, help="factor for every count, such as 0.01")
    parser.add_argument("--mode", choices=bench.MODES, default="interval", help="durability of both servers")
    parser.add_argument("--replicas", type=int, choices=(1, 3), help="instead of each scenario's own number")
    return parser.parse_args()


def main() -> int:
    args = parse_arguments()
    binaries = find_binaries(args.server)
    servers, environment = list(binaries), describe(binaries)
    results: Results = {server: {} for server in servers}
    failed = []
    with tempfile.TemporaryDirectory(prefix="headwater-bench-") as directory:
        client = build_client(Path(directory))
        bench.touch_memory(min(int(8 * args.scale), bench.available_gigabytes() // 3))
        for n, scenario in enumerate(args.only or SCENARIOS):
            for server in servers[::-1] if n % 2 else servers:
                started = time.monotonic()
                if steps := run_scenario(args, client, scenario, server, binaries[server]):
                    results[server] |= steps
                else:
                    failed.append(f"{scenario} on {server}")
                print(f"{scenario} on {server}: {time.monotonic() - started:.0f} s", file=sys.stderr)
    print(*environment, f"- mode: {args.mode}, scale: {args.scale:g}", sep="\n")
    print(f"\n{tables(results)}")
    if failed:
        print(f"FAILED: {', '.join(failed)}", file=sys.stderr)
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
