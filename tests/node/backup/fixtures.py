"""Clusters, streams with known contents, and the `headwater backup` command."""

import base64
import contextlib
import hashlib
import json
import os
import random
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

from lib.client import Client
from lib.files import replace, scratch
from lib.logins import Nodes, user
from lib.programs import find_headwater
from lib.s3 import KEYS
from lib.waiting import eventually

AUTH = "\n".join(
    [
        'no_auth_user = "app"',
        "[accounts.SHOP]",
        "[accounts.SMALL]",
        'max_storage = "1MiB"',
        "max_consumers = 1",
        user("app"),
        user("shop", 'account = "SHOP"'),
        user("small", 'account = "SMALL"'),
    ]
)
TRANSIENT = ("StorageUnavailable", "ClusterUnavailable", "Locked", "Interrupted")
MIB = 1 << 20


class Site(Nodes):
    def start(self, node: int) -> None:
        with mock.patch.dict(os.environ, HEADWATER_DISK_FAULTS=str(self.directory / "faults")):
            super().start(node)

    def disk_faults(self, rules: str) -> None:
        replace(self.directory / "faults", rules)

    def admin(self, node: int = 0) -> str:
        return f"--url=http://127.0.0.1:{self.ports[node][1]}"

    def staged(self) -> list[Path]:
        return list(self.directory.glob("n*/store/streams/*.restoring"))

    def restart(self, node: int) -> None:
        self.kill(node)
        self.start(node)
        self.until_healthy()


@contextlib.contextmanager
def cluster(count: int, *flags: str) -> Iterator[Site]:
    with scratch() as directory, Site(directory, count, AUTH, *flags) as site:
        site.until_healthy()
        eventually(lambda: all(site.page(node, "/v1/nodes")["format_level"] >= 3 for node in range(count)))
        yield site
        for node in range(count):
            assert "panicked" not in site.log(node), site.log(node)


class Storage:
    """Runs `headwater backup` on one storage. S3 always has a loopback endpoint and the test's own keys."""

    def __init__(self, url: object, port: int = 0, scheme: str = "http", **environment: str) -> None:
        assert port or not str(url).startswith("s3:")
        self.flags = [f"--storage={url}", "--json"]
        self.flags += [f"--s3-endpoint={scheme}://127.0.0.1:{port}"] if port else []
        self.environment = KEYS | environment

    @contextlib.contextmanager
    def start(self, *args: str) -> Iterator[subprocess.Popen[str]]:
        command, pipe = [find_headwater(), "backup", *args, *self.flags], subprocess.PIPE
        with subprocess.Popen(command, env=self.environment, stdout=pipe, stderr=pipe, text=True) as process:
            try:
                yield process
            finally:
                process.kill()

    def __call__(self, *args: str, fails: str = "") -> Any:
        with self.start(*args) as process:
            return outcome(process, fails)

    def run(self, *args: str, fails: str = "") -> tuple[Any, str]:
        """The whole result, even of a failure, and the log."""
        with self.start(*args) as process:
            return result_and_log(process, fails)

    def ids(self) -> list[str]:
        return [backup["id"] for backup in self("list")["backups"]]


def outcome(process: subprocess.Popen[str], fails: str = "") -> Any:
    """The command's result, or the message of its error, whose reason must be `fails`."""
    result, _ = result_and_log(process, fails)
    return result["error"]["message"] if fails else result


def result_and_log(process: subprocess.Popen[str], fails: str = "") -> tuple[Any, str]:
    output, log = process.communicate(timeout=120)
    assert process.returncode == (1 if fails in TRANSIENT else 3 if fails else 0), (process.returncode, output, log)
    assert not any(key in output + log for key in KEYS.values()), log
    result = json.loads(output)
    assert result.get("error", {}).get("reason", "") == fails, output
    return result, log


def create(client: Client, name: str, count: int = 0, size: int = 100, **config: object) -> None:
    client.api(f"STREAM.CREATE.{name}", {"name": name, "subjects": [f"{name}.>"], **config})
    publish(client, name, count, size)


def publish(client: Client, stream: str, count: int, size: int = 100) -> None:
    """Publishes incompressible messages, several to a frame."""
    inbox = f"_INBOX.acks{random.getrandbits(64)}"
    acks = client.subscribe(inbox)
    for start in range(0, count, 16):
        batch = range(start, min(count, start + 16))
        bodies = {n: base64.b64encode(random.randbytes(size))[:size].decode() for n in batch}
        client.send("\r\n".join(f"PUB {stream}.{n % 7} {inbox} {size}\r\n{bodies[n]}" for n in batch))
        for _ in batch:
            ack = json.loads(client.next(acks).payload)
            assert "error" not in ack, ack
    client.send(f"UNSUB {acks}")


def consume(client: Client, stream: str, name: str, acks: list[bool]) -> list[int]:
    """Fetches a message for each item, and acknowledges it if that is true. Returns their sequences."""
    config = {"durable_name": name, "ack_policy": "explicit", "ack_wait": 3600 * 10**9}
    client.api(f"CONSUMER.CREATE.{stream}.{name}", {"stream_name": stream, "config": config})
    inbox = f"_INBOX.pull{random.getrandbits(64)}"
    messages, sequences = client.subscribe(inbox), []
    for ack in acks:
        client.publish(f"$JS.API.CONSUMER.MSG.NEXT.{stream}.{name}", "1", inbox)
        reply = client.next(messages).reply
        sequences.append(int(reply.split(".")[5]))
        if ack:
            client.request(reply, "+ACK")
    return sequences


def ledger(client: Client, stream: str) -> dict[str, Any]:
    """A stream's state, a hash of each message with its subject, time and headers, and its consumers' positions."""
    state = eventually(lambda: client.api(f"STREAM.INFO.{stream}"))["state"]
    messages, seq = {}, 0
    for _ in range(state["messages"]):
        message = client.api(f"STREAM.MSG.GET.{stream}", {"seq": seq + 1, "next_by_subj": ">"})["message"]
        seq = message["seq"]
        messages[seq] = hashlib.sha256(repr(message).encode()).hexdigest()
    consumers = {
        info["name"]: [info[key]["stream_seq"] for key in ("ack_floor", "delivered")]
        + [info["num_ack_pending"], info["num_pending"]]
        for info in client.api(f"CONSUMER.LIST.{stream}")["consumers"]
    }
    return {"state": state, "messages": messages, "consumers": consumers}


def names(client: Client) -> list[str]:
    return client.api("STREAM.NAMES")["streams"] or []


def leader(client: Client, stream: str) -> int:
    return int(eventually(lambda: client.api(f"STREAM.INFO.{stream}")["cluster"].get("leader"))[1:]) - 1
