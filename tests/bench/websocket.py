#!/usr/bin/env python3
"""Measures publish and subscribe over WebSocket on one node, beside nats-server. Prints a Markdown table.

Headwater is HEADWATER_BIN or the `lto` build. docs/benchmarks.md describes the method.
"""

import argparse
import statistics
import sys
import tempfile
from pathlib import Path
from typing import Any

from feature_report import table
from features import describe, find_binaries, scale_factor
from lib.builds import built_go, execute
from lib.certificates import Authority
from lib.cluster import Cluster
from lib.ports import free_port
from lib.programs import ROOT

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
            before = node.usage()[0]
            seconds = float(execute(command, directory))
            return count / seconds, (node.usage()[0] - before) * 1e6 / count


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3, help="runs of each row (default: 3)")
    parser.add_argument("--scale", type=scale_factor, default=1.0, help="factor for the number of messages")
    args = parser.parse_args()
    binaries, lines = find_binaries(None), []
    for transport, size, full in ROWS:
        count = max(int(full * args.scale), 1)
        rounds = [[measure(*server, transport, size, count) for server in binaries.items()] for _ in range(args.rounds)]
        rates, cpus = (
            [statistics.median(run[at] for run in runs) for runs in zip(*rounds, strict=True)] for at in (0, 1)
        )
        cells = [f"{rates[0]:,.0f} / {rates[1]:,.0f}", f"{rates[1] / rates[0]:.2f}", f"{cpus[0]:.2f} / {cpus[1]:.2f}"]
        lines.append([f"{size:,} B, {transport}", *cells])
    print(*describe(binaries), "", table(["Messages", "Per second", "Ratio", "CPU µs"], lines), sep="\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
