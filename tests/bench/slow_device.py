#!/usr/bin/env python3
"""Measures how long `interval` acknowledgements wait while the device is slow. Needs root and strace.

Headwater is HEADWATER_BIN or the `lto` build. docs/benchmarks.md describes the method.
"""

import argparse
import json
import math
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from pathlib import Path
from typing import NamedTuple

import bench
import payload
from failover_publisher import Publisher
from lib.cluster import Cluster
from lib.connection import Conn, js_api
from lib.programs import find_headwater, find_nats_server
from lib.waiting import expect, wait_until
from slow_disk import throttled

LARGE = payload.generate(200 << 10)
FSYNC_DELAY = "1500ms"
# How many seconds a publisher waits for its last acknowledgement.
PATIENCE = 10


@contextmanager
def slow_fsyncs(cluster: Cluster) -> Iterator[None]:
    """strace also stops the servers briefly at every other system call."""
    command = ["strace", "-f", "-qq", "-o", "/dev/null", "-e", "trace=fsync,fdatasync"]
    command += ["-e", f"inject=fsync,fdatasync:delay_enter={FSYNC_DELAY}"]
    tracers = [subprocess.Popen([*command, "-p", str(pid)]) for pid in cluster.pids]

    def is_traced(pid: int) -> bool:
        return "TracerPid:\t0\n" not in Path(f"/proc/{pid}/status").read_text()

    try:
        wait_until(10, "strace is attached", lambda: all(map(is_traced, cluster.pids)))
        yield
    finally:
        for tracer in tracers:
            tracer.terminate()
            tracer.wait()


def slow_writes(cluster: Cluster) -> AbstractContextManager[None]:
    return throttled(cluster.pids, cluster.directory, bytes_per_second=64 << 10)


class Row(NamedTuple):
    device: str
    fault: Callable[[Cluster], AbstractContextManager[None]]
    replicas: int
    # Large messages per second, and in all.
    rate: int
    messages: int
    allows_async_flush: bool = True


ROWS = {
    "none": Row("No fault", lambda _: nullcontext(), 3, 100, 2000),
    "writes": Row("Writes 64 KiB/s", slow_writes, 3, 1, 1),
    "fsync": Row("Each fsync takes 1.5 s", slow_fsyncs, 3, 50, 1500),
    "fsync-sync-flush": Row("Each fsync takes 1.5 s", slow_fsyncs, 3, 50, 1500, allows_async_flush=False),
    "fsync-busy": Row("Each fsync takes 1.5 s", slow_fsyncs, 3, 100, 2000),
    "fsync-busy-sync-flush": Row("Each fsync takes 1.5 s", slow_fsyncs, 3, 100, 2000, allows_async_flush=False),
    "fsync-r1": Row("Each fsync takes 1.5 s", slow_fsyncs, 1, 100, 2000),
    "fsync-flood": Row("Each fsync takes 1.5 s", slow_fsyncs, 3, 250, 3000),
}


def create(cluster: Cluster, name: str, row: Row) -> None:
    # nats-server stores this metadata without acting on it.
    metadata = {"headwater.sync_mode": "interval", "headwater.sync_interval": "2m"}
    metadata["headwater.allow_async_flush"] = str(row.allows_async_flush).lower()
    config = {"name": name, "subjects": [name], "num_replicas": row.replicas, "metadata": metadata}

    def is_created() -> bool:
        reply = js_api(cluster.client_ports[0], f"STREAM.CREATE.{name}", config)
        expect("error" not in reply, reply)
        return True

    wait_until(60, f"{name} is created", is_created, retry=(OSError,))


def publish_large(port: int, row: Row) -> Iterator[float]:
    """Yields the wait for each acknowledgement, which is infinite after an error. Stops if there is no answer."""
    with Conn(("127.0.0.1", port), timeout=PATIENCE) as conn:
        for _ in range(row.messages):
            sent = time.monotonic()
            try:
                reply = json.loads(conn.request("LARGE", LARGE, timeout=PATIENCE)[-1] or "{}")
            except OSError:
                yield math.inf
                return
            waited = time.monotonic() - sent
            yield waited if "seq" in reply and "error" not in reply else math.inf
            time.sleep(max(0.0, 1 / row.rate - waited))


def measure(row: Row, server: str, binary: str) -> tuple[list[float], list[float]]:
    """The waits of the large messages, and of the small ones to the other stream."""
    with (
        tempfile.TemporaryDirectory(prefix="headwater-bench-") as directory,
        Cluster(server, binary, row.replicas, directory) as cluster,
    ):
        cluster.wait_ready()
        for name in ("LARGE", "SMALL"):
            create(cluster, name, row)
        time.sleep(2)  # nats-server redials its routes after a second, and drops requests until then.
        port = cluster.client_ports[0]
        with Conn(("127.0.0.1", port)) as conn:
            for name in ("LARGE", "SMALL"):
                conn.request(name, b"warms up", timeout=PATIENCE)
        with row.fault(cluster), Publisher(port, ["SMALL"]) as small:
            large = list(publish_large(port, row))
            small.is_sending = False
            deadline = time.monotonic() + PATIENCE
            while time.monotonic() < deadline and not all(publish.answered for publish in small.publishes):
                time.sleep(0.1)
        cluster.check_alive()
    return large, [(publish.acked or math.inf) - publish.sent for publish in small.publishes]


def longest(waits: list[float]) -> str:
    acked = [wait for wait in waits if wait < math.inf]
    failed = f" ({len(waits) - len(acked):,} failed)" if len(acked) < len(waits) else ""
    return (f"{max(acked) * 1000:,.0f}" if acked else "-") + failed


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", choices=ROWS, action="extend", nargs="+", help="only these rows")
    parser.add_argument("--server", choices=bench.FAMILIES, help="only this server")
    args = parser.parse_args()
    print("| Device | Streams | Large messages | Server | Longest wait, large, ms | Longest wait, small, ms |")
    print("|---|---|---|---|--:|--:|")
    for row in (ROWS[name] for name in args.only or ROWS):
        for server in [args.server] if args.server else bench.FAMILIES:
            binary = find_headwater(("lto",)) if server == "headwater" else find_nats_server()
            waits = " | ".join(map(longest, measure(row, server, binary)))
            load = f"{row.messages:,}, up to {row.rate}/s"
            streams = f"R{row.replicas}" + ("" if row.allows_async_flush else ", no async flush")
            print(f"| {row.device} | {streams} | {load} | {server} | {waits} |", flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
