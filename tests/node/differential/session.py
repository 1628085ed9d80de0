"""Runs the steps of one program on one server, and reports what a client sees of them."""

import json
import re
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

from lib.connection import Conn, Timeout, header_block
from lib.masks import mask_text
from programs import HOUR, Json

# Only a server that does not answer takes this long.
REPLY_TIMEOUT = 30.0
ADVISORIES = ("MSG_TERMINATED", "MAX_DELIVERIES", "MSG_NAKED")
CIRCUMSTANCES = {"time", "ts", "first_ts", "last_ts", "created", "last_active", "cluster", "num_replicas", "metadata"}
# A message as the conformance client parses it: verb, subject, sid, reply subject, headers, payload.
Message = tuple[str, str, str, str, bytes, bytes]


@dataclass(frozen=True)
class Delivery:
    """A message that a consumer delivered, as its ack subject describes it."""

    ack_subject: str
    count: int
    seq: int
    consumer_seq: int
    pending: int

    @staticmethod
    def parse(ack_subject: str) -> Delivery:
        count, seq, consumer_seq, _, pending = map(int, ack_subject.split(".")[-5:])
        return Delivery(ack_subject, count, seq, consumer_seq, pending)


class Session:
    """One connection and one stream. Takes steps whose references are resolved; see `ledger.Ledger.resolve`."""

    def __init__(self, port: int, stream: str, replicas: int, is_reference: bool) -> None:
        self.conn = Conn(("127.0.0.1", port))
        self.stream = stream
        self.replicas = replicas
        self.is_reference = is_reference
        self.inboxes: dict[str, list[Message]] = {}
        self.advisories = [self.subscribe(f"$JS.EVENT.ADVISORY.CONSUMER.{kind}.{stream}.*") for kind in ADVISORIES]
        self.replies = self.subscribe(f"{self.conn.inbox}.reply.*")
        self.requests = 0
        self.published = 0
        # Of each consumer that exists, since it was created or reset.
        self.deliveries: dict[str, list[Delivery]] = {}

    def close(self) -> None:
        try:
            self.api(f"STREAM.DELETE.{self.stream}")
        finally:
            self.conn.close()

    def run(self, step: Json) -> Any:
        """The reply to a step."""
        method: Callable[[Json], Any] = getattr(self, f"do_{step['op']}")
        return method(step)

    def state(self) -> Json:
        """The stream, its consumers, and the advisories so far."""
        details = {"deleted_details": True, "subjects_filter": ">"}
        stream, *consumers = self.api_all(
            [(f"STREAM.INFO.{self.stream}", details)]
            + [(f"CONSUMER.INFO.{self.stream}.{name}", None) for name in self.deliveries]
        )
        advisories: dict[str, list[Json]] = {}
        for kind, sid in zip(ADVISORIES, self.advisories, strict=True):
            for message in self.inboxes[sid]:
                event = json.loads(message[5])
                details = {key: event[key] for key in ("consumer_seq", "deliveries", "reason") if key in event}
                advisories.setdefault(f"{kind}:{event['consumer']}:{event['stream_seq']}", []).append(details)
        return {
            "stream": stream.get("state") or stream,
            "config": stream.get("config", {}),
            "consumers": dict(zip(self.deliveries, consumers, strict=True)),
            "advisories": {key: sorted(events, key=json.dumps) for key, events in advisories.items()},
        }

    def is_settled(self, state: Json) -> bool:
        """Whether the state includes every delivery that has arrived, and no pull request still waits."""
        return all(
            info.get("delivered", {}).get("consumer_seq", 0) >= self.last_delivery(name) and not info.get("num_waiting")
            for name, info in state["consumers"].items()
        )

    def last_delivery(self, consumer: str) -> int:
        return max((delivery.consumer_seq for delivery in self.deliveries[consumer]), default=0)

    # Steps

    def do_create_stream(self, step: Json) -> Json:
        config = {"subjects": ["s.>"], "duplicate_window": HOUR, **step["config"]}
        return self.put_stream("CREATE", config)

    def do_update_stream(self, step: Json) -> Json:
        return self.put_stream("UPDATE", step["merged"])

    def put_stream(self, verb: str, config: Json) -> Json:
        config = {**config, "name": self.stream, "num_replicas": self.replicas}
        return outcome(self.api(f"STREAM.{verb}.{self.stream}", config))

    def do_create_consumer(self, step: Json) -> Json:
        name = step["consumer"]
        config = {"durable_name": name, "name": name, "ack_policy": "explicit", "ack_wait": HOUR, **step["config"]}
        return self.put_consumer(name, "create", config)

    def do_update_consumer(self, step: Json) -> Json:
        return self.put_consumer(step["consumer"], "update", step["merged"])

    def put_consumer(self, name: str, action: str, config: Json) -> Json:
        config = {key: value for key, value in config.items() if value is not None}
        request = {"stream_name": self.stream, "action": action, "config": config}
        reply = self.api(f"CONSUMER.CREATE.{self.stream}.{name}", request)
        if "error" not in reply:
            self.deliveries.setdefault(name, [])
        return outcome(reply)

    def do_delete_consumer(self, step: Json) -> Json:
        self.deliveries.pop(step["consumer"], None)
        return self.api(f"CONSUMER.DELETE.{self.stream}.{step['consumer']}")

    def do_reset_consumer(self, step: Json) -> Json:
        reply = self.api(f"CONSUMER.RESET.{self.stream}.{step['consumer']}", step["request"])
        if "error" in reply:
            return reply
        self.deliveries[step["consumer"]] = []
        return {"reset_seq": reply["reset_seq"]}

    def do_publish(self, step: Json) -> Json:
        return self.publish([step["subject"]], step.get("size", 4), step.get("headers"))[0]

    def do_burst(self, step: Json) -> list[Json]:
        return self.publish(step["subjects"], 4, None)

    def publish(self, subjects: list[str], size: int, headers: Json | None) -> list[Json]:
        requests = []
        for subject in subjects:
            self.published += 1
            requests.append((subject, f"{self.published:04}".ljust(size, ".")[:size], headers))
        return [self.decode(message) for message in self.request_all(requests)]

    def do_purge(self, step: Json) -> Json:
        return self.api(f"STREAM.PURGE.{self.stream}", step["request"] or None)

    def do_delete(self, step: Json) -> Json:
        return self.api(f"STREAM.MSG.DELETE.{self.stream}", step["request"])

    def do_get(self, step: Json) -> Json:
        return self.api(f"STREAM.MSG.GET.{self.stream}", step["request"])

    def do_read_all(self, step: Json) -> list[Json]:
        return self.api_all([(f"STREAM.MSG.GET.{self.stream}", {"seq": seq}) for seq in step["sequences"]])

    def do_direct_get(self, step: Json) -> list[Json]:
        request = step["request"]
        sid = self.request_many(f"$JS.API.DIRECT.GET.{self.stream}", json.dumps(request))
        inbox = self.inboxes[sid]
        while not inbox or (("batch" in request or "multi_last" in request) and not status(inbox[-1])):
            self.receive()
        return [self.describe(message) for message in self.unsubscribe(sid)]

    def do_ack(self, step: Json) -> Json:
        deliveries = self.deliveries[step["consumer"]]
        acks = [(deliveries[index].ack_subject, kind, None) for index in step["indexes"] for kind in step["kinds"]]
        reply: Json = {"acks": [status(message) for message in self.request_all(acks)]}
        return reply | self.do_pull(step) if step.get("batch") else reply

    def do_pull(self, step: Json) -> Json:
        name = step["consumer"]
        body = json.dumps({"no_wait": True} | {key: step[key] for key in ("batch", "max_bytes") if key in step})
        if "ack_index" in step:
            sid = self.request_many(self.deliveries[name][step["ack_index"]].ack_subject, f"+NXT {body}")
        else:
            sid = self.request_many(f"$JS.API.CONSUMER.MSG.NEXT.{self.stream}.{name}", body)
        inbox = self.inboxes[sid]
        may_block = self.is_reference and step["may_block"]
        deadline = time.monotonic() + REPLY_TIMEOUT
        while not has_ended(inbox, step) and not (may_block and self.is_blocked(step, inbox)):
            if time.monotonic() > deadline:
                raise Timeout
            if may_block:
                time.sleep(0.001)
            else:
                self.receive()
        received = self.unsubscribe(sid)
        messages = [message for message in received if message[3]]
        self.deliveries[name] += [Delivery.parse(message[3]) for message in messages]
        end = [self.describe(message) for message in received if not message[3]]
        return {"messages": [self.describe(message) for message in messages], "end": end}

    def is_blocked(self, step: Json, inbox: list[Message]) -> bool:
        """Whether a pull request has got all that `max_ack_pending` allows. nats-server then ignores `no_wait`."""
        info = self.api(f"CONSUMER.INFO.{self.stream}.{step['consumer']}")
        received = [Delivery.parse(message[3]) for message in inbox if message[3]]
        last = max([self.last_delivery(step["consumer"])] + [delivery.consumer_seq for delivery in received])
        return bool(
            info["num_waiting"]
            and info["num_ack_pending"] >= info["config"]["max_ack_pending"]
            and info["delivered"]["consumer_seq"] == last
            and set(step["due"]) <= {delivery.seq for delivery in received}
        )

    # Requests and replies

    def subscribe(self, subject: str) -> str:
        sid: str = self.conn.sub(subject)
        self.inboxes[sid] = []
        return sid

    def unsubscribe(self, sid: str) -> list[Message]:
        self.conn.send(f"UNSUB {sid}\r\n")
        return self.inboxes.pop(sid)

    def receive(self) -> None:
        """Sorts the next message into its inbox."""
        message = self.conn.op(REPLY_TIMEOUT)
        if message[0] not in ("MSG", "HMSG"):
            raise ConnectionError(" ".join(message))
        self.inboxes.get(message[2], []).append(message)

    def request_many(self, subject: str, payload: str) -> str:
        """Sends a request that can have several replies, and returns the sid that gets them."""
        self.requests += 1
        inbox = f"{self.conn.inbox}.many.{self.requests}"
        sid = self.subscribe(inbox)
        self.conn.pub(subject, payload, inbox)
        return sid

    def request_all(self, requests: Sequence[tuple[str, str, Json | None]]) -> list[Message]:
        """Sends requests in one write, so that a server takes them together. Returns their replies in order."""
        data, subjects = b"", []
        for subject, payload, headers in requests:
            self.requests += 1
            subjects.append(f"{self.conn.inbox}.reply.{self.requests}")
            block = header_block(headers) if headers else b""
            sizes = f"{len(block)} {len(block) + len(payload)}" if block else len(payload)
            data += f"{'HPUB' if block else 'PUB'} {subject} {subjects[-1]} {sizes}\r\n".encode()
            data += block + payload.encode() + b"\r\n"
        self.conn.send(data)
        inbox = self.inboxes[self.replies]
        while len(inbox) < len(subjects):
            self.receive()
        replies = {message[1]: message for message in inbox}
        inbox.clear()
        return [replies[subject] for subject in subjects]

    def api(self, subject: str, body: Json | None = None) -> Json:
        return self.api_all([(subject, body)])[0]

    def api_all(self, requests: list[tuple[str, Json | None]]) -> list[Json]:
        replies = self.request_all(
            [(f"$JS.API.{subject}", "" if body is None else json.dumps(body), None) for subject, body in requests]
        )
        return [self.decode(message) for message in replies]

    def decode(self, message: Message) -> Json:
        """A JSON reply, without what depends on the clock, the stream's name or its number of replicas."""
        if status(message):
            return {"status": status(message)}
        reply: Json = json.loads(message[5].replace(self.stream.encode(), b"S"), object_hook=without_circumstances)
        return reply

    def describe(self, message: Message) -> Json:
        _, subject, _, ack_subject, block, payload = message
        lines = mask_text(block.decode().replace(self.stream, "S")).split("\r\n")[1:]
        described: Json = {"headers": dict(line.split(": ", 1) for line in lines if line), "data": payload.decode()}
        if status(message):
            described["status"] = status(message)
        if ack_subject:
            delivery = Delivery.parse(ack_subject)
            described |= {key: getattr(delivery, key) for key in ("count", "seq", "consumer_seq", "pending")}
            described["subject"] = subject
        return described


def without_circumstances(value: Json) -> Json:
    return {key: item for key, item in value.items() if key not in CIRCUMSTANCES}


def outcome(reply: Json) -> Json:
    """Of the reply to a create or an update, what the state does not show."""
    return {"error": reply["error"]} if "error" in reply else {}


def status(message: Message) -> str:
    found = re.match(rb"NATS/1\.0 ([^\r]+)", message[4])
    return found[1].decode() if found else ""


def has_ended(inbox: list[Message], step: Json) -> bool:
    """Whether a pull request has got its last reply. A full batch with bytes to spare ends with a status."""
    if inbox and status(inbox[-1]):
        return True
    used = sum(len(subject) + len(reply) + len(block) + len(data) for _, subject, _, reply, block, data in inbox)
    return bool(used == step["max_bytes"] if "max_bytes" in step else len(inbox) == step["batch"])
