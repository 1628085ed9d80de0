"""Helpers for the consumer cases. They wait for conditions, so that transcripts do not depend on timing."""

import json
from collections.abc import Callable
from functools import partial
from typing import Any

import harness
from harness import Transcript
from lib.connection import Conn, Op, Timeout
from lib.waiting import poll

MS = 1_000_000
SECOND = 1000 * MS
# Seconds to wait for something that must happen, and for something that must not.
TIMEOUT, QUIET = 5.0, 0.2

Json = dict[str, Any]
# Verb, subject, sid, reply, headers and payload, as `Conn.op` returns them.
Message = tuple[str, str, str, str, bytes, bytes]
Case = Callable[[Transcript], None]

case: Callable[..., Callable[[Case], Case]] = harness.case


def eventually(t: Transcript, what: str, read: Callable[[], object], expected: object) -> None:
    """Polls `read` until it returns `expected`. Logs the last value, as an unmet condition if it differs."""
    value = poll(read, TIMEOUT, lambda value: value == expected, 0.02)
    t.check(f"{what}: {value}", value == expected)


def _is_on(subject: str, op: Op) -> bool:
    return bool(op[1] == subject)


def propagate(t: Transcript, conn: Conn) -> None:
    """Waits until every node has seen the subscription changes of `conn`, which must have no messages coming."""
    marker = f"marker.{conn.inbox}.{conn.sids}"
    conn.sub(f"{marker}.*")
    conn.flush()
    for node in range(len(t.addresses)):
        sender, subject = t.connect(node), f"{marker}.{node}"
        for _ in range(int(TIMEOUT / 0.02)):
            sender.pub(subject)
            if any(op[1] == subject for op in conn.collect(0.02, partial(_is_on, subject))):
                break
        else:
            raise Timeout(f"node {node} does not learn of a subscription")
    conn.send(f"UNSUB {conn.sids}\r\n")
    conn.flush()


def subscriber(t: Transcript, subject: str, queue: str = "", node: int = 1) -> Conn:
    """A new connection, with `subject` as sid 1."""
    conn: Conn = t.connect(node)
    conn.sub(subject, queue)
    return conn


def listener(t: Transcript, subject: str, queue: str = "", node: int = 1) -> Conn:
    """A subscriber that every node knows of. Call it before anything is sent to `subject`."""
    conn = subscriber(t, subject, queue, node)
    propagate(t, conn)
    return conn


def receive(t: Transcript, conn: Conn, count: int, log: bool = True) -> list[Message]:
    messages: list[Message] = conn.collect(TIMEOUT, most=count)
    if log:
        t.all(messages)
    if len(messages) < count:
        raise Timeout(f"received {len(messages)} of {count} messages")
    return messages


def silent(t: Transcript, conn: Conn) -> None:
    """Checks that nothing arrives."""
    messages = conn.collect(QUIET, most=5)
    t.check("nothing arrives", not messages)
    for message in messages:
        t.show(message)


def header(message: Message, name: str) -> str:
    lines = message[4].decode().split("\r\n")
    return next((line.partition(":")[2].strip() for line in lines if line.startswith(f"{name}:")), "")


def stream_seq(message: Message) -> int:
    return int(message[3].split(".")[-4])


def prepare(t: Transcript, stream: str, messages: int, **config: object) -> None:
    """Creates a stream with a message on each of `<stream>.1` to `<stream>.<messages>`, stored on every replica."""
    t.stream(stream, **config)
    t.fill(f"{stream}.{{n}}", messages)
    t.settle(stream)


def info(t: Transcript, stream: str, name: str = "C") -> Json:
    answer: Json = t.api(f"CONSUMER.INFO.{stream}.{name}", log=False)
    return answer


def await_info(t: Transcript, stream: str, key: str, expected: object, name: str = "C") -> None:
    eventually(t, f"{name} {key}", lambda: info(t, stream, name).get(key), expected)


def await_deletion(t: Transcript, stream: str) -> None:
    """Polls the names, because nats-server may not answer an INFO request for a consumer that it is deleting."""
    eventually(t, "consumers", lambda: t.api(f"CONSUMER.NAMES.{stream}", log=False)["total"], 0)


def configure(t: Transcript, stream: str, config: Json, name: str = "C") -> bool:
    """Creates or updates a durable consumer. Logs the error or the resulting configuration."""
    body = {"stream_name": stream, "config": {"durable_name": name, "ack_policy": "explicit", **config}}
    answer = t.api(f"CONSUMER.CREATE.{stream}.{name}", body, log=False)
    if answer.get("error", {}).get("err_code") == 10095:
        # What follows the colon comes from each server's number parser.
        answer["error"]["description"] = answer["error"]["description"].partition(":")[0]
    t.json(f"{name} {json.dumps(config)}: ", answer.get("error") or answer["config"])
    return "error" not in answer


def try_configs(t: Transcript, stream: str, configs: list[Json]) -> None:
    """Tries each configuration as a new consumer, and checks that the rejected ones leave nothing behind."""
    for n, config in enumerate(configs):
        if configure(t, stream, config, f"X{n}"):
            t.must(f"CONSUMER.DELETE.{stream}.X{n}")
    await_deletion(t, stream)


def send_pull(conn: Conn, stream: str, name: str = "C", **body: object) -> None:
    conn.pub(f"$JS.API.CONSUMER.MSG.NEXT.{stream}.{name}", json.dumps(body), conn.new_reply())


def fetch(t: Transcript, stream: str, count: int, name: str = "C", log: bool = True) -> list[Message]:
    """Pulls exactly `count` messages."""
    send_pull(t.c, stream, name, batch=count, expires=5 * SECOND)
    return receive(t, t.c, count, log)


def waiting_pull(t: Transcript, stream: str, **body: object) -> Conn:
    """A new connection with a pull request that consumer C has queued."""
    waiting = info(t, stream)["num_waiting"]
    conn: Conn = t.connect(1)
    send_pull(conn, stream, "C", **{"batch": 1, "expires": 30 * SECOND, **body})
    await_info(t, stream, "num_waiting", waiting + 1)
    return conn


def advisory(t: Transcript, conn: Conn, skip_once: bytes | None = None) -> None:
    """Logs the next advisory without its id and measured times, skipping one from nats-server with `skip_once`."""
    (message,) = receive(t, conn, 1, log=False)
    if skip_once and skip_once in message[5] and (conn.info or {}).get("go") != "rust":
        (message,) = receive(t, conn, 1, log=False)
    event = json.loads(message[5])
    t.json(f"{message[1]}: ", event | {key: f"<{key}>" for key in ("id", "ack_time") if event.get(key)})
