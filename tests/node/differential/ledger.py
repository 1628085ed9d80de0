"""What a client knows from the steps so far. It resolves the references of the next step."""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from typing import Any

from programs import Json


@dataclass
class Consumer:
    """The history of one consumer since it was created or reset."""

    deliveries: list[Json] = field(default_factory=list)
    # The delivery count of each message that is neither acknowledged nor removed.
    unacked: dict[int, int] = field(default_factory=dict)
    # Those of them whose last nak had no delay.
    naked: set[int] = field(default_factory=set)
    # Those of them whose last allowed delivery was naked.
    given_up: set[int] = field(default_factory=set)
    # With `last_per_subject`: the messages that the stream had when the consumer was created,
    initial: frozenset[int] = frozenset()
    # and those of them that were not the last of their subject.
    skipped: frozenset[int] = frozenset()

    @property
    def pending(self) -> set[int]:
        return set(self.unacked) - self.given_up

    def keeping(self, sequences: set[int]) -> Consumer:
        """A copy in which only these messages can still be unacknowledged."""
        unacked = {seq: count for seq, count in self.unacked.items() if seq in sequences}
        naked, given_up = self.naked & set(unacked), self.given_up & set(unacked)
        return replace(self, deliveries=list(self.deliveries), unacked=unacked, naked=naked, given_up=given_up)


@dataclass(frozen=True)
class Ledger:
    """Follows Headwater's replies and states."""

    state: Json = field(default_factory=lambda: {"stream": {}, "config": {}, "consumers": {}, "advisories": {}})
    subjects: dict[int, str] = field(default_factory=dict)
    consumers: dict[str, Consumer] = field(default_factory=dict)
    # Each step so far, with the ledger before it.
    past: tuple[tuple[Json, Ledger], ...] = ()

    def history(self) -> Iterator[tuple[Json, Ledger, Ledger]]:
        """Each step so far, the newest first, with the ledgers before and after it."""
        after = self
        for step, before in reversed(self.past):
            yield step, before, after
            after = before

    def ahead(self, consumer: str) -> set[int]:
        """The stored messages that a consumer matches and has not reached."""
        position = self.state["consumers"][consumer]["delivered"]["stream_seq"]
        return {seq for seq in self.matching(self.config(consumer)) if seq > position}

    def undelivered(self, consumer: str) -> int:
        """How many messages a consumer has yet to deliver for the first time."""
        return len(self.ahead(consumer) - self.consumers[consumer].skipped)

    def is_needed(self, seq: int, subject: str) -> bool:
        """Whether an interest stream must keep a message."""
        return any(
            seq in self.consumers[name].unacked
            or (seq > info["delivered"]["stream_seq"] and matches(filters(info["config"]), subject))
            for name, info in self.state["consumers"].items()
        )

    def matching(self, config: Json) -> set[int]:
        """The stored messages that pass a consumer's filters."""
        return {seq for seq in stored(self.state) if matches(filters(config), self.subjects.get(seq, ""))}

    def config(self, consumer: str) -> Json:
        config: Json = self.state["consumers"][consumer]["config"]
        return config

    def is_last_delivery(self, consumer: str, seq: int) -> bool:
        return bool(0 < self.config(consumer)["max_deliver"] <= self.consumers[consumer].unacked.get(seq, 0))

    def resolve(self, unresolved: Json) -> Json | None:
        """The step as a session takes it, or `None` if it refers to something that does not exist."""
        step: Json = self.with_sequences(unresolved)
        op, name = step["op"], step.get("consumer")
        if (op == "create_stream") == bool(self.state["config"]):
            return None
        if op == "update_stream":
            return step | {"merged": self.state["config"] | step["config"]}
        if op == "read_all":
            return step | {"sequences": sorted(stored(self.state))}
        if name is None or op in ("create_consumer", "delete_consumer"):
            return step
        if name not in self.consumers:
            return None
        if op == "update_consumer":
            return step | {"merged": self.config(name) | step["config"]}
        return self.resolve_delivery(step, name) if op in ("ack", "pull") else step

    def resolve_delivery(self, step: Json, name: str) -> Json | None:
        consumer = self.consumers[name]
        count = len(consumer.deliveries)
        if step["op"] == "ack":
            if not count:
                return None
            indexes = {count - 1 - back % count for back in step["deliveries"]}
            # By sequence, which is how Headwater orders the naks that it takes together.
            step["indexes"] = sorted(indexes, key=lambda index: (consumer.deliveries[index]["seq"], index))
        elif count and "with_ack_of" in step:
            step["ack_index"] = count - 1 - step["with_ack_of"] % count
        naked = self.after_acks(step).naked
        step["due"] = sorted(seq for seq in naked if not self.is_last_delivery(name, seq))
        step["may_block"] = 0 < self.config(name).get("max_ack_pending", 0) < 100
        # nats-server gives a message up only when a pull request reaches it.
        if len(step["due"]) < len(naked):
            step.setdefault("batch", len(naked))
        return step

    def with_sequences(self, value: Any) -> Any:
        """A copy in which each `last-N` is a sequence."""
        if isinstance(value, dict):
            return {key: self.with_sequences(item) for key, item in value.items()}
        if isinstance(value, str) and re.fullmatch(r"last[+-]\d+", value):
            return max(1, self.state["stream"].get("last_seq", 0) + int(value[4:]))
        return value

    def acks(self, step: Json) -> list[tuple[int, str]]:
        """The sequence and the kind of each ack that a step sends."""
        if "ack_index" in step:
            return [(self.consumers[step["consumer"]].deliveries[step["ack_index"]]["seq"], "+ACK")]
        return [
            (self.consumers[step["consumer"]].deliveries[index]["seq"], kind)
            for index in step.get("indexes", [])
            for kind in step["kinds"]
        ]

    def after_acks(self, step: Json, count: int | None = None) -> Consumer:
        """A copy of the step's consumer, with the step's acks applied, or the first `count` of them."""
        consumer = self.consumers[step["consumer"]]
        consumer = consumer.keeping(set(consumer.unacked))
        settles_all = self.config(step["consumer"])["ack_policy"] == "all"
        for seq, kind in self.acks(step)[:count]:
            if kind == "-NAK":
                consumer.naked |= {seq} & consumer.pending
            elif kind.startswith("-NAK"):
                consumer.naked.discard(seq)
            elif kind != "+WPI":
                settled = {other for other in consumer.pending if other <= seq} if settles_all else {seq}
                consumer = consumer.keeping(set(consumer.unacked) - settled)
        return consumer

    def late_terms(self, step: Json) -> list[int]:
        """The sequence of each term in a step whose message awaits no ack by then."""
        return [
            seq
            for index, (seq, kind) in enumerate(self.acks(step))
            if kind.startswith("+TERM") and seq not in self.after_acks(step, index).pending
        ]

    def after(self, step: Json, reply: Any, state: Json) -> Ledger:
        """The ledger once a step has had this outcome."""
        op, name = step["op"], step.get("consumer", "")
        subjects, consumers = dict(self.subjects), dict(self.consumers)
        for subject, ack in publishes(step, reply):
            if ack.get("seq") and not ack.get("duplicate"):
                subjects[ack["seq"]] = subject
        if op in ("ack", "pull"):
            consumer = consumers[name] = self.after_acks(step)
            consumer.given_up |= {seq for seq in consumer.naked if self.is_last_delivery(name, seq)}
            consumer.naked -= consumer.given_up
            for message in reply.get("messages", []):
                consumer.deliveries.append(message)
                consumer.naked.discard(message["seq"])
                if self.config(name)["ack_policy"] != "none":
                    consumer.unacked[message["seq"]] = message["count"]
        if op == "reset_consumer" and "error" not in reply:
            consumers[name] = Consumer(initial=consumers[name].initial, skipped=consumers[name].skipped)
        remaining = stored(state)
        if op == "create_consumer" and step["config"].get("deliver_policy") == "last_per_subject":
            initial, newest = frozenset(remaining), {subjects[seq]: seq for seq in sorted(remaining)}
            consumers.setdefault(name, Consumer(initial=initial, skipped=initial - set(newest.values())))
        consumers = {name: consumers.get(name, Consumer()).keeping(remaining) for name in state["consumers"]}
        return Ledger(state, subjects, consumers, (*self.past, (step, self)))


def publishes(step: Json, reply: Any) -> list[tuple[str, Json]]:
    """The subject and the reply of each message that a step published."""
    if step["op"] == "burst":
        return list(zip(step["subjects"], reply, strict=True))
    return [(step["subject"], reply)] if step["op"] == "publish" else []


def stored(state: Json) -> set[int]:
    """The sequences of the stream's messages."""
    stream = state["stream"]
    if not stream.get("messages"):
        return set()
    return set(range(stream["first_seq"], stream["last_seq"] + 1)) - set(stream.get("deleted", []))


def filters(config: Json) -> list[str]:
    return list(config.get("filter_subjects") or [config.get("filter_subject") or ">"])


def is_filtered(config: Json) -> bool:
    return bool(config.get("filter_subjects") or config.get("filter_subject"))


def matches(patterns: list[str], subject: str) -> bool:
    expressions = (pattern.replace(".", r"\.").replace("*", "[^.]+").replace(">", ".+") for pattern in patterns)
    return any(re.fullmatch(expression, subject) for expression in expressions)
