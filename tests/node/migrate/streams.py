"""Writes and reads streams without any of the code under test, and runs `headwater migrate`."""

import base64
import contextlib
import json
import subprocess
import uuid
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

from lib.client import Client, Message
from lib.files import scratch
from lib.logins import Nodes
from lib.programs import find_headwater
from lib.waiting import eventually

WINDOW = 256


class Record(NamedTuple):
    subject: str
    payload: bytes = b""
    headers: bytes = b""


def headers(*lines: bytes) -> bytes:
    return b"\r\n".join([b"NATS/1.0", *lines, b"", b""])


class Streams(Client):
    def set_timeout(self, seconds: float) -> None:
        self.timeout = seconds

    def create(self, name: str, **config: object) -> None:
        subjects = [] if "mirror" in config or "sources" in config else [f"{name.lower()}.>"]
        self.api(f"STREAM.CREATE.{name}", {"name": name, "subjects": subjects, **config})

    def durable(self, stream: str, name: str, **config: object) -> None:
        config = {"durable_name": name, "ack_policy": "explicit", "ack_wait": 600 * 10**9, **config}
        self.api(f"CONSUMER.CREATE.{stream}.{name}", {"stream_name": stream, "config": config})

    def stream(self, stream: str) -> Any:
        return self.api(f"STREAM.INFO.{stream}")

    def request_all(self, records: list[Record]) -> list[Any]:
        inbox, answers = f"_INBOX.{uuid.uuid4().hex}", {}
        sid = self.subscribe(f"{inbox}.*")
        for start in range(0, len(records), WINDOW):
            frames = []
            for index, (subject, payload, head) in enumerate(records[start : start + WINDOW], start):
                verb, sizes = ("HPUB", f"{len(head)} {len(head + payload)}") if head else ("PUB", str(len(payload)))
                frames.append(f"{verb} {subject} {inbox}.{index} {sizes}\r\n".encode() + head + payload + b"\r\n")
            self.send_bytes(b"".join(frames))
            for _ in frames:
                reply = self.next(sid)
                answers[int(reply.subject.split(".")[-1])] = json.loads(reply.payload or b'{"error": {}}')
        self.send(f"UNSUB {sid}")
        return [answers[index] for index in range(len(records))]

    def store(self, records: Iterable[Record]) -> dict[int, Record]:
        """Publishes, and returns the ledger of what was acknowledged."""
        records = list(records)
        acks = self.request_all(records)
        assert not (failed := [ack for ack in acks if "error" in ack]), failed[0]
        return {ack["seq"]: record for ack, record in zip(acks, records, strict=True)}

    def delete(self, stream: str, seqs: Iterable[int]) -> None:
        requests = [Record(f"$JS.API.STREAM.MSG.DELETE.{stream}", b'{"seq":%d,"no_erase":true}' % n) for n in seqs]
        assert all(answer.get("success") for answer in self.request_all(requests))

    def dump(self, stream: str) -> dict[int, tuple[Record, str]]:
        """Every message with its time, from one request for each sequence."""
        state = self.stream(stream)["state"]
        seqs = range(max(state["first_seq"], 1), state["last_seq"] + 1)
        answers = self.request_all([Record(f"$JS.API.STREAM.MSG.GET.{stream}", b'{"seq":%d}' % n) for n in seqs])
        found = {}
        for message in (answer["message"] for answer in answers if "message" in answer):
            payload, head = (base64.b64decode(message.get(field, "")) for field in ("data", "hdrs"))
            found[message["seq"]] = (Record(message["subject"], payload, head), message["time"])
        assert len(found) == state["messages"], f"{stream}: read {len(found)} of {state}"
        return found

    def ledger(self, stream: str) -> dict[int, Record]:
        return {seq: record for seq, (record, _) in self.dump(stream).items()}

    def fetch(self, stream: str, consumer: str, count: int) -> dict[int, Message]:
        """By stream sequence."""
        inbox = f"_INBOX.{uuid.uuid4().hex}"
        sid = self.subscribe(inbox)
        self.publish(f"$JS.API.CONSUMER.MSG.NEXT.{stream}.{consumer}", json.dumps({"batch": count}), inbox)
        messages = [self.next(sid) for _ in range(count)]
        self.send(f"UNSUB {sid}")
        assert all(message.reply for message in messages), messages[0]
        return {int(message.reply.split(".")[-4]): message for message in messages}

    def ack(self, messages: Iterable[Message], verb: str = "+ACK") -> None:
        for message in messages:
            assert self.request(message.reply, verb) == ""


def assert_same(found: dict[int, Any], expected: dict[int, Any]) -> None:
    wrong = sorted(seq for seq in found.keys() | expected.keys() if found.get(seq) != expected.get(seq))
    assert not wrong, f"{wrong[:9]} differ: {found.get(wrong[0])!s:.200} is not {expected.get(wrong[0])!s:.200}"


def until_same(client: Streams, stream: str, expected: dict[int, tuple[Record, str]]) -> None:
    def has_all() -> bool:
        info = client.stream(stream)
        assert info["state"]["last_seq"] >= max(expected), info
        return True

    eventually(has_all, 60)
    assert_same(client.dump(stream), expected)


@contextlib.contextmanager
def cluster(kind: str, count: int = 1, *flags: str, auth: str = "", binary: str = "") -> Iterator[Nodes]:
    with scratch() as directory:
        nodes = Nodes(directory, count, auth, *flags, kind=kind)
        nodes.binary = binary or nodes.binary
        if not auth:
            nodes.flags = [list(flags)] * count
        with nodes:
            nodes.until_healthy()
            if count > 1:
                nodes.wait_ready()
            yield nodes
            nodes.check_alive()
            assert not any("panicked" in nodes.log(node) for node in range(count))


def command(source: str, target: str, *flags: str) -> list[str]:
    return [find_headwater(), "migrate", "--from", source, "--to", target, *flags]


def migrate(source: str, target: str, *flags: str, code: int = 0) -> dict[str, Any]:
    """The report of each stream by name, and `error`."""
    done = subprocess.run(command(source, target, "--json", *flags), capture_output=True, text=True, timeout=240)
    assert done.returncode == code, f"exit status {done.returncode}\n{done.stderr}\n{done.stdout[:3000]}"
    report = json.loads(done.stdout)
    return {"error": report["error"], **{stream["name"]: stream for stream in report["streams"]}}
