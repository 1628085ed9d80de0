"""Clusters with an auth file."""

import json
import re
from pathlib import Path
from typing import Any

from .client import Client
from .cluster import Cluster
from .files import replace
from .programs import find_headwater, find_nats_cli, find_nats_server
from .waiting import eventually


def user(name: str, *lines: str) -> str:
    """An entry of an auth file, with the password that `Client` uses."""
    return "\n".join(["[[users]]", f'user = "{name}"', f'password = "pw-{name}"', *lines, ""])


class Nodes(Cluster):
    """`auth` is an auth file for Headwater, or a piece of configuration for nats-server."""

    def __init__(self, directory: Path, count: int, auth: str, *flags: str, kind: str = "headwater") -> None:
        super().__init__(kind, find_headwater() if kind == "headwater" else find_nats_server(), count, directory / kind)
        self.auth = directory / f"{kind}.auth"
        self.auth.write_text(auth)
        self.flags = [["--auth-file", str(self.auth), *flags] for _ in range(count)]

    def _command(self, *node: Any) -> list[str]:
        command = super()._command(*node)
        if self.kind != "headwater":
            with Path(command[-1]).open("a") as config:
                config.write(self.auth.read_text())
        return command

    def client(self, node: int, name: str = "", **how: Any) -> Client:
        return Client(self.client_ports[node], name, **how)

    def page(self, node: int, path: str) -> Any:
        return json.loads(self.get(node, path))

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
