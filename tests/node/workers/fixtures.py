"""Three nodes with two accounts, and the requests that the tests make of them."""

import base64
import contextlib
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from lib.builds import built_go
from lib.client import Client, first_answer
from lib.connection import js_api
from lib.files import scratch
from lib.logins import Nodes, user
from lib.waiting import eventually

HERE = Path(__file__).resolve().parent
ORDER_KEY = "headwater.order_key"
LOOKAHEAD = "headwater.order_lookahead"
TARGET = "headwater.dead_letter_stream"
FROM = "headwater.dead_letters_from"
MAX_HELD = "headwater.dead_letter_max_held_bytes"
LINEARIZABLE = "headwater.linearizable_reads"
HEADER = "Headwater-Dead-Letter-"

AUTH = "\n".join(
    [
        'no_auth_user = "app"',
        "[accounts.SHOP]",
        user("app"),
        user("shop", 'account = "SHOP"'),
        user("guest", 'permissions.publish.allow = ["OPEN.>", "$JS.API.CONSUMER.>", "$JS.ACK.OPEN.>"]'),
    ]
)


def go_client() -> Path:
    return built_go("workers-go", HERE / "go") / "workers"


class Site(Nodes):
    def api(self, subject: str, body: object = None) -> Any:
        """Repeats a JetStream request through a running node until it succeeds."""

        def ask() -> Any:
            self.check_alive()
            port = next(port for port, up in zip(self.client_ports, self.processes, strict=True) if up)
            reply = js_api(port, subject, body)
            assert "error" not in reply, f"{subject}: {reply}"
            return reply

        return eventually(ask)

    def leader(self, stream: str) -> int:
        def running_leader() -> str:
            name = self.api(f"STREAM.INFO.{stream}")["cluster"].get("leader")
            return str(name) if name and self.processes[int(name[1:]) - 1] else ""

        return int(eventually(running_leader)[1:]) - 1

    def report(self, stream: str, consumer: str, node: int = 0) -> Any:
        """A consumer in the admin API."""
        return eventually(lambda: self.page(node, f"/v1/streams/$G/{stream}/consumers/{consumer}"))

    def series(self, metric: str, stream: str, consumer: str) -> list[float]:
        """A consumer's values of a metric, from all nodes."""
        pages = "".join(self.get(node, "/metrics") for node in range(len(self.ports)))
        samples = re.findall(rf"^{metric}{{(.*)}} (\S+)$", pages, re.MULTILINE)
        wanted = re.compile(rf'(?=.*consumer="{consumer}")(?=.*stream="(\$G/)?{stream}")')
        return [float(value) for labels, value in samples if wanted.match(labels)]


@contextlib.contextmanager
def cluster(count: int = 3, level: int = 4) -> Iterator[Site]:
    with scratch() as directory:
        site = Site(directory, count, AUTH, *(["--format-level", str(level)] if level < 4 else []))
        for flags, threads in zip(site.flags, "124", strict=False):
            flags += ["--threads", threads]
        with site:
            site.until_healthy()
            eventually(lambda: all(site.page(node, "/v1/nodes")["format_level"] >= level for node in range(count)))
            yield site
            site.check_alive()
            for node in range(count):
                assert "panicked" not in site.log(node), site.log(node)


def put_stream(client: Client, verb: str, name: str, metadata: dict[str, str], **config: object) -> Any:
    """The reply to a create or an update, which may be an error."""
    config = {"name": name, "subjects": [f"{name}.>"], "num_replicas": 3, "metadata": metadata, **config}
    return client.request(f"$JS.API.STREAM.{verb}.{name}", config)


def put_consumer(client: Client, stream: str, name: str, metadata: dict[str, str], **config: object) -> Any:
    """The reply to a create or an update, which may be an error."""
    config = {"durable_name": name, "ack_policy": "explicit", "metadata": metadata, **config}
    return client.request(f"$JS.API.CONSUMER.CREATE.{stream}.{name}", {"stream_name": stream, "config": config})


def accepted(reply: Any) -> Any:
    assert isinstance(reply, dict) and "error" not in reply, reply
    return reply


def publish(client: Client, subject: str, payload: str) -> None:
    accepted(first_answer(client, subject, payload))


def pull(client: Client, stream: str, consumer: str) -> str:
    """The ack subject of the consumer's next message."""
    inbox = f"_INBOX.{stream}.{consumer}"
    sid = client.subscribe(inbox)
    client.publish(f"$JS.API.CONSUMER.MSG.NEXT.{stream}.{consumer}", "1", inbox)
    message = client.next(sid)
    client.send(f"UNSUB {sid}")
    assert message.reply, message
    return message.reply


def terminate(client: Client, stream: str, consumer: str, payload: str) -> None:
    """Publishes a message and makes it a dead letter."""
    publish(client, f"{stream}.job", payload)
    assert client.request(pull(client, stream, consumer), "+TERM") == ""


def payloads(client: Client, stream: str) -> list[str]:
    last = client.api(f"STREAM.INFO.{stream}")["state"]["last_seq"]
    messages = [client.api(f"STREAM.MSG.GET.{stream}", {"seq": seq + 1})["message"] for seq in range(last)]
    return [base64.b64decode(message["data"]).decode() for message in messages]
