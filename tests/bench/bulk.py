"""Device bytes for each payload byte, and throughput on a volume with limited bandwidth.

This part gives each of three nodes an ext4 image of its own, and needs root. Six clients pipeline 256 MiB of random
payloads to a new R3 stream. The time runs until the devices are idle, and the bytes are those that the loop devices
count, including the file system's own.

With --baseline, that build takes the place of nats-server.
"""

import argparse
import itertools
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import NamedTuple

from conditions import stores
from faults import enter_namespaces, loop_file_system
from harness import BOTH, MODES, build, measure_steps, scenario_servers, turns
from lib import processes
from lib.cluster import Cluster, device_bytes
from report import Figures, Results, compared, each
from slow_disk import throttled

PAYLOAD_BYTES = {"bulk-1k": 1 << 10, "bulk-16k": 16 << 10}
OPTIONS = {"only": PAYLOAD_BYTES, "servers": BOTH, "baseline": None, "mode": None, "rounds": 3, "scale": 1.0}
IMAGE_BYTES = 4 << 30
# The devices are idle once they have written less than this within that time.
IDLE_BYTES, IDLE_SECONDS = 1 << 20, 0.5


class Row(NamedTuple):
    workload: str
    mode: str
    # MiB a second for each node; 0 for no limit.
    limit: int


@contextmanager
def own_volumes(cluster: Cluster) -> Iterator[None]:
    with ExitStack() as volumes:
        for store in stores(cluster):
            volumes.enter_context(loop_file_system(store, IMAGE_BYTES))
        yield


def written(cluster: Cluster) -> int:
    return sum(map(device_bytes, stores(cluster)))


def written_after_sync(cluster: Cluster) -> int:
    processes.run(["sync", "--file-system", *stores(cluster)])
    return written(cluster)


def await_idle(cluster: Cluster) -> float:
    """Returns when the devices became idle. Acknowledgements in `interval` run ahead of them."""
    since, before = time.monotonic(), written(cluster)
    while time.monotonic() < since + IDLE_SECONDS:
        time.sleep(0.02)
        if (now := written(cluster)) >= before + IDLE_BYTES:
            since, before = time.monotonic(), now
    return since


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--limit", type=int, nargs="+", default=[0, 32], help="MiB/s of each volume; 0 for no limit")


def measure(args: argparse.Namespace, row: Row, server: str) -> Figures:
    with scenario_servers(args, server, 3, row.mode, prepare=own_volumes) as (cluster, command), ExitStack() as stack:
        for pid, store in zip(cluster.pids, stores(cluster), strict=True) if row.limit else []:
            stack.enter_context(throttled([pid], store, row.limit << 20))
        starts: list[tuple[int, float]] = []
        steps = measure_steps(
            [*command, row.workload], cluster, lambda: starts.append((written_after_sync(cluster), time.monotonic()))
        )
        [(sample, ended)] = [(sample, await_idle(cluster)) for _, sample in steps]
        [(before, began)], payload = starts, sample.operations * PAYLOAD_BYTES[row.workload]
        amplification = (written_after_sync(cluster) - before) / len(cluster.pids) / payload
        return {"rate": payload / (1 << 20) / (ended - began), "written": amplification, "cpu_us": sample.cpu_us}


def run(args: argparse.Namespace, results: Results) -> None:
    if min(args.limit) < 0:
        args.error("--limit must be at least 0")
    servers = [server for server in args.binaries if server != "nats-server" or not args.baseline]
    rows = [Row(*row) for row in itertools.product(args.only, [args.mode] if args.mode else MODES, args.limit)]
    build(args)
    enter_namespaces()
    for row, server in turns(args.rounds, rows, servers):
        labels = (f"{PAYLOAD_BYTES[row.workload] >> 10} KiB", f"`{row.mode}`", str(row.limit or "none"))
        results.add(("bulk", *labels), server, **measure(args, row, server))


def tables(results: Results) -> dict[str, str]:
    columns = {"Payload MiB/s": each("rate", True), "Device bytes per byte": each("written"), "CPU µs": each("cpu_us")}
    return {"bulk": compared(results.rows("bulk"), ["Messages", "Mode", "Limit, MiB/s"], columns)}
