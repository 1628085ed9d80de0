"""Keeps the load of the `async, 8 clients` rows of bench.py running for as long as a caller needs it."""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import payload
from lib.cluster import Cluster
from lib.connection import js_api
from lib.processes import Process
from lib.programs import find_nats_cli
from lib.waiting import wait_until

# One run of `nats bench` needs a count. The load starts another run when one ends.
MESSAGES_PER_RUN = 100_000_000


class Load:
    def __init__(self, command: list[str], log: Path) -> None:
        self.failures = 0
        self._command = command
        self.process = Process(command, log)

    def sustain(self, seconds: float) -> None:
        """Waits, and starts the client again whenever it ends."""
        deadline = time.monotonic() + seconds
        while (left := deadline - time.monotonic()) > 0:
            time.sleep(min(left, 0.25))
            if not self.process.running():
                if self.process.returncode:
                    self.failures += 1
                    print(f"nats bench failed: {self.process.tail(1)}", flush=True)
                self.process = Process(self._command, self.process.log)


@contextmanager
def publishing(cluster: Cluster, node: int, stream: str, size: int, rate: int = 0) -> Iterator[Load]:
    """Publishes through `node` to the subject that is the stream's name: `rate` messages a second, or at full speed."""
    command = [find_nats_cli(), "--no-context", "-s", f"nats://127.0.0.1:{cluster.client_ports[node]}"]
    command += ["bench", "js", "pub", "async", stream, "--stream", stream, "--clients", "8", "--size", str(size)]
    command += ["--msgs", str(MESSAGES_PER_RUN), "--throughput", str(rate), "--no-progress", "--timeout", "30s"]
    with payload.flags(size) as flags:
        load = Load(command + flags, cluster.directory / "nats-bench.log")
        try:
            yield load
        finally:
            load.process.kill()


def stream_state(cluster: Cluster, node: int, stream: str) -> dict[str, int]:
    """The `state` of STREAM.INFO, which a saturated node may be slow to give."""

    def read() -> dict[str, int]:
        return dict(js_api(cluster.client_ports[node], f"STREAM.INFO.{stream}", timeout=10).get("state", {}))

    return wait_until(60, f"the state of {stream}", read, retry=(OSError,))
