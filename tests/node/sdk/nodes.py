"""The server processes that a test asks for: Headwater, or nats-server as the oracle."""

import contextlib
import http.client
import json
import os
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from certificates import Tls
from lib.ports import free_port, release_ports
from lib.processes import Process
from lib.waiting import poll

CLUSTER_NAME = "sdk"
START_TIMEOUT = 25
STOP_TIMEOUT = 30


class RequestError(Exception):
    """A request of a test that cannot be served. The test fails with this message."""


@dataclass(frozen=True)
class Settings:
    """What a test asks of its servers. Snippets are pieces of nats-server configuration, by section."""

    jetstream: bool
    snippets: dict[str, str]


def reap(process: subprocess.Popen[bytes]) -> float:
    """Waits for the process to exit and returns its CPU seconds."""
    _, status, usage = os.wait4(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    return usage.ru_utime + usage.ru_stime


class Node:
    def __init__(self, binary: Path, settings: Settings, directory: Path, log: Path) -> None:
        self.binary, self.settings, self.log = binary, settings, log
        self.port, self.http_port, self.cluster_port = free_port(), free_port(), free_port()
        self.named_ports = {"leafnode": free_port()} if "leafnode" in settings.snippets else {}
        self.name = f"n{self.port}"
        self.store = directory / self.name
        self.cluster: Sequence[Node] = [self]
        self.tls: Tls | None = None
        self.cpu = 0.0
        self.crash: str | None = None
        self._process: Process | None = None

    def command(self) -> list[str]:
        snippets = self.settings.snippets
        lines = [f"server_name: {self.name}", f"listen: 127.0.0.1:{self.port}", f"http: 127.0.0.1:{self.http_port}"]
        lines += [body for section, body in snippets.items() if section != "jetstream"]
        if self.settings.jetstream:
            lines += ["jetstream {", f'store_dir: "{self.store}"', snippets.get("jetstream", ""), "}"]
        if len(self.cluster) > 1:
            routes = ", ".join(f'"nats://127.0.0.1:{node.cluster_port}"' for node in self.cluster)
            listen = f"127.0.0.1:{self.cluster_port}"
            lines.append(f"cluster {{ name: {CLUSTER_NAME}, listen: {listen}, routes: [{routes}] }}")
        if tls := self.tls:
            lines += ["tls {", f'cert_file: "{tls.certificate}"', f'key_file: "{tls.key}"', f'ca_file: "{tls.ca}"']
            lines += [f"verify: {tls.mutual}", f"handshake_first: {tls.handshake_first}", "}"]
        text = "\n".join(lines) + "\n"
        for name, port in self.named_ports.items():
            text = text.replace("{{ .Ports." + name + " }}", str(port))
        config = self.store.with_suffix(".conf")
        config.write_text(text, encoding="utf-8")
        return [str(self.binary), "--config", str(config)]

    def reload(self) -> None:
        if not self._process:
            raise RequestError(f"{self.name} is not running")
        before = self._page("/varz")["config_load_time"]
        self.command()
        os.kill(self._process.pid, signal.SIGHUP)
        self._wait_until("reload", lambda: self._page("/varz")["config_load_time"] != before)

    def start(self) -> None:
        if self._process:
            raise RequestError(f"{self.name} is already running")
        env = {key: value for key, value in os.environ.items() if not key.startswith("HEADWATER_")}
        env["TMPDIR"] = str(self.store)
        command = self.command()
        checked = subprocess.run([*command, "-t"], env=env, capture_output=True, text=True)
        if checked.returncode:
            raise RequestError(" ".join(checked.stderr.split()))
        self._process = Process(command, self.log, env)

    def wait_listening(self) -> None:
        self._wait_until("start listening", lambda: self._probe() is not None)

    def wait_ready(self) -> None:
        self._wait_until("become ready", lambda: self._probe() is True)

    def stop(self, how: signal.Signals) -> None:
        if not self._process:
            return
        was_running = self._is_running()
        # Not Popen.send_signal: it would reap an exited process and discard its CPU time.
        os.kill(self._process.pid, how)
        deadline = time.monotonic() + STOP_TIMEOUT
        while self._is_running():
            if time.monotonic() > deadline:
                self.crash = f"{self.name} was still running {STOP_TIMEOUT} s after {how.name}"
                os.kill(self._process.pid, signal.SIGKILL)
            time.sleep(0.005)
        self.cpu += reap(self._process)
        if not was_running:
            self.crash = f"{self.name} exited by itself with status {self._process.returncode}"
        self._process = None

    def close(self) -> None:
        """Kills the server and gives up its ports."""
        self.stop(signal.SIGKILL)
        release_ports([self.port, self.http_port, self.cluster_port, *self.named_ports.values()])

    def _is_running(self) -> bool:
        peek = os.WEXITED | os.WNOHANG | os.WNOWAIT
        return self._process is not None and os.waitid(os.P_PID, self._process.pid, peek) is None

    def _wait_until(self, what: str, condition: Callable[[], bool]) -> None:
        if not poll(condition, START_TIMEOUT, lambda holds: holds or not self._is_running(), 0.01):
            raise RequestError(f"{self.name} did not {what}; see {self.log}")

    def _page(self, path: str) -> Any:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.http_port, timeout=10)) as connection:
            connection.request("GET", path)
            return json.load(connection.getresponse())

    def _probe(self) -> bool | None:
        """Whether the server says that it is ready, or None if it does not answer."""
        try:
            with socket.create_connection(("127.0.0.1", self.http_port), timeout=5) as sock:
                sock.sendall(b"GET /healthz HTTP/1.0\r\n\r\n")
                return sock.recv(4096).split()[1:2] == [b"200"]
        except OSError:
            return None
