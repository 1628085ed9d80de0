"""The tolerated differences from nats-server. docs/reference/compatibility.md declares each under the same name.

Each function returns the paths that its difference explains in one observation. Where Headwater's value follows from
the ledger, the function checks it, so that a tolerated path cannot hold just any value.
"""

from collections import Counter
from collections.abc import Callable, Iterator

from compare import Observation, Tolerance
from ledger import Ledger, filters, is_filtered, matches, publishes, stored
from lib.connection import header_block
from programs import HOUR, Json

Explains = Callable[[Observation], list[str]]
TOLERANCES: list[Tolerance] = []
DATA = ["stream", "consumers", "advisories"]
# No observation has this path: a tolerance returns it to end a program without explaining anything.
NOTHING = "nothing"
FULL = "maximum bytes exceeded"
REMOVED = "Unacknowledged message was deleted"
WORK_QUEUE_ERRORS = {10084, 10098, 10099, 10100, 10101}


def tolerate(*example: Json, diverges: bool = False, replicas: int = 1) -> Callable[[Explains], Explains]:
    def register(explains: Explains) -> Explains:
        TOLERANCES.append(Tolerance(explains.__name__.replace("_", "-"), explains, list(example), diverges, replicas))
        return explains

    return register


def stream(**config: object) -> Json:
    return {"op": "create_stream", "config": config}


def consumer(**config: object) -> Json:
    return {"op": "create_consumer", "consumer": "A", "config": config}


def update(**config: object) -> Json:
    return {"op": "update_stream", "config": config}


def change(**config: object) -> Json:
    return {"op": "update_consumer", "consumer": "A", "config": config}


def refilter(subject: str | None) -> Json:
    return change(filter_subject=subject)


def publish(subject: str, **fields: object) -> Json:
    return {"op": "publish", "subject": subject, **fields}


def burst(*subjects: str) -> Json:
    return {"op": "burst", "subjects": list(subjects)}


def pull(batch: int = 10) -> Json:
    return {"op": "pull", "consumer": "A", "batch": batch}


def ack(*kinds: str, back: int = 0) -> Json:
    return {"op": "ack", "consumer": "A", "deliveries": [back], "kinds": list(kinds)}


def request(op: str, **fields: object) -> Json:
    return {"op": op, "request": fields}


def consumers(seen: Observation) -> Iterator[tuple[str, Json, Json]]:
    """The name of each consumer that both servers have, and its info on nats-server and on Headwater."""
    for name, ours in seen.ours["consumers"].items():
        theirs = seen.theirs["consumers"].get(name, {})
        if "config" in theirs and "config" in ours:
            yield name, theirs, ours


def error(side: Json) -> Json:
    found: Json = side["reply"].get("error", {}) if isinstance(side["reply"], dict) else {}
    return found


def updated(seen: Observation, op: str) -> bool:
    return bool(seen.step["op"] == op and not error(seen.theirs) and not error(seen.ours))


def is_dropped(publish: Json, before: Ledger) -> bool:
    """Whether a publish goes to an interest stream, and no consumer matches it."""
    is_interest = before.state["config"]["retention"] == "interest"
    return is_interest and not any(
        matches(filters(before.config(name)), publish["subject"]) for name in before.consumers
    )


def holds_what_is_needed(seen: Observation) -> bool:
    """Whether Headwater has exactly those of nats-server's messages that an interest stream must keep."""
    messages = stored(seen.theirs) | stored(seen.ours)
    return stored(seen.ours) == {seq for seq in messages if seen.after.is_needed(seq, seen.after.subjects[seq])}


def is_purge(step: Json) -> bool:
    return step["op"] == "purge" or "Nats-Rollup" in step.get("headers", {})


def late_terms(seen: Observation, name: str, seq: int) -> int:
    """How often a message was terminated while it awaited no ack."""
    steps = ((step, before) for step, before, _ in seen.after.history() if step.get("consumer") == name)
    return sum(before.late_terms(step).count(seq) for step, before in steps)


def abandoned(before: Ledger, after: Ledger, step: Json, name: str) -> set[int]:
    """The messages that a step removed while the consumer awaited their acks."""
    if step["op"] in ("ack", "pull") or name not in before.consumers or name not in after.consumers:
        return set()
    return before.consumers[name].pending - stored(after.state)


def is_overtaken(seen: Observation, name: str) -> bool:
    """Whether the step removed a pending message of a consumer, and left an earlier one pending."""
    newest = max(abandoned(seen.before, seen.after, seen.step, name), default=0)
    return any(seq < newest for seq in seen.after.consumers[name].pending)


def advisories(seen: Observation, kind: str) -> Iterator[tuple[str, str, int, list[Json], list[Json]]]:
    """For each message whose advisories differ: their path, consumer and sequence, and those that only one side has."""
    theirs, ours = seen.theirs["advisories"], seen.ours["advisories"]
    for key in theirs | ours:
        if key.startswith(kind) and theirs.get(key) != ours.get(key):
            only_theirs, only_ours = list(theirs.get(key, [])), []
            for event in ours.get(key, []):
                only_theirs.remove(event) if event in only_theirs else only_ours.append(event)
            _, name, seq = key.split(":")
            yield f"advisories.{key}", name, int(seq), only_theirs, only_ours


# Streams


@tolerate(stream())
def unused_stream(seen: Observation) -> list[str]:
    theirs, ours = seen.theirs["stream"], seen.ours["stream"]
    if ours.get("last_seq") != 0 or ours["first_seq"] != 0 or "deleted" in ours:
        return []
    if theirs.get("deleted") == [0]:
        return ["stream.deleted", "stream.num_deleted"]
    return ["stream.first_seq"] if theirs.get("first_seq") == 1 else []


@tolerate(stream(), update(first_seq=7), diverges=True)
def first_seq_update(seen: Observation) -> list[str]:
    is_rejected = "can not change first sequence" in error(seen.ours).get("description", "")
    is_changed = is_rejected and seen.step["merged"].get("first_seq") != seen.before.state["config"].get("first_seq")
    return ["reply", "config", *DATA] if is_changed else []


@tolerate(stream(), burst("s.c"), request("purge", seq=9), diverges=True)
def purge_beyond_end(seen: Observation) -> list[str]:
    last = seen.before.state["stream"].get("last_seq", 0)
    is_beyond = updated(seen, "purge") and seen.step["request"].get("seq", 0) > last + 1
    is_raised = is_beyond and seen.theirs["stream"]["last_seq"] > last == seen.ours["stream"]["last_seq"]
    return ["stream.first_seq", "stream.last_seq", "consumers", "advisories"] if is_raised else []


@tolerate(
    stream(retention="interest"),
    consumer(filter_subject="s.c"),
    burst("s.a.a", "s.c", "s.a.a"),
    request("purge", seq=3),
    diverges=True,
)
def purge_before_gap(seen: Observation) -> list[str]:
    before, ours = seen.before.state["stream"], seen.ours["stream"]
    if not updated(seen, "purge") or not 0 < seen.step["request"].get("seq", 0) <= ours["last_seq"]:
        return []
    is_emptied = before["messages"] and not ours["messages"] and ours["first_seq"] == ours["last_seq"] + 1
    return ["stream.first_seq", "stream.deleted", "stream.num_deleted"] if is_emptied else []


@tolerate(stream(max_bytes=50), publish("s.c", size=70), diverges=True)
def larger_than_stream(seen: Observation) -> list[str]:
    if seen.step["op"] != "publish" or error(seen.ours).get("description") != FULL:
        return []
    headers = seen.step.get("headers")
    size = len(seen.step["subject"]) + seen.step.get("size", 4) + (len(header_block(headers)) if headers else 0)
    overhead = 16 if seen.ours["config"]["storage"] == "memory" else 34 if headers else 30
    if size + overhead <= seen.ours["config"]["max_bytes"] or error(seen.theirs) == error(seen.ours):
        return []
    return ["reply.error"] if error(seen.theirs) else ["reply", *DATA]


@tolerate(
    stream(discard="new", max_bytes=60, max_msgs_per_subject=1), publish("s.c", size=0), publish("s.c"), diverges=True
)
def larger_replacement(seen: Observation) -> list[str]:
    config, counts = seen.ours["config"], Counter(seen.before.state["stream"].get("subjects", {}))
    both = zip(publishes(seen.step, seen.theirs["reply"]), publishes(seen.step, seen.ours["reply"]), strict=True)
    for (subject, theirs), (_, ours) in both:
        if theirs != ours:
            is_accepted = theirs.get("error", {}).get("description") == FULL and "error" not in ours
            fits = seen.ours["stream"]["bytes"] <= config["max_bytes"]
            return (
                ["reply", *DATA]
                if is_accepted and fits and 0 < config["max_msgs_per_subject"] <= counts[subject]
                else []
            )
        counts[subject] += "error" not in ours
    return []


@tolerate(
    stream(max_msgs=2, allow_rollup_hdrs=True),
    burst("s.c", "s.a.a"),
    publish("s.a.a", headers={"Nats-Rollup": "sub"}),
    diverges=True,
)
def rollup_at_limit(seen: Observation) -> list[str]:
    if not is_purge(seen.step) or not updated(seen, "publish") or not stored(seen.theirs) < stored(seen.ours):
        return []
    config, ours = seen.ours["config"], seen.ours["stream"]
    limits = [(ours["messages"], config["max_msgs"]), (ours["bytes"], config["max_bytes"])]
    fits = [used <= limit for used, limit in limits if limit > 0]
    are_oldest = max(stored(seen.ours) - stored(seen.theirs)) < min(stored(seen.theirs), default=0)
    return DATA if fits and all(fits) and are_oldest and ours["subjects"][seen.step["subject"]] == 1 else []


@tolerate(
    stream(discard="new", discard_new_per_subject=True, max_msgs_per_subject=2),
    burst("s.c", "s.c"),
    update(max_msgs_per_subject=1),
    diverges=True,
)
def lower_subject_limit(seen: Observation) -> list[str]:
    config, counts = seen.ours["config"], seen.ours["stream"].get("subjects", {})
    if not updated(seen, "update_stream") or not config.get("discard_new_per_subject"):
        return []
    return DATA if max(counts.values(), default=0) > config["max_msgs_per_subject"] else []


@tolerate(stream(), publish("s.c", headers={"Nats-TTL": "soon"}))
def ttl_check(seen: Observation) -> list[str]:
    if "Nats-TTL" not in seen.step.get("headers", {}) or error(seen.theirs).get("err_code") not in (10165, 10166):
        return []
    return ["reply"] if error(seen.ours) or seen.ours["reply"].get("duplicate") else []


@tolerate(stream(), update(sealed=True), request("delete", seq=1))
def first_error(seen: Observation) -> list[str]:
    theirs, ours = error(seen.theirs), error(seen.ours)
    if not theirs or not ours:
        return []
    if seen.step["op"] == "delete":
        is_missing = seen.step["request"].get("seq") not in stored(seen.before.state)
        return ["reply.error"] if is_missing and theirs["err_code"] == 10109 else []
    if (theirs["err_code"] in WORK_QUEUE_ERRORS) != (ours["err_code"] in WORK_QUEUE_ERRORS):
        return ["reply.error"]
    are_fixed_fields = all(found["description"].endswith("can not be updated") for found in (theirs, ours))
    return ["reply.error.description"] if are_fixed_fields and len(seen.step["config"]) > 1 else []


@tolerate(stream(storage="memory"), request("delete", seq=1))
def delete_error(seen: Observation) -> list[str]:
    if seen.step["op"] != "delete" or seen.step["request"].get("seq") in stored(seen.before.state):
        return []
    return (
        ["reply.error"] if {error(side).get("err_code") for side in (seen.theirs, seen.ours)} <= {10043, 10057} else []
    )


@tolerate(
    stream(allow_direct=True, storage="memory"), burst("s.c"), request("direct_get", multi_last=["s.c"], up_to_seq=2)
)
def snapshot_beyond_end(seen: Observation) -> list[str]:
    is_beyond = seen.step.get("request", {}).get("up_to_seq", 0) > seen.ours["stream"].get("last_seq", 0)
    if not is_beyond or seen.ours["config"]["storage"] != "memory":
        return []
    return ["reply"] if seen.ours["reply"][0].get("status") == "404 No Results" else []


# Retention


@tolerate(stream(retention="interest"), publish("s.c", headers={"Nats-TTL": "soon"}), diverges=True)
def dropped_invalid_ttl(seen: Observation) -> list[str]:
    is_invalid = seen.step.get("headers", {}).get("Nats-TTL") == "soon"
    is_rejected = error(seen.ours).get("err_code") in (10165, 10166) and not error(seen.theirs)
    return ["reply", *DATA] if is_invalid and is_rejected and is_dropped(seen.step, seen.before) else []


@tolerate(
    stream(retention="interest"),
    publish("s.c", headers={"Nats-Msg-Id": "x"}),
    update(duplicate_window=HOUR // 2),
    # nats-server forgets the id on a timer that fires at once.
    *[request("get", seq=1)] * 20,
    publish("s.c", headers={"Nats-Msg-Id": "x"}),
    diverges=True,
)
def dropped_id(seen: Observation) -> list[str]:
    before = seen.before.state["config"].get("duplicate_window")
    if not updated(seen, "update_stream") or seen.ours["config"]["duplicate_window"] == before:
        return []
    steps = ((step, ledger) for step, ledger, _ in seen.after.history() if "Nats-Msg-Id" in step.get("headers", {}))
    return [NOTHING] if any(is_dropped(step, ledger) for step, ledger in steps) else []


@tolerate(stream(), consumer(filter_subject="s.c"), burst("s.a.a"), update(retention="interest"), diverges=True)
def unneeded_messages(seen: Observation) -> list[str]:
    is_change = updated(seen, "update_stream") or updated(seen, "reset_consumer")
    if not is_change or seen.ours["config"]["retention"] != "interest" or not stored(seen.theirs) > stored(seen.ours):
        return []
    return DATA if holds_what_is_needed(seen) else []


@tolerate(
    stream(retention="interest"),
    consumer(deliver_policy="by_start_sequence", opt_start_seq=2),
    burst("s.c"),
    diverges=True,
)
def before_consumer_start(seen: Observation) -> list[str]:
    if seen.ours["config"].get("retention") != "interest":
        return []
    passed_over = {
        reply["seq"]
        for subject, reply in publishes(seen.step, seen.ours["reply"])
        if reply.get("seq", 0) > seen.before.state["stream"]["last_seq"]
        and not is_dropped({"subject": subject}, seen.before)
        and not seen.before.is_needed(reply["seq"], subject)
    }
    return ["reply", *DATA] if passed_over and not passed_over & stored(seen.ours) else []


@tolerate(stream(), consumer(ack_policy="none"), update(retention="interest"), burst("s.c"), pull(), diverges=True)
def unacked_after_change(seen: Observation) -> list[str]:
    if (
        seen.step["op"] != "pull"
        or not seen.ours["reply"]["messages"]
        or seen.ours["config"]["retention"] != "interest"
    ):
        return []
    name = seen.step["consumer"]
    ledgers = (before for _, before, _ in seen.after.history() if name in before.consumers)
    is_older = any(ledger.state["config"]["retention"] == "limits" for ledger in ledgers)
    if not is_older or seen.after.config(name)["ack_policy"] != "none":
        return []
    return ["stream"] if holds_what_is_needed(seen) else []


@tolerate(stream(retention="interest"), consumer(), burst("s.c"), pull(), refilter("s.a.a"), diverges=True)
def narrowed_filter(seen: Observation) -> list[str]:
    if not updated(seen, "update_consumer"):
        return []
    name = seen.step["consumer"]
    excluded = set(seen.after.consumers[name].unacked) - seen.after.matching(seen.after.config(name))
    if excluded and seen.ours["config"]["retention"] == "interest":
        return DATA if holds_what_is_needed(seen) else []
    return [NOTHING] if excluded else []


@tolerate(
    stream(retention="workqueue"),
    consumer(filter_subject="s.c"),
    burst("s.a.a", "s.c"),
    pull(),
    refilter("s.>"),
    diverges=True,
)
def widened_work_queue(seen: Observation) -> list[str]:
    if not updated(seen, "update_consumer") or seen.ours["config"]["retention"] != "workqueue":
        return []
    name = seen.step["consumer"]
    ours, matching = seen.ours["consumers"][name], seen.after.matching(seen.after.config(name))
    added = matching - seen.before.matching(seen.before.config(name)) - set(seen.after.consumers[name].unacked)
    ahead = seen.after.ahead(name)
    is_complete = added - ahead and ours["num_pending"] == len(added | ahead)
    return [f"consumers.{name}.{key}" for key in ("num_pending", "ack_floor", "delivered")] if is_complete else []


# Consumers


@tolerate(stream(), consumer(filter_subject="s.c"), burst("s.c", "s.a.a"), pull(), refilter("s.>"), diverges=True)
def widened_filter(seen: Observation) -> list[str]:
    if not updated(seen, "update_consumer"):
        return []
    name = seen.step["consumer"]
    theirs, ours = (side["consumers"][name] for side in (seen.theirs, seen.ours))
    is_widened = seen.after.matching(ours["config"]) - seen.before.matching(seen.before.config(name))
    differs = theirs["num_pending"] != ours["num_pending"] == seen.after.undelivered(name)
    return [f"consumers.{name}.{key}" for key in ("num_pending", "delivered")] if is_widened and differs else []


@tolerate(stream(), consumer(filter_subject="s.c"), refilter(None), burst("s.c"), diverges=True)
def removed_filter(seen: Observation) -> list[str]:
    if not updated(seen, "update_consumer"):
        return []
    name = seen.step["consumer"]
    if not is_filtered(seen.before.config(name)) or is_filtered(seen.after.config(name)):
        return []
    return [f"consumers.{name}.num_pending"]


@tolerate(
    stream(), consumer(), burst("s.c"), pull(), ack("-NAK"), request("purge", filter="s.a.a"), pull(), diverges=True
)
def nak_around_purge(seen: Observation) -> list[str]:
    if not is_purge(seen.step) or error(seen.ours):
        return []
    is_affected = (history.naked or is_overtaken(seen, name) for name, history in seen.after.consumers.items())
    return [NOTHING] if any(is_affected) else []


@tolerate(
    stream(),
    consumer(),
    burst("s.c", "s.c"),
    pull(),
    ack("-NAK", back=1),
    ack("-NAK"),
    pull() | {"max_bytes": 10},
    pull(),
    diverges=True,
)
def redelivery_too_large(seen: Observation) -> list[str]:
    if seen.step["op"] != "pull" or len(seen.after.consumers[seen.step["consumer"]].naked) < 2:
        return []
    return [NOTHING] if any("Exceeds MaxBytes" in end["status"] for end in seen.ours["reply"]["end"]) else []


@tolerate(stream(), consumer(), burst("s.c"), pull(), ack("-NAK"), change(max_deliver=1), diverges=True)
def give_up_time(seen: Observation) -> list[str]:
    if not updated(seen, "update_consumer"):
        return []
    name = seen.step["consumer"]
    exhausted = [seq for seq in seen.after.consumers[name].naked if seen.after.is_last_delivery(name, seq)]
    counts = [f"consumers.{name}.{key}" for key in ("ack_floor", "num_ack_pending", "num_redelivered")]
    return counts + [f"advisories.MAX_DELIVERIES:{name}:{seq}" for seq in exhausted] if exhausted else []


@tolerate(
    stream(),
    consumer(ack_policy="all"),
    burst("s.c", "s.c"),
    pull(),
    ack("-NAK", back=1),
    pull(),
    ack("+ACK"),
    ack("+ACK", back=1),
    diverges=True,
)
def ack_all_of_redelivery(seen: Observation) -> list[str]:
    if seen.step["op"] not in ("ack", "pull") or seen.before.config(seen.step["consumer"])["ack_policy"] != "all":
        return []
    name = seen.step["consumer"]
    history = seen.before.consumers[name]
    indexes = seen.step.get("indexes", [seen.step["ack_index"]] if "ack_index" in seen.step else [])
    passes_later_message = any(
        earlier["seq"] > history.deliveries[index]["seq"] and earlier["seq"] in history.pending
        for index in indexes
        for earlier in history.deliveries[:index]
    )
    settles = any(not kind.startswith(("-NAK", "+WPI")) for _, kind in seen.before.acks(seen.step))
    if not passes_later_message or not settles:
        return []
    is_right = seen.ours["consumers"][name]["num_ack_pending"] == len(seen.after.consumers[name].pending)
    return DATA if is_right and len(indexes) > 1 else [NOTHING]


@tolerate(
    stream(), consumer(filter_subject="s.a.*"), burst("s.a.b"), pull(), request("purge", filter="s.*.b"), diverges=True
)
def purged_but_pending(seen: Observation) -> list[str]:
    paths = []
    for name, theirs, ours in consumers(seen) if is_purge(seen.step) else ():
        removed = abandoned(seen.before, seen.after, seen.step, name)
        is_right = ours["num_ack_pending"] == len(seen.after.consumers[name].pending)
        if is_right and 0 < theirs["num_ack_pending"] - ours["num_ack_pending"] <= len(removed):
            paths += [f"consumers.{name}.{key}" for key in ("num_ack_pending", "num_redelivered")]
    return paths


@tolerate(stream(), consumer(filter_subjects=["s.a.*", "s.*.b"]), burst("s.b.a", "s.a.b"), diverges=True)
def overlapping_filters(seen: Observation) -> list[str]:
    changed = [subject for subject, reply in publishes(seen.step, seen.ours["reply"]) if reply.get("seq")]
    changed += [seen.before.subjects[seq] for seq in stored(seen.before.state) - stored(seen.ours)]
    paths = []
    for name, _, ours in consumers(seen):
        patterns = filters(ours["config"])
        is_counted_twice = any(sum(matches([pattern], subject) for pattern in patterns) > 1 for subject in changed)
        if is_counted_twice and ours["num_pending"] == seen.after.undelivered(name):
            paths += [f"consumers.{name}.num_pending"]
            paths += [
                f"advisories.MSG_TERMINATED:{name}:{seq}" for seq in abandoned(seen.before, seen.after, seen.step, name)
            ]
    return paths


@tolerate(stream(), burst("s.c", "s.c"), request("delete", seq=2), consumer(deliver_policy="last"), diverges=True)
def deliver_last(seen: Observation) -> list[str]:
    if not updated(seen, "create_consumer") or seen.step["config"].get("deliver_policy") != "last":
        return []
    name, remaining = seen.step["consumer"], stored(seen.ours)
    if not remaining or seen.ours["stream"]["last_seq"] in remaining or is_filtered(seen.after.config(name)):
        return []
    is_right = seen.after.ahead(name) == {max(remaining)} and seen.ours["consumers"][name]["num_pending"] == 1
    return [f"consumers.{name}.{key}" for key in ("delivered", "num_pending")] if is_right else []


@tolerate(stream(retention="interest"), consumer(filter_subject="s.c"), burst("s.a.a"))
def delivered_position(seen: Observation) -> list[str]:
    paths = []
    for name, theirs, ours in consumers(seen):
        low, high = sorted(side["delivered"]["stream_seq"] for side in (theirs, ours))
        if low < high and not any(low < seq <= high for seq in seen.after.matching(ours["config"])):
            paths.append(f"consumers.{name}.delivered.stream_seq")
    return paths


@tolerate(stream(), consumer(filter_subject="s.c"), burst("s.a.a", "s.c"), pull())
def ack_floor(seen: Observation) -> list[str]:
    paths = []
    for name, _, ours in consumers(seen):
        history, floor = seen.after.consumers[name], ours["delivered"]
        if history.pending:
            first = next(message for message in history.deliveries if message["seq"] == min(history.pending))
            floor = {"consumer_seq": first["consumer_seq"] - 1, "stream_seq": first["seq"] - 1}
        if ours["ack_floor"] == floor:
            paths.append(f"consumers.{name}.ack_floor")
    return paths


@tolerate(
    stream(),
    consumer(filter_subject="s.c"),
    burst("s.c", "s.c", "s.c", "s.a.b"),
    request("purge", keep=3),
    diverges=True,
)
def pending_count(seen: Observation) -> list[str]:
    paths = []
    for name, theirs, ours in consumers(seen):
        is_reset = updated(seen, "reset_consumer") and seen.step["consumer"] == name
        is_beyond_end = is_reset and ours["delivered"]["stream_seq"] > seen.ours["stream"]["last_seq"]
        is_wrong = (is_purge(seen.step) or is_reset) and theirs["num_pending"] != ours["num_pending"]
        if (is_beyond_end or is_wrong) and ours["num_pending"] == seen.after.undelivered(name):
            paths.append(f"consumers.{name}.num_pending")
    return paths


@tolerate(
    stream(),
    burst("s.c", "s.a.a"),
    consumer(deliver_policy="last_per_subject", filter_subject="s.>"),
    request("delete", seq=1),
    pull(),
    diverges=True,
)
def last_per_subject_removal(seen: Observation) -> list[str]:
    removed = stored(seen.before.state) - stored(seen.ours)
    return [
        f"consumers.{name}.num_pending"
        for name in seen.before.consumers
        if removed and removed & seen.before.ahead(name) & seen.before.consumers[name].initial
    ]


@tolerate(
    stream(max_msgs=1),
    consumer(),
    burst("s.c", "s.c"),
    {"op": "reset_consumer", "consumer": "A", "request": {}},
    diverges=True,
)
def reset_to_floor(seen: Observation) -> list[str]:
    if not updated(seen, "reset_consumer") or seen.step["request"] or seen.theirs["reply"] == seen.ours["reply"]:
        return []
    name, start = seen.step["consumer"], seen.ours["reply"]["reset_seq"]
    floor = seen.before.state["consumers"][name]["ack_floor"]["stream_seq"]
    repeated = [seq for seq in seen.after.matching(seen.after.config(name)) if start <= seq <= floor]
    return ["reply.reset_seq", f"consumers.{name}"] if start <= floor + 1 and not repeated else []


@tolerate(stream(), consumer(max_ack_pending=1), burst("s.c", "s.c"), pull())
def no_wait_at_limit(seen: Observation) -> list[str]:
    if not seen.step.get("may_block") or seen.theirs["reply"].get("end") != []:
        return []
    ours = seen.ours["consumers"][seen.step["consumer"]]
    is_full = ours["num_ack_pending"] >= ours["config"]["max_ack_pending"]
    return (
        ["reply.end"] if is_full and [end["status"] for end in seen.ours["reply"]["end"]] == ["404 No Messages"] else []
    )


@tolerate(stream(), consumer(), burst("s.c"), pull(), replicas=3)
def no_wait_replicated(seen: Observation) -> list[str]:
    if seen.replicas == 1 or seen.step["op"] not in ("ack", "pull") or not seen.ours["reply"].get("messages"):
        return []
    ends = [[end["status"] for end in side["reply"]["end"]] for side in (seen.theirs, seen.ours)]
    if ends[0] not in (["404 No Messages"], []) or ends[1] != ["408 Request Timeout"]:
        return []
    missing = seen.step["batch"] - len(seen.ours["reply"]["messages"])
    return ["reply.end"] if seen.ours["reply"]["end"][0]["headers"]["Nats-Pending-Messages"] == str(missing) else []


@tolerate(stream(), consumer(max_deliver=1), burst("s.c"), pull(), ack("-NAK"))
def redelivered_count(seen: Observation) -> list[str]:
    paths = []
    for name, _, ours in consumers(seen):
        history = seen.after.consumers[name]
        expected = history.given_up | {seq for seq, count in history.unacked.items() if count > 1}
        if ours["config"]["max_deliver"] == 1 and ours["num_redelivered"] == len(expected):
            paths.append(f"consumers.{name}.num_redelivered")
    return paths


@tolerate(stream(), consumer(ack_policy="all"), burst("s.c", "s.c"), pull(), request("delete", seq=2), diverges=True)
def removal_under_ack_all(seen: Observation) -> list[str]:
    paths = []
    for name, _, ours in consumers(seen):
        is_right = ours["num_ack_pending"] == len(seen.after.consumers[name].pending)
        if ours["config"]["ack_policy"] == "all" and is_right and is_overtaken(seen, name):
            paths += [f"consumers.{name}"] if seen.ours["config"]["retention"] == "limits" else DATA
    return paths


# Advisories


@tolerate(stream(), consumer(), burst("s.c"), pull(), ack("+ACK"), ack("+TERM"))
def repeated_term(seen: Observation) -> list[str]:
    return [
        path
        for path, name, seq, only_theirs, only_ours in advisories(seen, "MSG_TERMINATED")
        if not only_ours and len(only_theirs) <= late_terms(seen, name, seq)
    ]


@tolerate(stream(), consumer(), burst("s.c"), pull(), ack("-NAK"), pull(), ack("+TERM", back=1))
def advisory_of_redelivery(seen: Observation) -> list[str]:
    paths = []
    for path, name, seq, only_theirs, only_ours in advisories(seen, "MSG_"):
        ledgers = (before for _, before, _ in seen.after.history() if name in before.consumers)
        count = max((ledger.consumers[name].unacked.get(seq, 0) for ledger in ledgers), default=0)
        late = late_terms(seen, name, seq) if "TERMINATED" in path else 0
        is_complete = 0 <= len(only_theirs) - len(only_ours) <= late
        if count > 1 and is_complete and all(1 < event["deliveries"] <= count for event in only_ours):
            paths.append(path)
    return paths


@tolerate(stream(), consumer(), burst("s.c", "s.c"), pull(), request("purge"))
def purge_advisory(seen: Observation) -> list[str]:
    paths = []
    for path, name, seq, _, only_ours in advisories(seen, "MSG_TERMINATED"):
        purges = (
            abandoned(before, after, step, name) for step, before, after in seen.after.history() if is_purge(step)
        )
        if [event.get("reason") for event in only_ours] == [REMOVED] and any(seq in removed for removed in purges):
            paths.append(path)
    return paths
