"""Publish and subscribe over WebSocket, beside nats-server.

One nats.go publisher sends JSON through one node to one subscriber, which checks every message. The publisher stays at
most 4 MiB ahead. Both servers use their fastest compression level, at which Headwater's output is the larger.
"""

import argparse
import tempfile
from pathlib import Path
from typing import Any

from harness import BOTH, cpu_seconds, turns
from lib.builds import built_go, execute
from lib.certificates import Authority
from lib.cluster import Cluster
from lib.ports import free_port
from lib.programs import ROOT
from report import THROUGHPUT, Results, compared

OPTIONS = {"servers": BOTH, "rounds": 3, "scale": 1.0, "size": None}
# The transport, the bytes of a message, and the number of messages.
ROWS = [
    ("plain", 128, 2_000_000),
    ("plain", 1024, 500_000),
    ("plain", 16_384, 40_000),
    ("TLS", 128, 2_000_000),
    ("TLS", 1024, 400_000),
    ("TLS", 16_384, 30_000),
    ("compressed", 1024, 50_000),
]


class Node(Cluster):
    """One server. Both kinds get the same configuration file."""

    def __init__(self, kind: str, binary: str, directory: Path, websocket: str) -> None:
        super().__init__(kind, binary, 1, directory)
        self.websocket = websocket

    def _command(self, *node: Any) -> list[str]:
        _, home, client, http, _ = node
        lines = [f"listen: 127.0.0.1:{client}", f"http: 127.0.0.1:{http}", f'jetstream {{ store_dir: "{home}/store" }}']
        (file := home / "server.conf").write_text("\n".join([*lines, f"websocket {{ {self.websocket} }}"]))
        return [self.binary, "-c", str(file)]


def measure(kind: str, binary: str, transport: str, size: int, count: int) -> tuple[float, float]:
    """Messages per second, and the server's CPU microseconds for each."""
    client, port = built_go("websocket-go", ROOT / "tests/node/websocket/go") / "client", free_port()
    command = [str(client), f"-size={size}", f"-count={count}", f"-compress={transport == 'compressed'}"]
    with tempfile.TemporaryDirectory(prefix="headwater-bench-") as name:
        directory, tls = Path(name), "no_tls: true"
        if transport == "TLS":
            authority = Authority(directory)
            own = authority.sign("node", "IP:127.0.0.1")
            tls = f'tls {{ cert_file: "{own}", key_file: "{own.with_suffix(".key")}" }}'
            command.append(f"-ca={authority.certificate}")
        command += [f"-url={'wss' if transport == 'TLS' else 'ws'}://127.0.0.1:{port}", "core"]
        with Node(kind, binary, directory, f"listen: 127.0.0.1:{port}, compression: true, {tls}") as node:
            node.wait_ready()
            before = cpu_seconds(node.pids[0])
            seconds = float(execute(command, directory))
            return count / seconds, (cpu_seconds(node.pids[0]) - before) * 1e6 / count


def run(args: argparse.Namespace, results: Results) -> None:
    if not (rows := [row for row in ROWS if args.size in (None, row[1])]):
        args.error("--size takes 128, 1024 or 16384")
    for (transport, size, count), server in turns(args.rounds, rows, args.binaries):
        rate, cpu_us = measure(server, args.binaries[server], transport, size, max(int(count * args.scale), 1))
        results.add(("websocket", f"{size:,} B, {transport}"), server, rate=rate, cpu_us=cpu_us)


def tables(results: Results) -> dict[str, str]:
    return {"websocket": compared(results.rows("websocket"), ["Messages"], THROUGHPUT)}
