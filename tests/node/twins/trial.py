"""Runs one program on both twins in lockstep, and compares the reply and the state after each step.

A journey may change only what it has declared. The trial then makes that change to both twins, and continues.
"""

import json
import re
import time
from datetime import UTC, datetime
from typing import Any

from compare import mismatches
from itinerary import DEAD_LETTER_STREAM, LINEARIZABLE, ORDER_KEY
from journeys import World, cli
from ledger import Ledger
from lib.processes import run
from lib.waiting import Failed, expect, poll
from programs import Json, Program
from twin import Twin

# Only states that never agree take this long.
SETTLE_TIMEOUT = 20.0
ID_HEADERS = ("Nats-Msg-Id", "Nats-Expected-Last-Msg-Id")


class Trial:
    """`run` raises `Failed` at the first difference."""

    def __init__(self, world: World, program: Program, timeout: float = SETTLE_TIMEOUT) -> None:
        self.world, self.program, self.timeout = world, program, timeout
        self.ledger = Ledger()
        # How many steps of the program were taken or skipped.
        self.length = 0
        # `arrived`, or `blocked` if the journey was refused for a good reason.
        self.outcome = "stayed"
        # Changes when the duplicate window may have lost ids, so that later publishes use new ones.
        self.id_suffix = ""
        # An R1 stream keeps its Raft log for a moment after a shrink or a move.
        self.may_have_raft_log = False

    def run(self) -> None:
        self.world.clear()
        self.stayer = Twin(self.world.home, 1)
        self.traveller = Twin(self.world.cluster, self.program[0].get("replicas", 1))
        try:
            for step in self.program:
                self.length += 1
                if step["op"] == "travel":
                    self.travel(step)
                elif step["op"] == "lag":
                    self.world.lag(self.traveller)
                elif step["op"] == "precopy":
                    self.world.migrate()
                else:
                    self.take(step)
                if self.traveller.site is self.world.nats:
                    break
        finally:
            for twin in (self.stayer, self.traveller):
                twin.conn.close()

    def take(self, unresolved: Json, compares: bool = True) -> None:
        step = self.resolve(unresolved)
        if step is not None:
            replies = [twin.run(step) for twin in (self.stayer, self.traveller)]
            if compares:
                differ("reply", *replies)
            self.ledger = self.ledger.after(step, replies[0], self.settle() if compares else self.stayer.state())

    def resolve(self, unresolved: Json) -> Json | None:
        step, config = self.ledger.resolve(unresolved), self.ledger.state["config"]
        if step is None:
            return None
        if step["op"] == "expire":
            self.id_suffix += "e"
            return step | {"merged": config}
        if step["op"] == "direct_get" and self.traveller.replicas > 1 and LINEARIZABLE not in config["metadata"]:
            # A follower may answer with older data.
            return None
        if "ack_index" in step and (self.traveller.replicas > 1 or self.may_have_raft_log):
            # An R1 stream frees an order key only once the ack is durable, and serves other keys meanwhile (ADR 76).
            step["confirms_ack"] = ORDER_KEY in self.ledger.config(step["consumer"]).get("metadata", {})
        if step["op"] == "ack" and ORDER_KEY in self.ledger.config(step["consumer"]).get("metadata", {}):
            # Likewise after a nak that exhausts a message, which is confirmed before the message is given up.
            exhausted = self.ledger.after_acks(step).naked - set(step["due"])
            pending = self.ledger.state["consumers"][step["consumer"]]["num_ack_pending"]
            step |= {"pending_at_most": pending - len(exhausted)} if exhausted else {}
        if step.get("config", {}).get("opt_start_time") == "now":
            step["config"]["opt_start_time"] = datetime.now(UTC).isoformat()
        for name in set(ID_HEADERS) & step.get("headers", {}).keys():
            step["headers"][name] += self.id_suffix
        return step

    def settle(self) -> Json:
        """The state on which both twins agree once they have finished their work."""
        deadline, pause, previous = time.monotonic() + self.timeout, 0.001, None
        while True:
            is_last_poll = time.monotonic() >= deadline
            try:
                states = self.stayer.state(), self.traveller.state()
                differ("", *states)
                expect(self.stayer.is_settled(states[0]), f"the twins do not settle: {states[0]}")
            except Failed:
                if is_last_poll:
                    raise
                time.sleep(pause := min(pause * 2, 0.1))
                continue
            # A letter can move on between the requests that make up one state.
            if not self.stayer.makes_letters or states[0] == previous:
                return states[0]
            previous = states[0]

    def travel(self, step: Json) -> None:
        journey, twin = step["journey"], self.traveller
        for name, info in self.ledger.state["consumers"].items():
            if may_restart(info["config"]):
                self.take({"op": "delete_consumer", "consumer": name})
        contents = {name: twin.messages(name) for name in twin.streams}
        if journey == "nats-server":
            self.travel_to_nats_server(contents)
            return
        # A message that expires between the copies of its stream and of its target becomes a letter twice.
        expires = step["ttl"] and not (twin.makes_letters and journey in ("backup", "nats-backup"))
        # A migration leaves out ephemeral consumers, so only the stayer's would turn it into a letter.
        configs = [info["config"] for info in self.ledger.state["consumers"].values()]
        has_ephemeral = any("durable_name" not in config for config in configs)
        expires = expires and not (twin.makes_letters and journey == "migrate" and has_ephemeral)
        if expires := expires and self.ledger.state["config"].get("allow_msg_ttl"):
            self.take({"op": "publish", "subject": "s.a.a", "headers": {"Nats-TTL": "1s"}}, compares=False)
            # A migration may or may not find this message, which replaces the stream's last id.
            self.id_suffix += "t"
        self.outcome, self.may_have_raft_log = "arrived", journey in ("resize", "move")
        declared = self.migrate(step, bool(expires)) if journey == "migrate" else []
        if journey != "migrate":
            getattr(self.world, journey.replace("-", "_"))(twin, step)
        self.await_expiry()
        for change in declared:
            self.take(change, compares=False)
        self.ledger = self.ledger.after(step, None, self.settle())
        for name, before in contents.items():
            after = {message["seq"]: message for message in twin.messages(name)}
            kept = [message for message in before if message["seq"] in after]
            differ(f"{name}.messages", kept, [after[message["seq"]] for message in kept])
        self.take({"op": "read_all"})

    def await_expiry(self) -> None:
        for twin in (self.stayer, self.traveller):
            twin.until_gone(lambda headers: "Nats-TTL: 1s" in headers)

    def migrate(self, step: Json, expires: bool) -> Program:
        """Returns the steps that undo the differences which the command has named."""
        report = self.world.migrate("--cut-over")
        if report["error"] and expires and self.traveller.makes_letters:
            # A message that expires into a letter fails the cut-over.
            self.await_expiry()
            self.ledger = self.ledger.after(step, None, self.settle())
            report = self.world.migrate("--cut-over")
        state = self.ledger.state
        ephemeral = [name for name, info in state["consumers"].items() if "durable_name" not in info["config"]]
        if report["error"]:
            blockers = [blocker for stream in report["streams"] for blocker in stream["blockers"]]
            reasons = ["dead letter"] if self.stayer.held() else []
            reasons += [
                f"consumer {name} has {len(unmatched)} unacknowledged"
                for name, own in self.ledger.consumers.items()
                if (unmatched := own.pending - self.ledger.matching(self.ledger.config(name)))
            ]
            if state["config"]["retention"] == "interest":
                reasons += [f"consumer {name} has no durable name" for name in ephemeral]
            is_justified = all(any(reason in blocker for reason in reasons) for blocker in blockers)
            expect(blockers and is_justified, f"the migration failed: {blockers or report['error']}")
            self.outcome = "blocked"
            return []
        self.world.arrive(self.traveller, self.world.abroad)
        notes = "\n".join(next(stream["notes"] for stream in report["streams"] if stream["name"] == "S"))
        self.id_suffix += "m" if "duplicate window" in notes else ""
        steps = []
        for name, info in state["consumers"].items():
            if name in ephemeral:
                expect("without a durable name" in notes, f"consumer {name} is left out without a note")
                steps.append({"op": "delete_consumer", "consumer": name})
            elif re.search(rf"consumer {name} (has|gave up) ", notes):
                self.check_nothing_skipped(name)
                # A reset takes each twin to its own ack floor, so those must agree. It keeps an initial set.
                is_lasts = info["config"]["deliver_policy"] == "last_per_subject"
                steps.append(
                    {"op": "delete_consumer" if is_lasts else "reset_consumer", "consumer": name, "request": {}}
                )
        return steps

    def check_nothing_skipped(self, consumer: str) -> None:
        ours, theirs = (twin.ask(f"CONSUMER.INFO.S.{consumer}") for twin in (self.stayer, self.traveller))
        is_expiring = self.ledger.state["config"].get("allow_msg_ttl")
        owed = ours["num_pending"] + ours["num_ack_pending"]
        expect(theirs["num_pending"] >= owed or is_expiring, f"consumer {consumer} skips messages: {ours}, {theirs}")

    def travel_to_nats_server(self, contents: dict[str, list[Json]]) -> None:
        """nats-server has rules of its own for further steps, so the trial only compares what is left to deliver."""
        world, twin, consumers = self.world, self.traveller, self.ledger.state["consumers"]
        paths = world.back_up_with_cli(twin)
        if world.has_logged("own format"):
            may_wait = any(info["config"]["max_deliver"] == 1 and info["num_pending"] for info in consumers.values())
            expect(self.ledger.state["held"] or may_wait, "the backup has Headwater's own format for no reason")
            self.outcome = "blocked"
            return
        if 0 < self.ledger.state["config"]["max_consumers"] < len(consumers):
            refusal = run(cli(world.nats, "restore", paths["S"], "--replicas=1"), code=1)
            expect("maximum consumers limit reached" in refusal, refusal)
            self.outcome = "blocked"
            return
        for path in paths.values():
            run(cli(world.nats, "restore", path, "--replicas=1"))
        world.arrive(twin, world.nats)
        self.outcome = "arrived"
        differ("held", self.ledger.state["held"], {})
        arrived = {name: twin.messages(name) for name in twin.streams}
        freed = self.freed_by_nats_server({own["seq"] for own in contents["S"]} - {own["seq"] for own in arrived["S"]})
        differ("messages", contents | {"S": [own for own in contents["S"] if own["seq"] not in freed]}, arrived)
        for name, info in consumers.items():
            self.compare_with_nats_server(name, info["config"])

    def freed_by_nats_server(self, missing: set[int]) -> set[int]:
        """The messages that it may remove in a restore. The deliveries would show if a consumer needed one."""
        retention, freed = self.ledger.state["config"]["retention"], set[int]()
        for name, own in self.ledger.consumers.items():
            if retention == "interest":
                # It frees superseded messages sooner.
                freed |= missing & own.skipped
            elif retention == "workqueue":
                skipped = missing & self.ledger.matching(self.ledger.config(name))
                warning = f"consumer {name} removes the messages that it skipped"
                warning += f" ({len(skipped)})" if skipped else ""
                expect(self.world.has_logged(warning) == bool(skipped), f"{skipped} are gone; warning: {warning}")
                freed |= skipped
        return freed

    def compare_with_nats_server(self, name: str, config: Json) -> None:
        consumer, twin = self.ledger.consumers[name], self.traveller
        # It delivers waiting messages as overdue ones, so they count as pending there.
        theirs = twin.ask(f"CONSUMER.INFO.S.{name}")["num_ack_pending"]
        expect(theirs >= self.ledger.state["consumers"][name]["num_ack_pending"], f"{name} has {theirs} pending")
        acks = [(delivery.ack_subject, "+ACK", None) for delivery in twin.deliveries[name]]
        self.stayer.request_all(acks)
        twin.request_all(acks)
        expected, found = sorted(self.stayer.drain(name)), list[int]()

        def is_drained() -> bool:
            # It miscounts what a `last_per_subject` consumer has left, and then ends a pull with `no_wait` early.
            while seqs := twin.wait_for_next(name):
                found.extend(seqs)
            info = twin.ask(f"CONSUMER.INFO.S.{name}")
            return set(found) >= set(expected) and not info["num_ack_pending"]

        poll(is_drained, self.timeout)
        if config["deliver_policy"] == "last_per_subject":
            # As from its own backups, it delivers superseded messages, but none before the first that is due.
            first = 0 if consumer.pending else min(expected, default=max(found, default=0) + 1)
            found = [seq for seq in found if seq in expected or seq < first or seq not in consumer.initial]
        differ(f"consumers.{name}.delivers", expected, sorted(found))
        for key, words in ((ORDER_KEY, "ignores its order key"), (DEAD_LETTER_STREAM, "makes no dead letters")):
            is_named = self.world.has_logged(f"consumer {name} {words}")
            expect(is_named or key not in config["metadata"], f"no warning names {key} of consumer {name}")


def may_restart(config: Json) -> bool:
    """Whether the manual lets this consumer start at an earlier message once its leader has changed."""
    return "durable_name" not in config and config["ack_policy"] == "none" and bool(config.get("mem_storage"))


def differ(path: str, stayed: Any, travelled: Any) -> None:
    """Raises `Failed` unless they are the same."""
    found = mismatches(stayed, travelled, path)
    lines = [f"{at}: {json.dumps(ours)} at home, {json.dumps(theirs)} away" for at, (ours, theirs) in found.items()]
    expect(not found, "\n  ".join(lines))
