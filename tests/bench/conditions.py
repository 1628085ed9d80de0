"""Disks that stall and nodes that are far apart. Each is set up before its cluster starts."""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from faults import frozen, loop_file_system
from lib.cluster import Cluster
from lib.ports import free_port, release_ports
from lib.processes import Process

STALL_SECONDS = 0.2
BETWEEN_STALLS_SECONDS = 0.8
IMAGE_BYTES = 8 << 30


def stores(cluster: Cluster) -> list[Path]:
    return [cluster.directory / f"n{i + 1}" / "store" for i in range(len(cluster.ports))]


@contextmanager
def stalling_disk(store: Path) -> Iterator[None]:
    """Puts a store on a file system that is frozen again and again. Needs root and `faults.enter_namespaces`."""
    done = threading.Event()

    def stall() -> None:
        while not done.wait(BETWEEN_STALLS_SECONDS):
            with frozen(store):
                done.wait(STALL_SECONDS)

    with loop_file_system(store, IMAGE_BYTES), ThreadPoolExecutor(1) as pool:
        stalls = pool.submit(stall)
        try:
            yield
        finally:
            done.set()
        stalls.result()


@contextmanager
def far_apart(cluster: Cluster, relay: Path, round_trip_ms: int) -> Iterator[None]:
    """Routes the links between Headwater's nodes through a relay that delays them."""
    cluster.peer_ports = [free_port() for _ in cluster.ports]
    pairs = [f"{dialed}={ports[2]}" for dialed, ports in zip(cluster.peer_ports, cluster.ports, strict=True)]
    try:
        with Process([relay, "-round-trip", f"{round_trip_ms}ms", *pairs], cluster.directory / "relay.log"):
            yield
    finally:
        release_ports(cluster.peer_ports)
