"""System calls, context switches and allocations for each message of a `cli` row.

The figures are of all three nodes together. It needs perf (Debian's linux-perf), the right to use it, and a binary from
`cargo build --profile lto -p headwater --features count-allocations`.
"""

import re
import shutil
import signal
import subprocess
import sys
import tempfile

import bench
from lib.cluster import Cluster
from lib.programs import find_nats_cli

OPTIONS = {}
EVENTS = ("raw_syscalls:sys_enter", "context-switches")


def count(binary, row, msgs):
    """Starts nodes, publishes so many messages, and stops them: what the nodes allocated in all, and the events meanwhile."""
    with tempfile.TemporaryDirectory(prefix="headwater-counts-") as directory:
        with Cluster("headwater", binary, 3, directory, sync_always=row.mode == "always") as cluster:
            cluster.wait_ready()
            bench.create_streams(cluster, row.mode, [row])
            pids = ",".join(str(process.pid) for process in cluster.processes)
            perf = subprocess.Popen(["perf", "stat", "-x", ";", "-e", ",".join(EVENTS), "-p", pids], stderr=subprocess.PIPE, text=True)
            result = bench.measure(cluster, find_nats_cli(), row, msgs)
            perf.send_signal(signal.SIGINT)
            lines = perf.communicate()[1]
            if result.problem:
                sys.exit(f"{row.name}: {result.problem}")
            for i in range(3):
                cluster.kill(i, signal.SIGTERM)
            logs = [re.search(r"allocations=(\d+)", cluster.log_tail(i)) for i in range(3)]
    if not all(logs):
        sys.exit("the binary does not count: build it with --features count-allocations")
    events = [re.search(rf"^(\d+);.*{event}", lines, re.MULTILINE) for event in EVENTS]
    if not all(events):
        sys.exit(f"perf does not count here: {lines.strip()}")
    return [*(int(event[1]) for event in events), sum(int(log[1]) for log in logs)]


def arguments(parser):
    parser.add_argument("--rows", default="", help="only rows that write and whose name contains this")


def run(args, _):
    rows = [row for row in bench.ROWS if args.rows in row.name and row.kind not in bench.READS]
    if not shutil.which("perf"):
        sys.exit("perf is missing: install linux-perf")
    print(f"{'per message':40} {'system calls':>12} {'context switches':>16} {'allocations':>12}")
    for row in rows:
        # Half of the messages less, so that what a start costs does not count.
        half, whole = (count(args.binaries["headwater"], row, msgs) for msgs in (row.msgs // 2, row.msgs))
        each = [(b - a) / (row.msgs - row.msgs // 2) for a, b in zip(half, whole, strict=True)]
        print(f"{row.name:40} {each[0]:12.2f} {each[1]:16.2f} {each[2]:12.2f}", flush=True)
