"""Backup and restore, beside a plain copy of one replica's files.

Files are evicted from the page cache before each step, and the copies are fsynced as backups are. S3 is not measured.
An R3 restore writes three copies to the one disk, and starts the second and third after the first.
"""

import argparse
import json
import os
import shutil
import subprocess
import tempfile
import time
from pathlib import Path

from harness import positive, proc_field, touch_memory
from lib.client import Client
from lib.cluster import Cluster
from lib.connection import js_api, stream_leader
from report import Results, compared, each

OPTIONS = {"replicas": 1, "size": 1024}
BATCH_BYTES = 4 << 20


def fill(port: int, count: int, size: int) -> None:
    """Publishes random payloads, and waits for the last of each batch."""
    batch = max(BATCH_BYTES // size, 1)
    with Client(port) as client:
        client.timeout = 60
        acks = client.subscribe("ack")
        for start in range(0, count, batch):
            replies = [b""] * (min(batch, count - start) - 1) + [b"ack"]
            client.send_bytes(b"".join(b"PUB B %s %d\r\n%s\r\n" % (to, size, os.urandom(size)) for to in replies))
            ack = client.next(acks).payload
            assert json.loads(ack).get("seq") == start + len(replies), ack


def flush(directory: Path, evict: bool) -> None:
    for path in filter(Path.is_file, directory.rglob("*")):
        with path.open("rb") as file:
            os.fsync(file.fileno())
            if evict:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def copy(source: Path, target: Path, copies: int = 1) -> float:
    flush(source, evict=True)
    started = time.monotonic()
    for number in range(copies):
        shutil.copytree(source, target / str(number))
    flush(target, evict=False)
    return time.monotonic() - started


def peak_mib(pid: int) -> float:
    return proc_field(pid, "status", "VmHWM") / 1024


def command(cluster: Cluster, verb: str, storage: Path) -> tuple[float, float, dict[str, int]]:
    """Seconds, the largest growth of a node's resident memory in MiB, and the command's result."""
    for pid in cluster.pids:
        Path(f"/proc/{pid}/clear_refs").write_text("5")  # resets the peak
    before, started = {pid: peak_mib(pid) for pid in cluster.pids}, time.monotonic()
    flags = ["--json", f"--storage={storage}", f"--url=http://127.0.0.1:{cluster.ports[0][1]}"]
    result = json.loads(subprocess.check_output([cluster.binary, "backup", verb, *flags]))
    return time.monotonic() - started, max(peak_mib(pid) - was for pid, was in before.items()), result


def measure(args: argparse.Namespace, results: Results, target: Path) -> None:
    home, binary, storage = args.directory, args.binaries["headwater"], target / "backups"
    nodes, size, count = args.replicas, args.size, int(args.gigabytes * 1e9 / args.size)
    with Cluster("headwater", binary, nodes, home / "old") as old:
        old.wait_ready()
        js_api(old.client_ports[0], "STREAM.CREATE.B", {"name": "B", "num_replicas": nodes})
        fill(old.client_ports[0], count, size)
        streams = old.directory / stream_leader(old.client_ports[0], "B") / "store" / "streams"
        for blocks in streams.glob("*/blocks"):
            flush(blocks, evict=True)
        backup, unchanged = command(old, "create", storage), command(old, "create", storage)
    copy_out = copy(streams, target / "copy")
    shutil.rmtree(old.directory)
    copies_back = {}
    for copies in sorted({1, nodes}):
        copies_back[copies] = copy(target / "copy", home / "copy", copies)
        shutil.rmtree(home / "copy")
    shutil.rmtree(target / "copy")
    flush(storage, evict=True)
    with Cluster("headwater", binary, nodes, home / "new") as new:
        new.wait_ready()
        restore = command(new, "restore", storage)
    assert restore[2]["messages"] == count, restore
    total = backup[2]["uploaded_bytes"]
    restores = [("Restore" + f", beside {n} copies" * (n > 1), restore, plain) for n, plain in copies_back.items()]
    for name, (seconds, memory, _), plain in [("Backup", backup, copy_out), *restores]:
        results.add(("backup", name), "headwater", rate=total / seconds / 1e6, plain=total / plain / 1e6, memory=memory)
    print(f"The unchanged stream uploaded {unchanged[2]['uploaded_bytes'] / total:.3%} in {unchanged[0]:.2f} s.")


def run(args: argparse.Namespace, results: Results) -> None:
    touch_memory(3 * args.gigabytes)
    with tempfile.TemporaryDirectory(dir=args.target or args.directory) as target:
        measure(args, results, Path(target))


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--gigabytes", type=positive(float), default=5, help="size of the stream (default: 5)")
    parser.add_argument("--target", help="directory for the backup (default: beside the nodes' stores)")


def tables(results: Results) -> dict[str, str]:
    columns = {"MB/s": each("rate"), "Plain copy, MB/s": each("plain"), "Added MiB of memory": each("memory")}
    return {"backup": compared(results.rows("backup"), ["Step"], columns)}
