"""A cluster, and the changes that give the console something to show."""

import json
import urllib.request
from pathlib import Path
from typing import Any

from lib.client import Client
from lib.cluster import Cluster
from lib.programs import find_headwater
from lib.waiting import eventually

RELAXED = {"headwater.sync_mode": "interval", "headwater.sync_interval": "1s"}
STRICT = {"headwater.sync_mode": "always"}


class Scene(Cluster):
    def __init__(self, directory: Path, nodes: int, *flags: str) -> None:
        super().__init__("headwater", find_headwater(), nodes, directory)
        self.flags = [list(flags) for _ in range(nodes)]

    def url(self, path: str = "/ui", node: int = 0) -> str:
        return f"http://127.0.0.1:{self.ports[node][1]}{path}"

    def admin(self, path: str, at: int = 0, **body: object) -> Any:
        """A POST if there is a body."""
        with urllib.request.urlopen(self.url(path, at), json.dumps(body).encode() if body else None, 15) as answer:
            return json.load(answer)

    def api(self, subject: str, **body: object) -> Any:
        with Client(self.client_ports[0]) as client:
            return eventually(lambda: client.api(subject, body or ""))

    def stream(self, name: str, verb: str = "CREATE", **config: object) -> None:
        self.api(f"STREAM.{verb}.{name}", **{"name": name, "num_replicas": len(self.ports), **config})

    def consumer(self, stream: str, name: str, **config: object) -> None:
        self.api(
            f"CONSUMER.CREATE.{stream}.{name}",
            stream_name=stream,
            config={"durable_name": name, "ack_policy": "explicit", **config},
        )

    def publish(self, stream: str, count: int, payload: str = "x") -> None:
        with Client(self.client_ports[0]) as client:
            for _ in range(count):
                eventually(lambda: "seq" in client.request(stream, payload))

    def put(self, subject: str, payload: bytes, headers: bytes = b"") -> None:
        """Stores any bytes. `headers` has whole lines."""
        block = b"NATS/1.0\r\n" + headers + b"\r\n"
        head = f"HPUB {subject} ack {len(block)} {len(block) + len(payload)}\r\n".encode()
        with Client(self.client_ports[0]) as client:
            acks = client.subscribe("ack")

            def is_stored() -> bool:
                client.send_bytes(head + block + payload + b"\r\n")
                return b'"seq"' in client.next(acks).payload

            eventually(is_stored)

    def deliver(self, stream: str, consumer: str, answer: str = "") -> None:
        """Pulls one message, and answers it if `answer` is given."""
        with Client(self.client_ports[0]) as client:
            inbox = client.subscribe("pulled")
            client.publish(f"$JS.API.CONSUMER.MSG.NEXT.{stream}.{consumer}", "1", "pulled")
            reply = client.next(inbox).reply
            if answer:
                client.request(reply, answer)

    def report(self, stream: str, node: int = 0) -> Any:
        return next(group for group in self.admin("/v1/recovery", node)["groups"] if group["stream"] == stream)

    def fence(self, ttl_ms: int = 60_000) -> int:
        """While it is held, the nodes take no step of a durability change by themselves."""
        return int(eventually(lambda: self.admin("/v1/fence", holder="operator", ttl_ms=ttl_ms))["number"])

    def switch_one_follower(self, stream: str) -> str:
        """Starts a change to STRICT and stops it after the first replica. Returns that replica's node."""
        fence = self.fence()
        self.stream(stream, "UPDATE", metadata=STRICT)
        eventually(lambda: self.report(stream)["desired"]["sync_mode"] == "always")
        report = self.report(stream)
        node: str = min(voter["node"] for voter in report["voters"] if voter["node"] != report["leader"])
        step = {"kind": "grant", "node": node, "generation": report["generation"], "fence": fence}
        eventually(lambda: self.admin(f"/v1/streams/$G/{stream}/durability/step", **step) is not None)
        return node
