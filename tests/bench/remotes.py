#!/usr/bin/env python3
"""Measures copying a stream out of nats-server: its own mirror over a leaf node, a remote mirror, and `migrate`.

Prints a Markdown table. Headwater is HEADWATER_BIN or the `lto` build. docs/benchmarks.md describes the method.
"""

import argparse
import contextlib
import json
import random
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

import bench
from feature_report import table
from features import describe, find_binaries, scale_factor
from lib.cluster import Cluster
from lib.connection import Conn
from lib.ports import free_port
from mirrors import TIMEOUT, WINDOW, api

MESSAGES = 150_000
SIZE = 256
MESSAGE_ID = "Nats-Msg-Id: {0:022}\r\n"
HEADERS = {
    "none": "",
    "`Nats-Msg-Id`": MESSAGE_ID,
    "four": MESSAGE_ID + "Content-Type: application/json\r\nTrace: {0:032x}\r\nTenant: shop\r\n",
}
# The flush policy that nats-server has by default.
METADATA = {"headwater.sync_mode": "interval", "headwater.sync_interval": "2m"}
COLUMNS = ["nats-server mirror", "Headwater mirror", "`migrate`"]


class Domain(Cluster):
    """One nats-server, whose JetStream domain is the name of its directory."""

    def __init__(self, binary: str, directory: Path, leafnodes: str) -> None:
        super().__init__("nats-server", binary, 1, directory)
        self.leafnodes = leafnodes

    def _command(self, *node: Any) -> list[str]:
        command: list[str] = super()._command(*node)
        file, name = Path(command[-1]), self.directory.name
        config = file.read_text().replace("jetstream {", f"jetstream {{ domain: {name}")
        file.write_text(config.replace("server_name: n1", f"server_name: {name}") + f"leafnodes {{{self.leafnodes}}}\n")
        return command


def fill(port: int, headers: str, count: int) -> None:
    seeded = random.Random(1)
    api(port, "STREAM.CREATE.O", {"name": "O", "subjects": ["o.*"], "metadata": METADATA})
    with contextlib.closing(Conn(("127.0.0.1", port))) as conn:
        reply = conn.new_reply()

        def publish(n: int) -> bytes:
            block = f"NATS/1.0\r\n{headers.format(n)}\r\n" if headers else ""
            verb, sizes = ("HPUB", f"{len(block)} {len(block) + SIZE}") if block else ("PUB", str(SIZE))
            line = f"{verb} o.{n % 1000} {'' if n % WINDOW else reply} {sizes}\r\n{block}"
            return line.encode() + seeded.randbytes(SIZE) + b"\r\n"

        for start in range(1, count, WINDOW):
            conn.send(b"".join(map(publish, range(start, start + WINDOW))))
            if json.loads(conn.op(TIMEOUT)[5]).get("seq") != start + WINDOW - 1:
                sys.exit("a publish was rejected")


def mirror(target: Cluster, count: int) -> float:
    """Seconds from the first copied message on."""
    port, started = target.client_ports[0], time.monotonic()
    origin = {"name": "O", "external": {"api": "$JS.hub.API"}}
    api(port, "STREAM.CREATE.M", {"name": "M", "mirror": origin, "metadata": METADATA})
    deadline = started + TIMEOUT
    while (copied := api(port, "STREAM.INFO.M")["state"]["messages"]) != count:
        if time.monotonic() > deadline:
            sys.exit(f"{target.kind} copied {copied} of {count} messages")
        if copied == 0:
            started = time.monotonic()
        time.sleep(0.01)
    return time.monotonic() - started


def migrate(hub: Cluster, target: Cluster, count: int) -> float:
    """Seconds of the whole command."""
    command = [target.binary, "migrate", "--from", hub.urls, "--to", target.urls]
    started = time.monotonic()
    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT)
    seconds = time.monotonic() - started
    if done.returncode or api(target.client_ports[0], "STREAM.INFO.O")["state"]["messages"] != count:
        sys.exit(f"the migration failed:\n{done.stdout}{done.stderr}")
    return seconds


def measure(column: str, binaries: dict[str, str], hub: Cluster, leaf_port: int, count: int) -> float:
    """Messages per second into a new server."""
    with tempfile.TemporaryDirectory(prefix="headwater-bench-") as directory:
        target: Cluster
        if column == "nats-server mirror":
            leafnodes = f'remotes: [{{url: "nats://127.0.0.1:{leaf_port}"}}]'
            target = Domain(binaries["nats-server"], Path(directory, "leaf"), leafnodes)
        else:
            (file := Path(directory, "remotes.toml")).write_text(f'[[remotes]]\nname = "hub"\nurls = ["{hub.urls}"]\n')
            target = Cluster("headwater", binaries["headwater"], 1, directory)
            target.flags = [[f"--remotes-file={file}"]]
        with target:
            target.wait_ready()
            return count / (migrate(hub, target, count) if column == "`migrate`" else mirror(target, count))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3, help="runs of each workload (default: 3)")
    parser.add_argument("--scale", type=scale_factor, default=1.0, help="factor for the number of messages")
    args = parser.parse_args()
    binaries, rows = find_binaries(None), []
    count = max(int(MESSAGES * args.scale) // WINDOW, 1) * WINDOW
    bench.touch_memory(min(int(args.scale), bench.available_gigabytes() // 3))
    for name, headers in HEADERS.items():
        port = free_port()
        with (
            tempfile.TemporaryDirectory(prefix="headwater-bench-") as directory,
            Domain(binaries["nats-server"], Path(directory, "hub"), f'listen: "127.0.0.1:{port}"') as hub,
        ):
            hub.wait_ready()
            fill(hub.client_ports[0], headers, count)
            rounds = [[measure(column, binaries, hub, port, count) for column in COLUMNS] for _ in range(args.rounds)]
        rates = [statistics.median(runs) for runs in zip(*rounds, strict=True)]
        rows.append([name, *(f"{rate:,.0f}" for rate in rates), f"{rates[1] / rates[0]:.2f}"])
    print(*describe(binaries), "", f"Messages per second, for {count:,} of {SIZE} bytes.", "", sep="\n")
    print(table(["Headers", *COLUMNS, "Ratio of the mirrors"], rows))
    return 0


if __name__ == "__main__":
    sys.exit(main())
