"""One of the twins: the stream S, with DEAD for its dead letters, and DEAD2 for those of DEAD."""

import base64
import json
import re
from collections.abc import Callable

from itinerary import DEAD_LETTER_STREAM, IN_MEMORY
from lib.cluster import Cluster
from lib.waiting import expect, wait_until
from programs import HOUR, Json
from session import CIRCUMSTANCES, Delivery, Message, Session, status

FAMILY = ("S", "DEAD", "DEAD2")
# Only a server that hangs takes this long.
TIMEOUT = 60


class Twin(Session):
    """A session that can follow its stream to another node or cluster."""

    def __init__(self, site: Cluster, replicas: int) -> None:
        super().__init__(site.client_ports[0], "S", replicas, False)
        self.site = site
        self.streams = ["S"]
        # Of DEAD and DEAD2.
        self.target_replicas = 1
        self.takes_letters = self.makes_letters = False

    def connect(self, site: Cluster, node: int = 0) -> None:
        deliveries, published = self.deliveries, self.published
        self.conn.close()
        super().__init__(site.client_ports[node], "S", self.replicas, False)
        self.site, self.deliveries, self.published = site, deliveries, published

    def replicas_of(self, stream: str) -> int:
        return self.replicas if stream == "S" else self.target_replicas

    def decode(self, message: Message) -> Json:
        if status(message):
            return {"status": status(message)}
        reply: Json = json.loads(message[5], object_hook=comparable)
        return reply

    def ask(self, subject: str, body: Json | None = None) -> Json:
        """The whole reply to a request that must succeed."""
        [message] = self.request_all([(f"$JS.API.{subject}", json.dumps(body) if body else "", None)])
        reply: Json = json.loads(message[5] or '{"error": "no responders"}')
        expect("error" not in reply, f"{subject}: {reply}")
        return reply

    def state(self) -> Json:
        state = super().state()
        # A twin misses the advisories that are published while it travels.
        state["advisories"] = {}
        targets = self.api_all([(f"STREAM.INFO.{name}", None) for name in self.streams[1:]])
        state["letters"] = [info.get("state", {}).get("messages") for info in targets]
        state["held"] = self.held()
        return state

    def is_settled(self, state: Json) -> bool:
        """Also waits for the letters that a target will take."""
        waiting = {name for name in state["held"] if name != "S" or self.takes_letters}
        return not waiting and "last_seq" in state["stream"] and super().is_settled(state)

    def held(self) -> dict[str, int]:
        """The number of letters in each stream that holds any."""
        held: dict[str, int] = {}
        for name in self.streams[:2] if self.makes_letters else []:
            leader = self.ask(f"STREAM.INFO.{name}")["cluster"]["leader"]
            metrics = self.site.get(int(leader[1:]) - 1, "/metrics", TIMEOUT)
            found = re.search(rf'dead_letters_held_messages{{stream="{name}"}} ([1-9]\d*)', metrics)
            held |= {name: int(found[1])} if found else {}
        return held

    def messages(self, stream: str) -> list[Json]:
        """As they are stored, with their times."""
        state = self.ask(f"STREAM.INFO.{stream}")["state"]
        seqs = range(max(state["first_seq"], 1), state["last_seq"] + 1)
        replies = self.request_all([(f"$JS.API.STREAM.MSG.GET.{stream}", f'{{"seq":{seq}}}', None) for seq in seqs])
        return [found["message"] for reply in replies if "message" in (found := json.loads(reply[5]))]

    def put_consumer(self, name: str, action: str, config: Json) -> Json:
        self.makes_letters |= DEAD_LETTER_STREAM in config.get("metadata", {})
        return super().put_consumer(name, action, config)

    def do_pull(self, step: Json) -> Json:
        if step.get("confirms_ack"):
            self.request_all([(self.deliveries[step["consumer"]][step["ack_index"]].ack_subject, "+ACK", None)])
        if "pending_at_most" in step:
            info = f"CONSUMER.INFO.S.{step['consumer']}"
            wait_until(
                TIMEOUT, "exhaustion", lambda: self.ask(info)["num_ack_pending"] <= step["pending_at_most"], 0.002
            )
        reply = super().do_pull(step)
        # The status for an incomplete batch depends on the number of replicas.
        return reply | {"end": [end["status"] for end in reply["end"] if end["status"][:3] not in ("404", "408")]}

    def do_read_all(self, step: Json) -> list[Json]:
        """Also reads the letters. Those of one message are in the order in which its consumers were created, which a
        migration changes. So their headers are sorted, and in a chain the order decides which of them moves on."""
        ignored = "Time|Position|Consumer|Deliveries" if "DEAD2" in self.streams else "Time|Position"
        found = super().do_read_all(step)
        for stream in self.streams[1:]:
            letters = self.messages(stream)
            headers = (re.sub(rf"Headwater-Dead-Letter-({ignored}): .*\r\n", "", headers_of(own)) for own in letters)
            contents = [[letter["seq"], letter["subject"], letter.get("data")] for letter in letters]
            found.append({stream: contents, "headers": sorted(headers)})
        return found

    def do_target(self, step: Json) -> None:
        self.target_replicas = min(step.get("replicas", 1), len(self.site.ports))
        if step["chain"] and "DEAD" not in self.streams:
            self.put_target(step, "CREATE", "DEAD2", "DEAD")
            # Its consumer must exist before the first letter arrives.
            self.put_target(step, "CREATE", "DEAD", "OTHER", max_msgs=2)
            config = {"durable_name": "chain", "ack_policy": "explicit", "metadata": {DEAD_LETTER_STREAM: "DEAD2"}}
            self.ask("CONSUMER.CREATE.DEAD.chain", {"stream_name": "DEAD", "config": config})
            self.streams += ["DEAD", "DEAD2"]
        verb, limit = "UPDATE" if "DEAD" in self.streams else "CREATE", 2 if "DEAD2" in self.streams else -1
        self.put_target(step, verb, "DEAD", "S" if step["open"] else "OTHER", max_msgs=limit)
        self.streams += ["DEAD"] if verb == "CREATE" else []
        self.takes_letters = step["open"]

    def put_target(self, step: Json, verb: str, name: str, source: str, **limits: int) -> None:
        # The headers that a letter inherits must have no effect.
        config = {"name": name, "allow_rollup_hdrs": True, "allow_msg_ttl": True, "duplicate_window": HOUR, **limits}
        metadata = {"headwater.dead_letters_from": source}
        if step.get("in_memory"):
            config, metadata = config | {"storage": "memory"}, metadata | {IN_MEMORY: "true"}
        self.ask(f"STREAM.{verb}.{name}", config | {"num_replicas": self.target_replicas, "metadata": metadata})

    def do_expire(self, step: Json) -> Json:
        config = step["merged"]
        reply = self.put_stream("UPDATE", config | {"max_age": 10**8, "duplicate_window": 10**8})
        if not reply and not config["sealed"]:
            self.until_gone(lambda headers: "Nats-TTL: never" not in headers)
        return reply | self.put_stream("UPDATE", config)

    def until_gone(self, expires: Callable[[str], bool]) -> None:
        """Waits until S has no message for whose headers `expires` is true."""
        wait_until(TIMEOUT, "expiry", lambda: not any(map(expires, map(headers_of, self.messages("S")))), 0.02)

    def do_drain(self, _step: Json) -> Json:
        self.acknowledge_all()
        return {name: self.drain(name) for name in self.deliveries}

    def acknowledge_all(self) -> None:
        self.request_all([(own.ack_subject, "+ACK", None) for known in self.deliveries.values() for own in known])

    def drain(self, consumer: str) -> list[int]:
        """Pulls and acknowledges until nothing comes. Returns the sequences."""
        seqs: list[int] = []
        while pulled := self.do_pull({"consumer": consumer, "batch": 1, "may_block": False})["messages"]:
            seqs.append(pulled[0]["seq"])
            self.request_all([(self.deliveries[consumer][-1].ack_subject, "+ACK", None)])
        return seqs

    def wait_for_next(self, consumer: str) -> list[int]:
        """Acknowledges the next message, if one comes soon. Returns its sequence."""
        pull = json.dumps({"batch": 1, "expires": 5 * 10**7})
        sid = self.request_many(f"$JS.API.CONSUMER.MSG.NEXT.S.{consumer}", pull)
        while not self.inboxes[sid]:
            self.receive()
        ack_subjects = [message[3] for message in self.unsubscribe(sid) if message[3]]
        self.request_all([(subject, "+ACK", None) for subject in ack_subjects])
        return [Delivery.parse(subject).seq for subject in ack_subjects]


def comparable(value: Json) -> Json:
    """Without what depends on the clock or the cluster, but with Headwater's settings."""
    if "err_code" in value:
        return {"err_code": value["err_code"]}
    kept = {key: item for key, item in value.items() if key not in CIRCUMSTANCES}
    if "metadata" in value:
        kept["metadata"] = {key: item for key, item in value["metadata"].items() if not key.startswith("_nats.")}
    return kept


def headers_of(message: Json) -> str:
    return base64.b64decode(message.get("hdrs", "")).decode()
