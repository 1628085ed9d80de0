#!/usr/bin/env python3
"""Measures how many bytes reach a node's device for each payload byte, and what that costs on a limited volume.

Each node has an ext4 image of its own. Headwater is HEADWATER_BIN or the `lto` build. Needs root.
docs/benchmarks.md describes the method.
"""

import argparse
import itertools
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

import bench
from conditions import stores
from faults import enter_namespaces, loop_file_system
from feature_report import table
from features import build_client, describe, find_binaries, measure_steps, scale_factor, scenario_servers
from lib.cluster import Cluster, device_bytes
from lib.processes import run
from slow_disk import throttled

PAYLOAD_BYTES = {"bulk-1k": 1 << 10, "bulk-16k": 16 << 10}
IMAGE_BYTES = 4 << 30
# The devices are idle once they have written less than this within that time.
IDLE_BYTES, IDLE_SECONDS = 1 << 20, 0.5


class Row(NamedTuple):
    workload: str
    mode: str
    # MiB a second for each node; 0 for no limit.
    limit: int


class Result(NamedTuple):
    mebibytes_per_second: float
    amplification: float
    cpu_us: float


@contextmanager
def own_volumes(cluster: Cluster) -> Iterator[None]:
    with ExitStack() as volumes:
        for store in stores(cluster):
            volumes.enter_context(loop_file_system(store, IMAGE_BYTES))
        yield


def written(cluster: Cluster) -> int:
    return sum(map(device_bytes, stores(cluster)))


def written_after_sync(cluster: Cluster) -> int:
    run(["sync", "--file-system", *stores(cluster)])
    return written(cluster)


def await_idle(cluster: Cluster) -> float:
    """Returns when the devices became idle. Acknowledgements in `interval` run ahead of them."""
    since, before = time.monotonic(), written(cluster)
    while time.monotonic() < since + IDLE_SECONDS:
        time.sleep(0.02)
        if (now := written(cluster)) >= before + IDLE_BYTES:
            since, before = time.monotonic(), now
    return since


def measure(row: Row, scale: float, client: Path, server: str, binary: str) -> Result:
    options = argparse.Namespace(mode=row.mode, scale=scale)
    with ExitStack() as stack:
        cluster, command = stack.enter_context(
            scenario_servers(options, client, 3, server, binary, prepare=own_volumes)
        )
        for pid, store in zip(cluster.pids, stores(cluster), strict=True) if row.limit else []:
            stack.enter_context(throttled([pid], store, row.limit << 20))
        starts: list[tuple[int, float]] = []
        steps = measure_steps(
            [*command, row.workload], cluster, lambda: starts.append((written_after_sync(cluster), time.monotonic()))
        )
        [(sample, ended)] = [(sample, await_idle(cluster)) for _, sample in steps]
        [(before, began)], payload = starts, sample.operations * PAYLOAD_BYTES[row.workload]
        amplification = (written_after_sync(cluster) - before) / len(cluster.pids) / payload
        return Result(payload / (1 << 20) / (ended - began), amplification, sample.cpu_us)


def cells(results: list[list[Result]]) -> list[str]:
    medians = [Result(*map(statistics.median, zip(*rounds, strict=True))) for rounds in results]
    return [" / ".join(f"{m[nth]:,.{digits}f}" for m in medians) for nth, digits in enumerate((1, 2, 1))]


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--before", help="an earlier build of Headwater to compare with, instead of nats-server")
    parser.add_argument("--only", choices=PAYLOAD_BYTES, action="extend", nargs="+", help="only these workloads")
    parser.add_argument("--mode", choices=bench.MODES, help="only this durability")
    parser.add_argument("--limit", type=int, nargs="+", default=[0, 32], help="MiB/s of each volume; 0 for no limit")
    parser.add_argument("--rounds", type=int, default=3, help="runs of each row (default: 3)")
    parser.add_argument("--scale", type=scale_factor, default=1.0, help="factor for the 256 MiB that are published")
    args = parser.parse_args()
    if args.rounds < 1 or min(args.limit) < 0:
        parser.error("--rounds must be at least 1, and --limit at least 0")
    return args


def main() -> int:
    args = parse_arguments()
    binaries = find_binaries("headwater" if args.before else None)
    servers = [*([("headwater", args.before)] if args.before else []), *binaries.items()]
    environment = describe(binaries)
    modes = [args.mode] if args.mode else bench.MODES
    rows = [Row(*row) for row in itertools.product(args.only or PAYLOAD_BYTES, modes, args.limit)]
    results: dict[Row, list[list[Result]]] = {row: [[] for _ in servers] for row in rows}
    with tempfile.TemporaryDirectory(prefix="headwater-bench-") as directory:
        client = build_client(Path(directory))
        enter_namespaces()
        for n, row in itertools.product(range(args.rounds), rows):
            for server, rounds in list(zip(servers, results[row], strict=True))[:: -1 if n % 2 else 1]:
                rounds.append(measure(row, args.scale, client, *server))
                print(f"round {n + 1}: {row}, {server[1]}: {rounds[-1]}", file=sys.stderr)
    print(*environment, f"- rounds: {args.rounds}, scale: {args.scale:g}", sep="\n")
    print(f"\nCells show {' / '.join(binary for _, binary in servers)}.\n")
    head = ["Workload", "Mode", "Limit, MiB/s", "Payload MiB/s", "Device bytes per payload byte", "CPU µs"]
    print(table(head, [[row.workload, row.mode, str(row.limit or "none"), *cells(results[row])] for row in rows]))
    return 0


if __name__ == "__main__":
    sys.exit(main())
