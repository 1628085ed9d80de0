"""Headwater or nats-server, started from the same configuration files."""

from pathlib import Path

from lib.client import Client
from lib.cluster import Cluster
from lib.programs import find_headwater, find_nats_server

KINDS = ("nats-server", "headwater")


class Configured(Cluster):
    """One node for each item of `limits`, which are settings of its `jetstream` block. `sys` is the system user."""

    def __init__(self, kind: str, directory: Path, *limits: str) -> None:
        binary = find_headwater() if kind == "headwater" else find_nats_server()
        super().__init__(kind, binary, len(limits), directory / kind)
        self.limits = list(limits)

    def _command(self, i: int, home: Path, client: int, http: int, cluster: int) -> list[str]:
        config = [f"server_name: n{i + 1}", f"listen: 127.0.0.1:{client}", f"http: 127.0.0.1:{http}"]
        config.append(f'jetstream {{\n store_dir: "{home / "store"}"\n {self.limits[i]}\n}}')
        config += ["accounts { SYS { users: [{user: sys, password: pw-sys}] } }", "system_account: SYS"]
        if len(self.ports) > 1:
            routes = ", ".join(f'"nats://127.0.0.1:{port}"' for port in self.peer_ports)
            config.append(f"cluster {{ name: C, listen: 127.0.0.1:{cluster}, routes: [{routes}] }}")
        file = home / "server.conf"
        file.write_text("\n".join(config) + "\n", encoding="utf-8")
        return [self.binary, "-c", str(file)]

    def client(self, node: int = 0, name: str = "") -> Client:
        return Client(self.client_ports[node], name)


def code(client: Client, endpoint: str, body: object = "") -> int:
    """The `err_code` of a JetStream request, or 0 if it succeeds."""
    return int(client.request(f"$JS.API.{endpoint}", body).get("error", {}).get("err_code", 0))
