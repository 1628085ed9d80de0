"""Three nodes on the stores under one directory."""

import asyncio
import contextlib
import json
import os
import signal
import urllib.request
from collections.abc import AsyncIterator, Callable, Sequence
from pathlib import Path
from typing import Any

from lib.processes import Process, node_command
from lib.waiting import wait_until

# A store remembers its peers' addresses, so these are fixed, and no other tier uses them.
HOSTS = {f"n{number}": f"127.0.64.{number}" for number in (1, 2, 3)}
CLIENT_PORT, CLUSTER_PORT, HTTP_PORT = 14222, 16222, 18222
URLS = [f"nats://{host}:{CLIENT_PORT}" for host in HOSTS.values()]
TIMEOUT = 60


def ask_all(path: str) -> list[Any]:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    return [json.load(opener.open(f"http://{host}:{HTTP_PORT}{path}", timeout=5)) for host in HOSTS.values()]


def replicas() -> list[Any]:
    return [group for report in ask_all("/v1/recovery") for group in report["groups"]]


def has_settled() -> bool:
    """Whether all replicas have recovered, and those of each group have applied the same entries."""
    found = replicas()
    positions = {(replica["group"], replica["watermarks"]["applied"]) for replica in found}
    return all(replica["phase"] == "Recovered" for replica in found) and len(positions) == len(dict(positions))


async def until(what: str, condition: Callable[[], bool]) -> None:
    await asyncio.to_thread(wait_until, TIMEOUT, what, condition, retry=(OSError,))


def start(binary: str, root: Path, name: str, level: int | None, more: Sequence[str]) -> Process:
    listen, http, cluster = (f"{HOSTS[name]}:{port}" for port in (CLIENT_PORT, HTTP_PORT, CLUSTER_PORT))
    peers = {peer: f"{host}:{CLUSTER_PORT}" for peer, host in HOSTS.items()}
    command = node_command(Path(binary).resolve(), name, name, listen, http, cluster, peers)
    command += [f"--format-level={level}"] if level else []
    command += [flag.format(name=name) for flag in more]
    # openraft logs an error for any call that a clean shutdown interrupts. Its panics still reach the log.
    return Process(command, root / f"{name}.log", os.environ | {"HEADWATER_LOG": "info,openraft=off"}, root)


@contextlib.asynccontextmanager
async def running(
    binary: str, root: Path, level: int | None, stop: signal.Signals, flags: Sequence[str] = ()
) -> AsyncIterator[None]:
    """Runs the cluster at a format level, or at the newest if none is given, and ends it with `stop`.

    In `flags`, `{name}` stands for the node's name.
    """
    processes = [start(binary, root, name, level, flags) for name in HOSTS]

    def is_at_level() -> bool:
        reports = ask_all("/v1/nodes")
        newest = max((node.get("format_level") or 0 for report in reports for node in report["nodes"]), default=0)
        return {report["format_level"] for report in reports} == {level or newest}

    try:
        await until("the cluster has recovered at its format level", lambda: is_at_level() and has_settled())
        yield
        for process in processes:
            process.send_signal(stop)
        for process in processes:
            process.wait(TIMEOUT)
    finally:
        for process in processes:
            process.kill()
