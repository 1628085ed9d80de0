"""Starts nodes and an operator on loopback, and talks to them."""

import http.client
import json
import os
import tempfile
from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

from common import TIMEOUT, SurfaceError, binary
from lib.connection import request_json
from lib.ports import free_port
from lib.processes import Process, node_command
from lib.waiting import poll

HOST = "127.0.0.1"


class NotYet(Exception):
    """The cluster has not reached the state that the caller waits for."""


def request(port: int, method: str, path: str, body: Any = None) -> tuple[http.client.HTTPResponse, str]:
    with closing(http.client.HTTPConnection(HOST, port, timeout=TIMEOUT)) as connection:
        connection.request(method, path, None if body is None else json.dumps(body))
        response = connection.getresponse()
        return response, response.read().decode()


def nats_request(port: int, subject: str, header: str, body: str = "") -> Any:
    """Sends a message with one header and returns the JSON reply."""
    name, _, value = header.partition(": ")
    if (reply := request_json(port, subject, body, {name: value}, timeout=10)) is None:
        raise NotYet(f"no responder on {subject}")
    return reply


class Servers(ExitStack):
    def __init__(self) -> None:
        super().__init__()
        self.directory = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="headwater-surface-")))
        self.running: dict[str, Process] = {}
        self.commands: dict[str, tuple[str, list[str], dict[str, str]]] = {}

    def start(self, name: str, program: str, args: list[str], env: dict[str, str]) -> None:
        command = [binary(program), *args]
        self.running[name] = self.enter_context(Process(command, self.directory / f"{name}.log", env))
        self.commands[name] = (program, args, env)

    def start_nodes(self, environments: dict[str, dict[str, str]]) -> dict[str, dict[str, int]]:
        """Returns each node's ports by flag."""
        ports = {name: {flag: free_port() for flag in ("listen", "http", "cluster-listen")} for name in environments}
        peers = {name: f"{HOST}:{own['cluster-listen']}" for name, own in ports.items()}
        for name, env in environments.items():
            listen, admin, cluster = (f"{HOST}:{port}" for port in ports[name].values())
            _, *args = node_command("headwater", name, self.directory / name, listen, admin, cluster, peers)
            self.start(name, "headwater", args, env | {"HEADWATER_PARENT": str(os.getpid())})
        return ports

    def start_operator(self, env: dict[str, str]) -> int:
        """Returns the HTTP port of an operator whose API server is a reserved, closed port."""
        config = {
            "current-context": "test",
            "contexts": [{"name": "test", "context": {"cluster": "test"}}],
            "clusters": [{"name": "test", "cluster": {"server": f"http://{HOST}:{free_port()}"}}],
        }
        path, port = self.directory / "kubeconfig", free_port()
        path.write_text(json.dumps(config))
        self.start("operator", "headwater-operator", ["run", f"--http={HOST}:{port}"], env | {"KUBECONFIG": str(path)})
        return port

    def stop(self, name: str) -> None:
        self.running.pop(name).kill()

    def restart(self, name: str) -> None:
        self.stop(name)
        self.start(name, *self.commands[name])

    def log(self, name: str) -> str:
        return (self.directory / f"{name}.log").read_text()

    def wait[T](self, read: Callable[[], T]) -> T:
        transient = (NotYet, ConnectionError, TimeoutError)

        def read_unless_exited() -> T:
            try:
                return read()
            except transient as error:
                for name, process in self.running.items():
                    if not process.running():
                        raise SurfaceError(f"{name} exited with {process.returncode}: {self.log(name)}") from error
                raise

        try:
            return poll(read_unless_exited, TIMEOUT, lambda _: True, 0.1, transient)
        except transient as error:
            raise SurfaceError(f"timed out after {TIMEOUT} s: {error}") from error
