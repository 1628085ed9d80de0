"""Starts nodes and an operator on loopback, and talks to them."""

import http.client
import json
import os
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any, TypeVar

from common import TIMEOUT, SurfaceError, binary

T = TypeVar("T")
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
    headers = f"NATS/1.0\r\n{header}\r\n\r\n"
    publish = f"HPUB {subject} reply {len(headers)} {len(headers + body)}\r\n{headers}{body}\r\n"
    with socket.create_connection((HOST, port), timeout=10) as client, client.makefile("rb") as replies:
        client.sendall(f'CONNECT {{"headers":true,"no_responders":true}}\r\nSUB reply 1\r\n{publish}'.encode())
        for line in replies:
            if line.startswith(b"{"):
                return json.loads(line)
            if line.startswith(b"NATS/1.0 503"):
                break
    raise NotYet(f"no responder on {subject}")


class Servers(ExitStack):
    def __init__(self) -> None:
        super().__init__()
        self.directory = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="headwater-surface-")))
        self.running: dict[str, subprocess.Popen[bytes]] = {}
        self.commands: dict[str, tuple[str, list[str], dict[str, str]]] = {}

    def port(self) -> int:
        """Reserves a port: while it is bound here, the kernel assigns it to nobody, but a server can listen on it."""
        reserved = self.enter_context(socket.socket())
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind((HOST, 0))
        return int(reserved.getsockname()[1])

    def start(self, name: str, program: str, args: list[str], env: dict[str, str]) -> None:
        with (self.directory / f"{name}.log").open("w") as log:
            process = self.enter_context(subprocess.Popen([binary(program), *args], env=env, stdout=log, stderr=log))
        self.callback(process.kill)
        self.running[name] = process
        self.commands[name] = (program, args, env)

    def start_nodes(self, environments: dict[str, dict[str, str]]) -> dict[str, dict[str, int]]:
        """Returns each node's ports by flag."""
        ports = {name: {flag: self.port() for flag in ("listen", "http", "cluster-listen")} for name in environments}
        peers = ",".join(f"{name}={HOST}:{own['cluster-listen']}" for name, own in ports.items())
        for name, env in environments.items():
            args = ["node", f"--name={name}", f"--peers={peers}", f"--store-dir={self.directory / name}"]
            args += [f"--{flag}={HOST}:{port}" for flag, port in ports[name].items()]
            self.start(name, "headwater", args, env | {"HEADWATER_PARENT": str(os.getpid())})
        return ports

    def start_operator(self, env: dict[str, str]) -> int:
        """Returns the HTTP port of an operator whose API server is a reserved, closed port."""
        config = {
            "current-context": "test",
            "contexts": [{"name": "test", "context": {"cluster": "test"}}],
            "clusters": [{"name": "test", "cluster": {"server": f"http://{HOST}:{self.port()}"}}],
        }
        path, port = self.directory / "kubeconfig", self.port()
        path.write_text(json.dumps(config))
        self.start("operator", "headwater-operator", ["run", f"--http={HOST}:{port}"], env | {"KUBECONFIG": str(path)})
        return port

    def stop(self, name: str) -> None:
        self.running[name].kill()
        self.running.pop(name).wait()

    def restart(self, name: str) -> None:
        self.stop(name)
        self.start(name, *self.commands[name])

    def log(self, name: str) -> str:
        return (self.directory / f"{name}.log").read_text()

    def wait(self, poll: Callable[[], T]) -> T:
        deadline = time.monotonic() + TIMEOUT
        while True:
            try:
                return poll()
            except (NotYet, ConnectionError, TimeoutError) as error:
                for name, process in self.running.items():
                    if process.poll() is not None:
                        raise SurfaceError(f"{name} exited with {process.returncode}: {self.log(name)}") from error
                if time.monotonic() > deadline:
                    raise SurfaceError(f"timed out after {TIMEOUT} s: {error}") from error
            time.sleep(0.1)
