"""Seeded requests that have the API's structure, with lengths, counts and numbers at and beyond their limits."""

import json
import random
from collections.abc import Callable
from typing import Any

Json = dict[str, Any]
SECOND = 10**9
LARGE = [2**15, 2**16, 2**31 - 1, 2**31, 2**32 - 1, 2**32, 2**53, 2**62, 2**63 - 1]
TIMES = [
    "0001-01-01T00:00:00Z",
    "1969-12-31T23:59:59.999999999Z",
    "1970-01-01T00:00:00.000000001Z",
    "2262-04-11T23:47:16.854775807Z",
    "2554-07-21T23:34:33.709551615Z",
    "9999-12-31T23:59:59.999999999Z",
]
DURATIONS = ["1s", "never", "2562047h47m16.854775807s", "9223372036", "18446744073709551615", "1h" * 10_000]
SCHEDULES = [*(f"@at {time}" for time in TIMES), *(f"@every {span}" for span in DURATIONS[2:]), "0 0 0 30 2 *"]


class Extremes:
    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.pick = self.random.choice

    def number(self) -> int:
        return self.pick([-(2**63), -1, 0, 1, *LARGE])

    def sequence(self) -> int:
        return self.pick([0, 1, 2, *LARGE, 2**63, 2**64 - 1])

    def span(self) -> int:
        return self.pick([3600 * SECOND, 2**62, 2**63 - 1])

    def text(self, *lengths: int) -> str:
        """Some of these characters grow when they are escaped."""
        return self.pick('x"\\\x01') * self.pick(lengths)

    def subject(self, root: str, tokens: tuple[str, ...] = ("a",), most: int = 400_000) -> str:
        """One long token or many short ones, with a length next to a limit."""
        lengths = [20, 255, 4095, 4096, 4096, 4096, 4097, 65_534, 65_535, 65_536, 70_000, 400_000]
        left = self.pick([length for length in lengths if length <= most]) - len(root) - 1
        if self.random.random() < 0.25:
            return f"{root}.{'x' * left}"
        token = self.pick(tokens)
        return f"{root}." + f"{token}." * ((left - 1) // 2) + self.pick(["z" * (2 - left % 2), token])

    def filter(self, root: str) -> str:
        return self.subject(root, ("a", "*"))

    def filters(self, root: str) -> list[str]:
        if self.random.random() < 0.6:
            return [self.filter(f"{root}.{n}") for n in range(2)]
        tail = self.pick(["", ".*", ".>"])
        return [f"{root}.{n}{tail}" for n in range(self.pick([17, 1000, 10_000, 10_001]))]

    def metadata(self) -> Json:
        return self.pick([{"k": self.text(128 * 1024 - 1, 128 * 1024)}, {str(n): "" for n in range(10_000)}])

    def mapping(self, root: str) -> Json:
        function = self.pick(["partition(2147483647,1)", "slicefromleft(1,1)", "split(1,x)", "random(2147483647)"])
        return {"src": f"{root}.*", "dest": f"to{root}" + f".{{{{{function}}}}}" * self.pick([1, 100, 10_000])}

    def origin(self, name: str) -> Json:
        choices: dict[str, Callable[[], object]] = {
            "opt_start_seq": self.sequence,
            "opt_start_time": lambda: self.pick(TIMES),
            "filter_subject": lambda: self.subject(name, ("a", "*"), 4097),
            "subject_transforms": lambda: [self.mapping(name)],
        }
        return {"name": name} | self.some(choices, 1)

    def some(self, choices: dict[str, Callable[[], object]], most: int) -> Json:
        """Only a few fields are extreme at once, so that most requests are accepted."""
        return {key: choices[key]() for key in self.random.sample(list(choices), self.random.randint(1, most))}

    def stream(self, name: str, origins: list[str]) -> Json:
        choices: dict[str, Callable[[], object]] = {
            "subjects": lambda: [f"{name}.>", *self.filters(f"more{name}")[1:]],
            "description": lambda: self.text(4096),
            "metadata": self.metadata,
            "retention": lambda: self.pick(["interest", "workqueue"]),
            "max_age": self.span,
            "duplicate_window": self.span,
            "first_seq": self.sequence,
            "max_msg_size": lambda: 2**31 - 1,
            "subject_delete_marker_ttl": self.span,
            "subject_transform": lambda: self.mapping(name),
            "republish": lambda: self.mapping(name),
            "sources": lambda: [self.origin(self.pick(["missing", *origins]))],
            "consumer_limits": lambda: {"inactive_threshold": 2**63 - 1, "max_ack_pending": self.number()},
            **dict.fromkeys(["max_msgs", "max_bytes", "max_msgs_per_subject", "max_consumers"], self.number),
        }
        feature = self.pick(["allow_msg_ttl", "allow_msg_schedules", "allow_msg_counter", "allow_atomic"])
        return {"name": name, "subjects": [f"{name}.>"], "allow_direct": True, feature: True} | self.some(choices, 3)

    def consumer(self, stream: str, name: str) -> Json:
        choices: dict[str, Callable[[], object]] = {
            "description": lambda: self.text(4096),
            "metadata": self.metadata,
            "backoff": lambda: [self.span()] * self.pick([1, 10_000, 10_001]),
            "pause_until": lambda: self.pick(TIMES),
            "sample_freq": lambda: self.pick(["2147483647", "1" + "%" * 100_000]),
            **dict.fromkeys(["ack_wait", "inactive_threshold", "max_expires"], self.span),
            **dict.fromkeys(["max_deliver", "max_ack_pending", "max_batch", "max_bytes"], self.number),
        }
        groups = ["g", *map(str, range(self.pick([0, 9999, 10_000])))]
        kinds: list[Json] = [
            {"filter_subject": self.filter(stream)},
            {"filter_subjects": self.filters(stream), "deliver_policy": self.pick(["all", "last_per_subject"])},
            {"deliver_policy": "by_start_sequence", "opt_start_seq": self.sequence()},
            {"deliver_policy": "by_start_time", "opt_start_time": self.pick(TIMES), "replay_policy": "original"},
            {"deliver_subject": self.subject("push"), "rate_limit_bps": self.sequence(), "idle_heartbeat": self.span()},
            {"priority_policy": "pinned_client", "priority_groups": groups, "priority_timeout": self.number()},
            {"max_waiting": self.number()},
        ]
        return {"durable_name": name, "ack_policy": "explicit"} | self.pick(kinds) | self.some(choices, 2)

    def headers(self, config: Json) -> dict[str, str]:
        """Half of them are for the feature that the stream has."""
        stream = config["name"]
        features = {
            "allow_msg_ttl": {"Nats-TTL": self.pick(DURATIONS)},
            "allow_msg_counter": {"Nats-Incr": self.pick(["9" * 60_000, "-" + "9" * 5000, "1"])},
            "allow_msg_schedules": {
                "Nats-Schedule": self.pick(SCHEDULES),
                "Nats-Schedule-Target": self.subject(f"{stream}.target", most=4097),
            },
            "allow_atomic": {
                "Nats-Batch-Id": "b" * 64,
                "Nats-Batch-Sequence": str(self.pick([1, self.sequence()])),
                "Nats-Batch-Commit": "1",
            },
        }
        others: list[dict[str, str]] = [
            {},
            {"Nats-Msg-Id": self.text(60_000, 70_000)},
            {"Nats-Rollup": self.text(60_000)},
            {
                "Nats-Expected-Last-Subject-Sequence": str(self.pick([0, self.sequence()])),
                "Nats-Expected-Last-Subject-Sequence-Subject": self.subject(stream, ("*",), 4097),
            },
            {f"H{n}": "" for n in range(5000)},
        ]
        return self.pick(self.pick([others, [headers for name, headers in features.items() if name in config]]))

    def query(self, stream: str, consumer: str) -> tuple[str, Json]:
        """A request that always has a reply."""
        direct, some = f"DIRECT.GET.{stream}", self.filter(stream)
        choices: list[tuple[str, Json]] = [
            (f"STREAM.INFO.{stream}", {"subjects_filter": some, "offset": self.number(), "deleted_details": True}),
            (self.pick(["STREAM.NAMES", "STREAM.LIST"]), {"subject": some, "offset": self.number()}),
            (f"CONSUMER.LIST.{stream}", {"offset": self.number()}),
            (f"STREAM.MSG.GET.{stream}", {"seq": self.sequence(), "next_by_subj": some}),
            (f"STREAM.MSG.GET.{stream}", {"start_time": self.pick(TIMES)}),
            (f"STREAM.MSG.DELETE.{stream}", {"seq": self.sequence(), "no_erase": True}),
            (f"STREAM.PURGE.{stream}", {"filter": some, self.pick(["seq", "keep"]): self.sequence()}),
            (direct, {"seq": self.sequence(), "batch": self.number(), "max_bytes": self.number()}),
            (direct, {"multi_last": self.filters(stream), "up_to_seq": self.sequence(), "seq": self.sequence()}),
            (direct, {"multi_last": [f"{stream}.>"], "up_to_time": self.pick(TIMES), "batch": self.number()}),
            (f"{direct}.{self.subject(stream, most=70_000)}", {}),
            (f"CONSUMER.PAUSE.{stream}.{consumer}", {"pause_until": self.pick(TIMES)}),
            (f"CONSUMER.RESET.{stream}.{consumer}", {"seq": self.sequence()}),
            (self.subject(f"CONSUMER.CREATE.{stream}.{consumer}", most=70_000), {"stream_name": stream, "config": {}}),
        ]
        return self.pick(choices)

    def pull(self) -> str:
        numbers = dict.fromkeys(["batch", "max_bytes", "expires"], self.number)
        beat = self.pick([{}, {"expires": 2**63 - 1, "idle_heartbeat": 2**62 - 1}])
        return json.dumps({"group": "g"} | self.some({**numbers}, 3) | beat)

    def ack(self, stream: str, consumer: str) -> tuple[str, str]:
        numbers = ".".join(str(self.pick([1, 2, self.sequence()])) for _ in range(5))
        bodies = ["+ACK", "+WPI", f'-NAK {{"delay":{self.number()}}}', f"+TERM {self.text(100_000)}"]
        return f"$JS.ACK.{stream}.{consumer}.{numbers}", self.pick([*bodies, f"+NXT {self.pull()}"])
