"""Generates programs: lists of steps for one stream and its consumers. A program depends only on its seed.

A step is a JSON object with an `op`. It names a sequence as `last-N`, and a delivery by how many came after it, so
it keeps a meaning when the shrinker removes earlier steps. No timer of a program expires while it runs.
"""

from random import Random
from typing import Any

Json = dict[str, Any]
Program = list[Json]

HOUR = 3600 * 10**9
SUBJECTS = ["s.a.a", "s.a.b", "s.b.a", "s.b.b", "s.c"]
FILTERS = [*SUBJECTS, "s.a.*", "s.b.>", "s.*.a", "s.*.b", "s.*", "s.>"]
CONSUMERS = ["A", "B", "C"]
ACKS = ["+ACK", "", "-NAK", f'-NAK {{"delay":{HOUR}}}', "+WPI", "+TERM", "+TERM no use"]

# For each field: how often a new configuration has it, and its values.
Fields = dict[str, tuple[float, list[Any]]]
STREAM_FIELDS: Fields = {
    "retention": (1.0, ["limits", "limits", "interest", "interest", "workqueue"]),
    "discard": (0.5, ["old", "new", "new"]),
    "max_msgs": (0.35, [1, 2, 3, 5, 8, -1]),
    "max_bytes": (0.25, [150, 300, 600, -1]),
    "max_msgs_per_subject": (0.35, [1, 2, 3, -1]),
    "max_msg_size": (0.1, [30, 60, -1]),
    "max_consumers": (0.1, [1, 2, -1]),
    "max_age": (0.1, [HOUR, 2 * HOUR, 0]),
    "duplicate_window": (0.1, [HOUR // 2, HOUR]),
    "discard_new_per_subject": (0.05, [True, False]),
    "allow_rollup_hdrs": (0.5, [True, True, False]),
    "allow_direct": (0.6, [True, True, False]),
    "allow_msg_ttl": (0.2, [True, False]),
    "deny_delete": (0.04, [True, False]),
    "deny_purge": (0.04, [True, False]),
    "storage": (0.2, ["file", "memory"]),
    "first_seq": (0.1, [1, 7, 1000]),
    "subjects": (0.05, [["s.>"], ["s.a.*", "s.b.*"], ["s.*.*", "s.c"]]),
    "sealed": (0.0, [True]),
}
CONSUMER_FIELDS: Fields = {
    "ack_policy": (0.35, ["explicit", "all", "none"]),
    "deliver_policy": (0.3, ["all", "last", "new", "by_start_sequence", "last_per_subject"]),
    "max_deliver": (0.25, [1, 2, 3, -1]),
    "max_ack_pending": (0.25, [1, 2, 4, -1]),
    "max_batch": (0.05, [2, 5]),
    "headers_only": (0.1, [True, False]),
    "mem_storage": (0.15, [True, False]),
    "backoff": (0.05, [[HOUR], [HOUR, 2 * HOUR]]),
}


def generate(seed: int, length: int = 40) -> Program:
    """The program of a seed. Each seed has its own mix of operations, so that rare combinations occur."""
    random = Random(seed)
    stream = configuration(random, STREAM_FIELDS)
    if stream.get("discard") == "new" and stream.get("max_msgs_per_subject", 0) > 0 and random.random() < 0.5:
        stream["discard_new_per_subject"] = True
    steps = Steps(random, stream["retention"])
    program = [{"op": "create_stream", "config": stream}]
    if stream["retention"] == "interest" or random.random() < 0.5:
        program.append(steps.create_consumer())
    mix = {
        steps.publish: 10,
        steps.burst: 3,
        steps.pull: 8,
        steps.ack: 8,
        steps.create_consumer: 2,
        steps.update_consumer: 2,
        steps.delete_consumer: 0.5,
        steps.reset_consumer: 0.5,
        steps.update_stream: 2,
        steps.purge: 1.5,
        steps.delete: 1.5,
        steps.get: 2,
    }
    weights = [weight * random.choice([0.2, 1, 1, 2]) for weight in mix.values()]
    program += [step() for step in random.choices(list(mix), weights, k=length - len(program) - 1)]
    return [*program, {"op": "read_all"}]


def configuration(random: Random, fields: Fields) -> Json:
    return {name: random.choice(values) for name, (share, values) in fields.items() if random.random() < share}


class Steps:
    """One method for each kind of step."""

    def __init__(self, random: Random, retention: str) -> None:
        self.random = random
        self.retention = retention
        self.consumers: list[str] = []

    def chance(self, share: float) -> bool:
        return self.random.random() < share

    def sequence(self) -> str:
        return f"last{self.random.choice([2, 1, 0, 0, -1, -1, -2, -3, -4, -7]):+}"

    def consumer(self) -> str:
        return self.random.choice(self.consumers or CONSUMERS)

    def change(self, fields: Fields) -> Json:
        """New values for one or two fields; the fields that configurations have most often change most often."""
        names = self.random.choices(list(fields), [min(share, 0.4) + 0.02 for share, _ in fields.values()], k=2)
        return {name: self.random.choice(fields[name][1]) for name in names[: self.random.choice([1, 1, 2])]}

    def filters(self) -> Json:
        count = self.random.choice([1, 1, 1, 2, 2, 3])
        chosen = self.random.sample(FILTERS if count < 2 else FILTERS[:-1], count)
        return {"filter_subject": chosen[0]} if count == 1 else {"filter_subjects": chosen}

    def publish(self) -> Json:
        choice = self.random.choice
        candidates: list[tuple[float, Json]] = [
            (0.15, {"Nats-Msg-Id": choice("xyz")}),
            (0.05, {"Nats-Expected-Last-Sequence": choice(["last+0", self.sequence()])}),
            (0.06, {"Nats-Expected-Last-Subject-Sequence": choice([0, "last+0", self.sequence()])}),
            (
                0.03,
                {
                    "Nats-Expected-Last-Subject-Sequence": choice([0, "last+0", self.sequence()]),
                    "Nats-Expected-Last-Subject-Sequence-Subject": choice(FILTERS),
                },
            ),
            (0.03, {"Nats-Expected-Last-Msg-Id": choice("xyz")}),
            (0.01, {"Nats-Expected-Stream": "OTHER"}),
            (0.07, {"Nats-Rollup": choice(["sub", "sub", "sub", "all", "some"])}),
            (0.03, {"Nats-TTL": choice(["1h", "never", "soon"])}),
            (0.1, {"Color": "red"}),
        ]
        headers = {name: value for share, some in candidates if self.chance(share) for name, value in some.items()}
        step = {"op": "publish", "subject": choice(SUBJECTS), "size": choice([0, 4, 4, 20, 70])}
        return {**step, "headers": headers} if headers else step

    def burst(self) -> Json:
        return {"op": "burst", "subjects": self.random.choices(SUBJECTS, k=self.random.randint(2, 8))}

    def update_stream(self) -> Json:
        return {"op": "update_stream", "config": self.change(STREAM_FIELDS)}

    def purge(self) -> Json:
        requests: list[Json] = [{}, {"seq": self.sequence()}, {"keep": self.random.randint(1, 3)}]
        request = self.random.choice(requests)
        if self.chance(0.6):
            request["filter"] = self.random.choice(FILTERS)
        return {"op": "purge", "request": request}

    def delete(self) -> Json:
        return {"op": "delete", "request": {"seq": self.sequence(), "no_erase": self.chance(0.8)}}

    def get(self) -> Json:
        subject = self.random.choice(FILTERS)
        requests: list[Json] = [
            {"seq": self.sequence()},
            {"last_by_subj": subject},
            {"seq": self.sequence(), "next_by_subj": subject},
        ]
        if self.chance(0.5):
            return {"op": "get", "request": self.random.choice(requests)}
        requests += [
            {"seq": self.sequence(), "next_by_subj": subject, "batch": self.random.randint(2, 4)},
            {"multi_last": [subject]},
            {"multi_last": self.random.sample(SUBJECTS, 2), "up_to_seq": self.sequence()},
        ]
        return {"op": "direct_get", "request": self.random.choice(requests)}

    def create_consumer(self) -> Json:
        name = self.random.choice(CONSUMERS)
        self.consumers.append(name)
        # A work queue rejects most settings.
        plain = self.retention == "workqueue" and self.chance(0.8)
        config = configuration(self.random, CONSUMER_FIELDS) | (self.filters() if self.chance(0.7) else {})
        if plain:
            config = {key: value for key, value in config.items() if not key.endswith("_policy")}
        if config.get("deliver_policy") == "by_start_sequence":
            config["opt_start_seq"] = self.sequence()
        if self.chance(0.25):
            config |= {"durable_name": None, "inactive_threshold": HOUR}
        return {"op": "create_consumer", "consumer": name, "config": config}

    def update_consumer(self) -> Json:
        refilter = {"filter_subject": None, "filter_subjects": None} | (self.filters() if self.chance(0.95) else {})
        config = refilter if self.chance(0.5) else self.change(CONSUMER_FIELDS)
        return {"op": "update_consumer", "consumer": self.consumer(), "config": config}

    def delete_consumer(self) -> Json:
        return {"op": "delete_consumer", "consumer": self.consumer()}

    def reset_consumer(self) -> Json:
        request = {"seq": self.sequence()} if self.chance(0.6) else {}
        return {"op": "reset_consumer", "consumer": self.consumer(), "request": request}

    def pull(self) -> Json:
        step: Json = {"op": "pull", "consumer": self.consumer(), "batch": self.random.choice([1, 2, 3, 10])}
        if self.chance(0.1):
            step["max_bytes"] = self.random.choice([50, 150, 400])
        if self.chance(0.1):
            step["with_ack_of"] = self.random.randrange(3)
        return step

    def ack(self) -> Json:
        """Sends each of `kinds` for each of `deliveries`, all in one write."""
        kinds = self.random.choice([[kind] for kind in ACKS] + [["+ACK"], ["-NAK"], ["+WPI", "-NAK"]])
        if self.chance(0.2):
            kinds = self.random.choices(ACKS, k=2)
        deliveries = self.random.sample(range(4), self.random.choice([1, 1, 2, 3]))
        return {"op": "ack", "consumer": self.consumer(), "deliveries": deliveries, "kinds": kinds}
