"""One or more nodes of Headwater or nats-server on loopback."""

import json
import os
import signal
import sys
import time
import urllib.request
from functools import partial
from pathlib import Path
from typing import Self

from .connection import js_api
from .ports import free_port, release_ports
from .processes import Process, node_command, tail
from .waiting import Failed, expect, wait_until

TICKS = os.sysconf("SC_CLK_TCK")
# nats-server has a pool of three, and one for the system account.
ROUTES_PER_PEER = 4


class Cluster:
    """Nodes n1, n2, … of one kind. Use as a context manager: they are killed at the end."""

    def __init__(self, kind: str, binary: str, nodes: int, directory: str | Path, sync_always: bool = False) -> None:
        self.kind, self.binary, self.directory = kind, binary, Path(directory)
        self.sync_always = sync_always
        # The client, HTTP and cluster port of each node.
        self.ports = [(free_port(), free_port(), free_port()) for _ in range(nodes)]
        self.client_ports = [ports[0] for ports in self.ports]
        # The port at which Headwater's nodes dial each node.
        self.peer_ports = [ports[2] for ports in self.ports]
        self.processes: list[Process | None] = [None] * nodes
        # More flags for each node of Headwater.
        self.flags: list[list[str]] = []

    @property
    def urls(self) -> str:
        return ",".join(f"nats://127.0.0.1:{port}" for port in self.client_ports)

    @property
    def pids(self) -> list[int]:
        return [self.process(i).pid for i in range(len(self.ports))]

    def __enter__(self) -> Self:
        for i in range(len(self.ports)):
            self.start(i)
        return self

    def __exit__(self, *_: object) -> None:
        for i in range(len(self.ports)):
            self.kill(i)
        release_ports(port for ports in self.ports for port in ports)

    def process(self, i: int) -> Process:
        process = self.processes[i]
        assert process, f"n{i + 1} is not started"
        return process

    def start(self, i: int) -> None:
        home = self.directory / f"n{i + 1}"
        home.mkdir(parents=True, exist_ok=True)
        self.processes[i] = Process(self._command(i, home, *self.ports[i]), home / "log")

    def _command(self, i: int, home: Path, client: int, http: int, cluster: int) -> list[str]:
        name, many = f"n{i + 1}", len(self.ports) > 1
        if self.kind == "headwater":
            peers = {f"n{j + 1}": f"127.0.0.1:{port}" for j, port in enumerate(self.peer_ports) if many}
            listen, admin, own = (f"127.0.0.1:{port}" for port in (client, http, cluster))
            command = node_command(self.binary, name, home / "store", listen, admin, own, peers)
            return command + (self.flags[i] if self.flags else [])
        config = [f"server_name: {name}", f"listen: 127.0.0.1:{client}", f"http: 127.0.0.1:{http}"]
        sync = "sync_interval: always" if self.sync_always else ""
        config.append(f'jetstream {{\n store_dir: "{home / "store"}"\n max_file: 20GB\n {sync}\n}}')
        if many:
            routes = ", ".join(f'"nats://127.0.0.1:{ports[2]}"' for ports in self.ports)
            config.append(f"cluster {{ name: C, listen: 127.0.0.1:{cluster}, routes: [{routes}] }}")
        file = home / "server.conf"
        file.write_text("\n".join(config) + "\n", encoding="utf-8")
        return [self.binary, "-c", str(file)]

    def kill(self, i: int, how: signal.Signals = signal.SIGKILL) -> None:
        if process := self.processes[i]:
            process.send_signal(how)
            process.wait(30)
        self.processes[i] = None

    def log_tail(self, i: int) -> str:
        return tail(self.directory / f"n{i + 1}" / "log", 20)

    def check_alive(self) -> None:
        for i, process in enumerate(self.processes):
            if process and not process.running():
                status = process.returncode
                sys.exit(f"{self.kind} n{i + 1} ended by itself ({status}); its log ends:\n{self.log_tail(i)}")

    def get(self, i: int, path: str, timeout: float = 10) -> str:
        with urllib.request.urlopen(f"http://127.0.0.1:{self.ports[i][1]}{path}", timeout=timeout) as answer:
            return str(answer.read().decode())

    def wait_ready(self, seconds: int = 60) -> None:
        """Waits until every node is healthy, JetStream answers through each, and a stream can be replicated."""
        deadline = time.monotonic() + seconds
        for i in range(len(self.ports)):
            try:
                wait_until(
                    round(deadline - time.monotonic()),
                    "it serves",
                    partial(self._serves, i),
                    retry=(OSError, ValueError),
                )
            except Failed as failed:
                sys.exit(f"{self.kind} n{i + 1} is not ready: {failed}; its log ends:\n{self.log_tail(i)}")
        if len(self.ports) > 1:
            try:
                if self.kind != "headwater":
                    wait_until(round(deadline - time.monotonic()), "all routes", self._has_all_routes)
                wait_until(round(deadline - time.monotonic()), "an R3 stream", self._replicates, 0.25, (TimeoutError,))
            except Failed as failed:
                sys.exit(f"{self.kind} is not ready: {failed}")
            js_api(self.client_ports[0], "STREAM.DELETE.READY")

    def _serves(self, i: int) -> bool:
        self.check_alive()
        self.get(i, "/healthz")
        answer = js_api(self.client_ports[i], "INFO")
        expect("error" not in answer, answer)
        return True

    def _has_all_routes(self) -> bool:
        """Two nats-servers that dial each other at once may close both connections, and dial again later.

        They drop requests meanwhile, and afterwards place no replica on each other until the next status update.
        """
        counts = [json.loads(self.get(i, "/routez"))["num_routes"] for i in range(len(self.ports))]
        expect(set(counts) == {ROUTES_PER_PEER * (len(self.ports) - 1)}, counts)
        return True

    def _replicates(self) -> bool:
        config = {"name": "READY", "subjects": ["ready.probe"], "num_replicas": 3}
        answer = js_api(self.client_ports[0], "STREAM.CREATE.READY", config)
        expect("error" not in answer, answer)
        return True

    def usage(self) -> tuple[float, int, int]:
        """CPU seconds, bytes that reached the device, and peak resident bytes, summed over the nodes."""
        cpu, peak = 0.0, 0
        for pid in self.pids:
            fields = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
            cpu += (int(fields[11]) + int(fields[12])) / TICKS
            status = Path(f"/proc/{pid}/status").read_text().splitlines()
            peak += next(int(line.split()[1]) * 1024 for line in status if line.startswith("VmHWM"))
        return cpu, device_bytes(self.directory), peak


def device_bytes(path: Path) -> int:
    """Bytes written to the block device below `path` so far, by everybody; 0 where there is none.

    A process's own `write_bytes` counts whole folios of the page cache: up to 1 MiB for a small record in a
    preallocated file, of which the device gets a page.
    """
    number = os.stat(path).st_dev
    stat = Path(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}/stat")
    return int(stat.read_text().split()[6]) * 512 if stat.exists() else 0
