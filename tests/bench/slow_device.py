"""How long `interval` acknowledgements wait while the device is slow.

This part measures the longest wait for an `interval` acknowledgement while `strace` adds 1.5 s to every fsync, or a
cgroup limits writes to 64 KiB/s. It needs root. One client publishes 200 KiB messages one at a time, and another 128 B
every 2 ms to a second stream. Both streams have a sync interval of 2 minutes, and get one message before the
measurement. With an interval of under 3 s, such fsyncs would delay acknowledgements by seconds. cgroup v1 limits only
the writes that a server waits for.

nats-server has the same configuration with and without async flush. The longest wait varies between runs, most of all
while a hypervisor withholds CPU time. An election needs several fsyncs, so on such disks a change of leader fails
publishes for seconds.

Messages that are not sideloaded fill WAL segments. A segment of 64 MiB takes three fsyncs to prepare and retire, which
on such a device works out at 14 MB/s. Beyond that, all replicated streams of the node wait for the next segment.

On a saturated device, an append can also wait while an fsync allocates the same file's space, or while preallocating a
block takes longer than filling one. `perf trace --duration 50` shows such calls.
"""

import argparse
import itertools
import json
import math
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from pathlib import Path
from typing import NamedTuple

import payload
from failover_publisher import Publisher
from harness import (
    BOTH,
    create_stream,
    fresh_nodes,
    metadata,
)
from lib.cluster import Cluster
from lib.connection import Conn
from lib.waiting import wait_until
from report import (
    Results,
)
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
OPTIONS = {"only": ROWS, "servers": BOTH}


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


def measure(args: argparse.Namespace, row: Row, server: str) -> tuple[list[float], list[float]]:
    """The waits of the large messages, and of the small ones to the other stream."""
    with fresh_nodes(args, server, row.replicas, "interval") as cluster:
        for name in ("LARGE", "SMALL"):
            keys = metadata("interval", row.allows_async_flush)
            create_stream(cluster, name, subjects=[name], num_replicas=row.replicas, metadata=keys)
        time.sleep(2)  # Lets the new streams settle on every node.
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
    return large, [(publish.acked or math.inf) - publish.sent for publish in small.publishes]


def longest(waits: list[float]) -> str:
    acked = [wait for wait in waits if wait < math.inf]
    failed = f" ({len(waits) - len(acked):,} failed)" if len(acked) < len(waits) else ""
    return (f"{max(acked) * 1000:,.0f}" if acked else "-") + failed


def run(args: argparse.Namespace, _: Results) -> None:
    print("| Device | Streams | Large messages | Server | Longest wait, large, ms | Longest wait, small, ms |")
    print("|---|---|---|---|--:|--:|")
    for row, server in itertools.product(map(ROWS.__getitem__, args.only), args.binaries):
        waits = " | ".join(map(longest, measure(args, row, server)))
        streams = f"R{row.replicas}" + ("" if row.allows_async_flush else ", no async flush")
        print(f"| {row.device} | {streams} | {row.messages:,}, up to {row.rate}/s | {server} | {waits} |", flush=True)
