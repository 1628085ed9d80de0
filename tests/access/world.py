"""Clusters with an auth file, and certificates for them."""

import contextlib
import json
import re
import ssl
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, TypeVar

from client import Client, Closed
from servers import Cluster, find_headwater, find_nats_cli, find_nats_server

T = TypeVar("T")
PEER_NAME = "peer.headwater.internal"


def eventually(check: Callable[[], T], seconds: float = 30) -> T:
    """Repeats `check` until it returns something true."""
    deadline = time.monotonic() + seconds
    while True:
        try:
            result = check()
            assert result, f"still {result!r}"
            return result
        except (AssertionError, OSError, Closed):
            if time.monotonic() > deadline:
                raise
        time.sleep(0.05)


def replace(path: Path, text: str) -> None:
    path.with_suffix(".new").write_text(text)
    path.with_suffix(".new").replace(path)


def user(name: str, *lines: str) -> str:
    """An entry of an auth file, with the password that `Client` uses."""
    return "\n".join(["[[users]]", f'user = "{name}"', f'password = "pw-{name}"', *lines, ""])


@contextlib.contextmanager
def scratch() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="headwater-access-") as directory:
        yield Path(directory)


class Nodes(Cluster):
    """`auth` is an auth file for Headwater, or a piece of configuration for nats-server."""

    def __init__(self, directory: Path, count: int, auth: str, *flags: str, kind: str = "headwater") -> None:
        super().__init__(kind, find_headwater() if kind == "headwater" else find_nats_server(), count, directory / kind)
        self.auth = directory / f"{kind}.auth"
        self.auth.write_text(auth)
        self.flags = [["--auth-file", str(self.auth), *flags] for _ in range(count)]

    def _command(self, *node: Any) -> list[str]:
        command: list[str] = super()._command(*node)
        if self.kind != "headwater":
            with Path(command[-1]).open("a") as config:
                config.write(self.auth.read_text())
        return command

    def client(self, node: int, name: str = "", **how: Any) -> Client:
        return Client(self.client_ports[node], name, **how)

    def page(self, node: int, path: str) -> Any:
        return json.loads(self.get(node, path, timeout=10))

    def log(self, node: int) -> str:
        return re.sub(r"\x1b\[[\d;]*m", "", (self.directory / f"n{node + 1}" / "log").read_text())

    def until_healthy(self) -> None:
        def is_healthy(node: int) -> bool:
            self.check_alive()
            is_linked = self.kind != "headwater" or self.page(node, "/varz")["routes"] == len(self.ports) - 1
            return bool(is_linked and self.get(node, "/healthz"))

        eventually(lambda: all(is_healthy(node) for node in range(len(self.ports))), 60)

    def reload(self, auth: str) -> None:
        """Replaces Headwater's auth file, and waits until every node has loaded it."""

        def reloads() -> list[int]:
            pages = [self.page(node, "/v1/config") for node in range(len(self.ports))]
            return [files["reloads"] for page in pages for files in page["files"] if files["flags"] == ["--auth-file"]]

        before = reloads()
        replace(self.auth, auth)
        eventually(lambda: all(now > then for now, then in zip(reloads(), before, strict=True)))

    def cli(self, name: str, *args: str) -> list[str]:
        login = ["--user", name, "--password", f"pw-{name}"] if name else []
        return [find_nats_cli(), "--no-context", "--server", self.urls, "--timeout", "10s", *login, *args]


def run(command: Sequence[object], code: int = 0) -> str:
    """The output of a command that must end with `code`."""
    words = [str(word) for word in command]
    done = subprocess.run(
        words, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=60
    )
    assert done.returncode == code, f"{' '.join(words)}: exit status {done.returncode}\n{done.stdout}"
    return done.stdout


def first_answer(client: Client, subject: str, payload: str) -> Any:
    """Repeats a request until the client's node knows a responder, such as a stream created through another node."""
    return eventually(lambda: (answer := client.request(subject, payload)) != "NATS/1.0 503" and answer)


def until_routed(sender: Client, receiver: Client) -> None:
    """Waits until the sender's node knows all subscriptions that the receiver has made so far."""
    subject = f"sync.{time.monotonic_ns()}"
    # A queue subscription gets the probe only once it is routed itself, even if the receiver also subscribes to `>`.
    sid = receiver.subscribe(f"{subject} sync")

    def arrives() -> bool:
        sender.publish(subject)
        sender.flush()
        return any(message.sid == sid for message in receiver.take_messages())

    eventually(arrives)
    receiver.send(f"UNSUB {sid}")
    receiver.take_messages()


class Authority:
    """A CA. A certificate's key lies beside it, with the suffix `.key`."""

    def __init__(self, directory: Path, name: str = "ca", *options: str) -> None:
        self.directory = directory
        self.certificate = self._make(name, f"/CN={name}", *options)

    def sign(
        self, name: str, alternative_names: str, subject: str = "", *extensions: str, curve: str = "P-256"
    ) -> Path:
        added = [f"subjectAltName={alternative_names}", "basicConstraints=critical,CA:FALSE", *extensions]
        issuer = ["-CA", self.certificate, "-CAkey", self.certificate.with_suffix(".key")]
        options = [word for extension in added for word in ("-addext", extension)]
        return self._make(name, subject or f"/CN={name}", *issuer, *options, curve=curve)

    def trusted_by(self, own: Path | None = None) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(self.certificate)
        if own:
            context.load_cert_chain(own, own.with_suffix(".key"))
        return context

    def _make(self, name: str, subject: str, *options: object, curve: str = "P-256") -> Path:
        certificate = self.directory / f"{name}.crt"
        key = [
            "-newkey",
            "ec",
            "-pkeyopt",
            f"ec_paramgen_curve:{curve}",
            "-nodes",
            "-keyout",
            certificate.with_suffix(".key"),
        ]
        run(["openssl", "req", "-x509", "-days", "2", "-subj", subject, *key, "-out", certificate, *options])
        return certificate


def tls_flags(prefix: str, certificate: Path, authority: Path | None) -> list[str]:
    files = {"cert": certificate, "key": certificate.with_suffix(".key"), "ca": authority}
    return [f"--{prefix}-{kind}-file={path}" for kind, path in files.items() if path]
