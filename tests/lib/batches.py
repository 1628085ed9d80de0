"""Delivers and acknowledges messages by the hundred thousand, for which `Client` is too slow."""

import json
import re

from .client import TIMEOUT, Client
from .connection import Conn

_OP = re.compile(rb"^(?:MSG \S+ \S+ (\$JS\.ACK\.\S+) \d+|NATS/1\.0 (\d+).*|(PING))\r\n", re.MULTILINE)


class Batches(Conn):
    """Its streams must have messages without headers and payload, as `fill` publishes them."""

    def __init__(self, port: int, name: str = "") -> None:
        super().__init__(("127.0.0.1", port), {"user": name, "pass": f"pw-{name}"} if name else {}, timeout=TIMEOUT)
        self.send(f"SUB {self.inbox} 1\r\n")

    def fetch(self, stream: str, consumers: list[str], batch: int, seconds: float = 1) -> list[bytes]:
        """The ack subjects of what one pull of each consumer gets within `seconds`."""
        body = json.dumps({"batch": batch, "expires": int(seconds * 1e9)})
        subjects = (f"$JS.API.CONSUMER.MSG.NEXT.{stream}.{name}" for name in consumers)
        self.send("".join(f"PUB {subject} {self.inbox} {len(body)}\r\n{body}\r\n" for subject in subjects))
        acks: list[bytes] = []
        open_pulls, complete, counts = len(consumers), 0, dict.fromkeys((name.encode() for name in consumers), 0)
        while complete < open_pulls:
            self.sock.settimeout(TIMEOUT)
            data = self.sock.recv(1 << 20)
            assert data, "the server has closed the connection"
            lines, end, self.buffer = (self.buffer + data).rpartition(b"\r\n")
            for ack, status, ping in _OP.findall(lines + end):
                if ack:
                    acks.append(ack)
                    name = ack.split(b".", 4)[3]
                    counts[name] += 1
                    complete += counts[name] == batch
                complete += bool(status)
                if ping:
                    self.send("PONG\r\n")
        return acks

    def ack(self, subjects: list[bytes]) -> None:
        self.send(b"".join(b"PUB %s 0\r\n\r\n" % subject for subject in subjects))


def fill(client: Client, stream: str, messages: int, consumers: int, replicas: int = 1) -> list[str]:
    """Creates a stream of empty messages, with consumers that redeliver nothing for an hour. Returns their names."""
    client.api(f"STREAM.CREATE.{stream}", {"name": stream, "subjects": [stream], "num_replicas": replicas})
    client.send_bytes(f"PUB {stream} 0\r\n\r\n".encode() * (messages - 1))
    assert client.request(stream) == {"stream": stream, "seq": messages}
    names = [f"c{number}" for number in range(consumers)]
    for name in names:
        config = {"durable_name": name, "ack_policy": "explicit", "ack_wait": 3600 * 10**9}
        client.api(f"CONSUMER.CREATE.{stream}.{name}", {"stream_name": stream, "config": config})
    return names
