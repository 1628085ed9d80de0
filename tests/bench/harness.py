"""What the parts share: finding binaries, starting servers, and running the Go client in load/ against them."""

import argparse
import json
import math
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from pathlib import Path
from typing import Any, NamedTuple

from lib.cluster import Cluster
from lib.connection import js_api
from lib.programs import find_headwater, find_nats_server, go
from lib.waiting import expect, wait_until
from record import system_value
from report import Figures, Results, Row
from tls_cluster import TlsCluster

SERVERS = ("nats-server", "headwater")
BOTH = ",".join(SERVERS)
MODES = ("interval", "always")


def positive(kind: Callable[[str], float], most: float = math.inf) -> Callable[[str], float]:
    def number(text: str) -> float:
        if not (0 < (value := kind(text)) <= most and math.isfinite(value)):
            raise argparse.ArgumentTypeError("must be above 0" + (f" and at most {most}" if most < math.inf else ""))
        return value

    return number


def executable(text: str) -> str:
    if not shutil.which(path := os.path.abspath(text)):
        raise argparse.ArgumentTypeError(f"{text} is not an executable file")
    return path


def server_names(text: str) -> list[str]:
    if not set(names := text.split(",")) <= set(SERVERS):
        raise argparse.ArgumentTypeError(f"takes {BOTH} or one of them")
    return [name for name in SERVERS if name in names]


def find_binaries(servers: Iterable[str], headwater: str | None, baseline: str | None = None) -> dict[str, str]:
    found = {"baseline": baseline} if baseline else {}
    for name in servers:
        found[name] = find_nats_server() if name == "nats-server" else headwater or find_headwater(("lto",))
    for binary in found.values():
        if not shutil.which(binary):
            sys.exit(f"{binary} is not an executable file")
    return {name: shutil.which(binary) or binary for name, binary in found.items()}


def touch_memory(gigabytes: float) -> None:
    """Touches page cache memory once, so that no server pays for a virtual machine's first use of it."""
    available = int(system_value("/proc/meminfo", "MemAvailable").split()[0]) >> 20
    with tempfile.TemporaryFile() as file:
        for _ in range(int(min(gigabytes, available * 2 / 3) * 256)):
            file.write(bytes(4 << 20))


def turns[R, S](rounds: int, rows: Iterable[R], sides: Iterable[S]) -> Iterator[tuple[R, S]]:
    """Each row on each side. The sides alternate in going first, so that a drift of the machine hits all alike."""
    rows, order = list(rows), list(sides)
    for n in range(rounds):
        for row in rows:
            for side in order[:: -1 if n % 2 else 1]:
                print(f"{time.strftime('%X')} round {n + 1}: {row}, {side}", file=sys.stderr)
                yield row, side


def create_stream(cluster: Cluster, name: str, **config: object) -> None:
    """Retries, because a server may not answer while its nodes find each other."""

    def is_created() -> bool:
        reply = js_api(cluster.client_ports[0], f"STREAM.CREATE.{name}", {"name": name, **config}, timeout=10)
        expect("error" not in reply, reply)
        return True

    wait_until(60, f"{name} is created", is_created, retry=(OSError,))


def metadata(mode: str, allows_async_flush: bool = True) -> dict[str, str]:
    """Of a stream. nats-server stores it without acting on it."""
    keys = {"headwater.sync_mode": mode, "headwater.allow_async_flush": json.dumps(allows_async_flush)}
    return keys | ({"headwater.sync_interval": "2m"} if mode == "interval" else {})


class Sample(NamedTuple):
    """One run of one step. Times and bytes are per operation."""

    replicas: float
    operations: float
    wall_us: float
    cpu_us: float
    client_cpu_us: float
    read_bytes: float
    growth_bytes: float
    peak_mib: float
    # Zero if the step does not measure latency.
    p50_ms: float
    p99_ms: float

    def figures(self) -> Figures:
        return self._asdict() | {"rate": 1e6 / self.wall_us}


def cpu_seconds(pid: int) -> float:
    """Reads the clock that clock_getcpuclockid(3) names, because /proc counts in steps of 10 ms."""
    return time.clock_gettime(~pid << 3 | 2)


def proc_field(pid: int, file: str, name: str) -> int:
    lines = Path(f"/proc/{pid}/{file}").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith(f"{name}:"))


class Meter:
    """What the servers and the client use from now on."""

    def __init__(self, servers: list[int], client: int) -> None:
        self.servers, self.client = servers, client
        for pid in servers:
            Path(f"/proc/{pid}/clear_refs").write_text("5")  # Resets VmHWM.
        self.start = self.totals()

    def totals(self) -> tuple[float, ...]:
        return (
            sum(map(cpu_seconds, self.servers)),
            cpu_seconds(self.client),
            sum(proc_field(pid, "io", "rchar") for pid in self.servers),
            sum(proc_field(pid, "status", "VmRSS") for pid in self.servers) * 1024 / len(self.servers),
        )

    def sample(self, operations: int, seconds: float, p50_ms: float, p99_ms: float) -> Sample:
        used = [(now - start) / operations for now, start in zip(self.totals(), self.start, strict=True)]
        cpu, client_cpu, read, growth = used
        peak = max(proc_field(pid, "status", "VmHWM") for pid in self.servers) / 1024
        times = (seconds / operations * 1e6, cpu * 1e6, client_cpu * 1e6)
        return Sample(len(self.servers), operations, *times, read, growth, peak, p50_ms, p99_ms)


def build(args: argparse.Namespace, package: str = ".") -> Path:
    """A Go program of load/. The first call may download modules, so it must precede `enter_namespaces`."""
    binary: Path = args.directory / f"load-{Path(package).name}".rstrip("-")
    if not binary.exists():
        go(Path(__file__).resolve().parent / "load", "build", "-o", binary, package)
    return binary


def evict_from_page_cache(directory: Path) -> None:
    for path in directory.rglob("*"):
        with suppress(FileNotFoundError, IsADirectoryError), path.open("rb") as file:
            os.fdatasync(file)
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def measure_steps(
    command: list[str], cluster: Cluster, on_start: Callable[[], None] = lambda: None
) -> Generator[tuple[str, Sample]]:
    """Yields each step's sample while the client waits. Raises CalledProcessError if the client fails."""
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as client:
        assert client.stdin and client.stdout
        meter = None
        for line in map(json.loads, client.stdout):
            step = line.pop("step")
            if meter:
                yield step, meter.sample(**line)
            else:
                if step.startswith("cold "):
                    evict_from_page_cache(cluster.directory)
                on_start()
            meter = None if meter else Meter(cluster.pids, client.pid)
            print(file=client.stdin, flush=True)
    if client.returncode:
        raise subprocess.CalledProcessError(client.returncode, command)


def run_client(command: list[str], cluster: Cluster, results: Results, side: str, row: Callable[[str], Row]) -> None:
    """Adds each step to the results under `row(step)`, or else the client's failure."""
    try:
        for step, sample in list(measure_steps(command, cluster)):
            results.add(row(step), side, **sample.figures())
    except subprocess.CalledProcessError:
        print(*map(cluster.log_tail, range(len(cluster.ports))), sep="\n", file=sys.stderr)
        results.failures.append(f"{', '.join(row(command[-1]))} on {side}")


@contextmanager
def fresh_nodes(
    args: argparse.Namespace,
    server: str,
    nodes: int,
    mode: str,
    flags: Sequence[str] = (),
    prepare: Callable[[Cluster], AbstractContextManager[object]] = nullcontext,
    kind: type[Cluster] = Cluster,
) -> Iterator[Cluster]:
    """Starts one of `args.binaries` on empty stores, inside the conditions that `prepare` sets up."""
    family = "headwater" if server == "baseline" else server
    with tempfile.TemporaryDirectory(dir=args.directory) as directory:
        cluster = kind(family, args.binaries[server], nodes, directory, sync_always=mode == "always")
        cluster.flags = [list(flags)] * nodes
        with prepare(cluster), cluster:
            cluster.wait_ready()
            # nats-server redials its routes after a second, and drops requests until then. TLS nodes are only probed.
            if nodes > 1 and (family == "nats-server" or kind is TlsCluster):
                time.sleep(2)
            yield cluster
            cluster.check_alive()


@contextmanager
def scenario_servers(
    args: argparse.Namespace, server: str, nodes: int, mode: str, allows_async_flush: bool = True, **options: Any
) -> Iterator[tuple[Cluster, list[str]]]:
    """Yields `fresh_nodes` and the client's command line, which lacks only the scenario."""
    command = [str(build(args)), "-scale", str(args.scale), "-step", f"{args.step or 0:f}s"]
    command += ["-metadata", json.dumps(metadata(mode, allows_async_flush))]
    with fresh_nodes(args, server, nodes, mode, **options) as cluster:
        trust = ["-ca", str(cluster.certificate)] if isinstance(cluster, TlsCluster) else []
        yield cluster, [*command, "-servers", cluster.urls, *trust]
