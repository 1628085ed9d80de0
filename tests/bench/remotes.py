"""Copying a stream out of nats-server with its own mirror, a remote mirror and `migrate`.

The target is a single node in the `interval` mode. nats-server's mirror reads another domain over a leaf node.
`migrate` is timed as a whole, without a cut-over.
"""

import argparse
import contextlib
import json
import random
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from harness import BOTH, metadata, turns
from lib.cluster import Cluster
from lib.connection import Conn
from lib.ports import free_port
from mirrors import TIMEOUT, WINDOW, api
from report import Results, compared, each, ratio

OPTIONS = {"rounds": 3, "scale": 1.0}
MESSAGES = 150_000
SIZE = 256
MESSAGE_ID = "Nats-Msg-Id: {0:022}\r\n"
HEADERS = {
    "none": "",
    "`Nats-Msg-Id`": MESSAGE_ID,
    "four": MESSAGE_ID + "Content-Type: application/json\r\nTrace: {0:032x}\r\nTenant: shop\r\n",
}
# The flush policy that nats-server has by default.
METADATA = metadata("interval")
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


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.set_defaults(servers=BOTH)


def run(args: argparse.Namespace, results: Results) -> None:
    count = max(int(MESSAGES * args.scale) // WINDOW, 1) * WINDOW
    for n, (name, headers) in enumerate(HEADERS.items()):
        port = free_port()
        with Domain(
            args.binaries["nats-server"], args.directory / str(n) / "hub", f'listen: "127.0.0.1:{port}"'
        ) as hub:
            hub.wait_ready()
            fill(hub.client_ports[0], headers, count)
            for _, column in turns(args.rounds, [name], COLUMNS):
                results.add(("remotes", name), column, rate=measure(column, args.binaries, hub, port, count))


def tables(results: Results) -> dict[str, str]:
    columns = {"Per second": each("rate", True), "Ratio of the mirrors": ratio}
    return {"remotes": compared(results.rows("remotes"), ["Headers"], columns)}
