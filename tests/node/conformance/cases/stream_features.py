"""TTLs, delete markers, first_seq, subject transforms, republishing, counters and schedules."""

import base64
import json
import time
from typing import Any

from harness import Transcript
from lib.connection import Timeout

from .consuming import case

SECOND = 1_000_000_000
SCHEDULE, TARGET = "Nats-Schedule", "Nats-Schedule-Target"
PAST, FUTURE = "@at 2020-01-01T00:00:00+01:00", "@at 2100-01-01T00:00:00Z"


def show(t: Transcript, stream: str, **query: object) -> None:
    """Logs a stored message, once it exists."""
    for _ in range(200):
        message = t.api(f"STREAM.MSG.GET.{stream}", query, log=False).get("message")
        if message:
            headers, payload = (base64.b64decode(message.get(key, "")) for key in ("hdrs", "data"))
            t.show(("HMSG", message["subject"], "", "", headers, payload))
            return
        time.sleep(0.05)
    raise Timeout(f"{stream} has no message for {query}")


def await_count(t: Transcript, stream: str, count: int) -> None:
    for _ in range(200):
        if t.api(f"STREAM.INFO.{stream}", log=False)["state"]["messages"] == count:
            t.state(stream, {"subjects_filter": ">"})
            return
        time.sleep(0.05)
    raise Timeout(f"{stream} does not reach {count} messages")


def configure(t: Transcript, verb: str, name: str, config: dict[str, Any]) -> bool:
    body = {"name": name, "subjects": [f"{name}.>"], "num_replicas": t.replicas, **config}
    return "error" not in t.api(f"STREAM.{verb}.{name}", body, only=["config"])


@case("features/configurations", modes=("single",))
def configurations(t: Transcript) -> None:
    marker, counter, schedules = "subject_delete_marker_ttl", "allow_msg_counter", "allow_msg_schedules"
    moved = {"subject_transform": {"src": "FC.>", "dest": "moved.>"}, "republish": {"src": ">", "dest": ">"}}
    configs: list[dict[str, Any]] = [
        {marker: -1},
        {marker: SECOND - 1},
        {marker: SECOND, "deny_purge": True},
        {marker: SECOND, "pedantic": True},
        {marker: SECOND, "pedantic": True, "allow_msg_ttl": True},
        {counter: True, "discard": "new"},
        {counter: True, "allow_msg_ttl": True},
        {counter: True, schedules: True},
        {counter: True, "retention": "interest"},
        {schedules: True},
        {schedules: True, "discard": "new"},
        {schedules: True, "pedantic": True},
        {"republish": {"dest": "out.>"}},
        {"republish": {"dest": "out.>"}, "pedantic": True},
        {"republish": {"dest": "FC.again.>"}},
        {"republish": {"dest": "out"}},
        {"republish": {"dest": ""}},
        {"republish": {"src": "FC.*", "dest": "out.$2"}},
        moved,
        {**moved, "pedantic": True},
        {"subject_transform": {"src": "a..b", "dest": "c"}},
    ]
    calls = "nope(1) wildcard() wildcard(1,2) wildcard(x) wildcard(2) left(1) split(1) partition() partition(2,3)"
    for dest in ["", "a..b", "a b", "a.*", "a.>", ">.a", "$2", *("{{" + call + "}}" for call in calls.split())]:
        configs.append({"subject_transform": {"src": "FC.*", "dest": dest}})
    for config in configs:
        if configure(t, "CREATE", "FC", config):
            t.must("STREAM.DELETE.FC")
    t.stream("FC")
    updates: list[dict[str, Any]] = [
        {counter: True},
        {marker: SECOND},
        {},
        {"allow_msg_ttl": True, schedules: True},
        {"allow_msg_ttl": True},
    ]
    for config in updates:
        configure(t, "UPDATE", "FC", config)


@case("features/first-seq")
def first_seq(t: Transcript) -> None:
    t.stream("FS", first_seq=2**40)
    t.state("FS")
    t.consumer("FS", "C")
    t.publish("FS.a", "x", {"Nats-Expected-Last-Sequence": 2**40 - 1})
    t.state("FS")
    t.pull("FS", "C", {"batch": 1}, most=1)


@case("features/transform", modes=("single",))
def transform(t: Transcript) -> None:
    t.stream("FT")
    cuts = ["left", "Right", "splitFromLeft", "SplitFromRight", "slicefromleft", "sliceFromRight"]
    calls = [" wildcard( 2 ) ", "partition(97)", "partition(97, 2, 1)", "partition(0,1)", "random(1)", "split(2,-)"]
    calls += [f"{cut}(1,{size})" for cut in cuts for size in (0, 2, 5)]
    dest = ".".join(["$KV.$1", *("{{" + call + "}}" for call in calls), ">"])
    configure(t, "UPDATE", "FT", {"subject_transform": {"src": "FT.*.x.*.>", "dest": dest}})
    for seq, subject in enumerate(["FT.abcde.x.-f--g-.h.i", "FT.abcdef.x.g.h", "FT.unmatched"], 1):
        for _ in range(2):
            t.publish(subject, "x", {"Nats-Expected-Last-Subject-Sequence": 0})
        show(t, "FT", seq=seq)


@case("features/republish")
def republish(t: Transcript) -> None:
    t.stream("FRC", allow_atomic=True)
    t.stream("FR", republish={"src": "FR.*", "dest": "FRC.$1"}, allow_atomic=True, max_msgs_per_subject=1)
    t.stream("FRH", republish={"src": "FRH.*", "dest": "FRC.$1", "headers_only": True})
    for subject, headers in [
        ("FR.a", None),
        ("FR.not.matched", None),
        ("FR.a", {"Nats-Msg-Id": "1"}),
        ("FR.a", {"Nats-Msg-Id": "1"}),
        ("FR.b", {"Nats-Batch-Id": "b", "Nats-Batch-Sequence": "1"}),
        ("FR.b", {"Nats-Batch-Id": "b", "Nats-Batch-Sequence": "2", "Nats-Batch-Commit": "1"}),
    ]:
        t.publish(subject, "body", headers)
    for seq in range(1, 5):
        show(t, "FRC", seq=seq)
    t.publish("FRH.a", "body")
    show(t, "FRC", seq=5)


@case("features/counters")
def counters(t: Transcript) -> None:
    t.stream("FN", allow_msg_counter=True, allow_atomic=True)
    for value in ["1", "+007", "-8", "-0", "9" * 50, "1", "1.5", "1_0", "0x1", "+", "+-1"]:
        t.publish("FN.a", "", {"Nats-Incr": value})
    t.publish("FN.a")
    t.publish("FN.a", "body", {"Nats-Incr": "1"})
    for name, value in [("Rollup", "sub"), ("Expected-Stream", "FN"), ("Msg-Id", "1"), ("Msg-Id", "1")]:
        t.publish("FN.a", "", {"Nats-Incr": "1", f"Nats-{name}": value})
    batch = {"Nats-Incr": "2", "Nats-Batch-Id": "b"}
    t.publish("FN.b", "", {**batch, "Nats-Batch-Sequence": "1"})
    t.publish("FN.b", "", {**batch, "Nats-Batch-Sequence": "2", "Nats-Batch-Commit": "1"})
    show(t, "FN", last_by_subj="FN.b")
    t.settle("FN")
    for node in range(3):
        conn = t.connect(node)
        for _ in range(20):
            conn.pub("FN.b", "", conn.new_reply(), {"Nats-Incr": "1"})
        t.json("pipelined: ", [json.loads(op[5])["val"] for op in conn.collect(5, most=20)])


@case("features/disabled", modes=("single",))
def disabled(t: Transcript) -> None:
    t.stream("FD", allow_msg_ttl=True)
    for headers in [
        {"Nats-Incr": "1"},
        {SCHEDULE: PAST},
        {SCHEDULE: "x"},
        {"Nats-Scheduler": "FD.b"},
        {TARGET: "FD.b"},
    ]:
        t.publish("FD.a", "", headers)


@case("features/ttl-and-markers")
def markers(t: Transcript) -> None:
    t.stream("FM", subject_delete_marker_ttl=2 * SECOND)
    t.stream("FA", subject_delete_marker_ttl=60 * SECOND, max_age=2 * SECOND)
    for ttl in ["0", "-1", "999ms", "soon"]:
        t.publish("FM.a", "x", {"Nats-TTL": ttl})
    t.publish("FM.raised", "x", {"Nats-TTL": "1s"})
    show(t, "FM", seq=1)
    t.publish("FM.kept", "x")
    t.publish("FM.kept", "x", {"Nats-TTL": "2"})
    t.publish("FM.purged", "", {"Nats-TTL": "2", "KV-Operation": "PURGE"})
    t.publish("FA.kept", "x", {"Nats-TTL": "never"})
    t.publish("FA.aged", "x")
    show(t, "FM", seq=5)
    show(t, "FA", seq=3)
    await_count(t, "FM", 1)
    await_count(t, "FA", 1)


@case("features/schedule-validation", modes=("single",))
def schedule_validation(t: Transcript) -> None:
    t.stream("FV", allow_msg_schedules=True)
    valid = {SCHEDULE: "0 0 0 29 2 *", TARGET: "FV.out"}
    for name, values in {
        SCHEDULE: [
            FUTURE,
            "@at noon",
            "@every 999ms",
            "@every 9h",
            "@yearly",
            "@often",
            "* * * * *",
            "60 * * * * *",
            "0 0 0 30 2 *",
            "0 0 0 L * *",
            "0 0 0 * * 7",
            "0 0 5-1 * * *",
            "*/0 * * * * *",
            "0 0 0 29/2 FEB ?",
        ],
        TARGET: ["FV.job", "FV.*", "elsewhere", ""],
        "Nats-Schedule-Source": ["FV.job", "FV.out", "FV.>", "elsewhere", "FV.in"],
        "Nats-Schedule-Time-Zone": ["UTC", "Mars/Olympus", ""],
        "Nats-Schedule-TTL": ["soon", "5s"],
        "Nats-Schedule-Rollup": ["all", "sub"],
        "Nats-Rollup": ["all", "sub"],
    }.items():
        for value in values:
            t.publish("FV.job", "", {**valid, name: value})
    t.publish("FV.job", "", {**valid, SCHEDULE: FUTURE, "Nats-Schedule-Time-Zone": "UTC"})
    t.publish("FV.plain", "x")
    t.publish("FV.out", "", {"Nats-Scheduler": "FV.job", "Nats-Schedule-Next": "later"})
    for scheduler in ["FV.out", "FV.*", "FV.plain", "FV.none", "FV.job"]:
        t.publish("FV.out", "", {"Nats-Scheduler": scheduler, "Nats-Schedule-Next": "purge"})
    t.state("FV", {"subjects_filter": ">"})


@case("features/schedules")
def scheduled_messages(t: Transcript) -> None:
    t.stream("FJ", allow_msg_schedules=True, allow_msg_ttl=True)
    t.store("FJ.sensor", "sampled", {"Unit": "C"})
    t.store("FJ.once", "replaced")
    once = {SCHEDULE: PAST, TARGET: "FJ.once", "Nats-Schedule-TTL": "1h", "Nats-Schedule-Rollup": "sub"}
    t.store("FJ.job", "own", {**once, "Nats-Msg-Id": "1", "Nats-Expected-Stream": "FJ", "Custom": "kept"})
    show(t, "FJ", seq=4)
    await_count(t, "FJ", 2)
    t.store("FJ.a", "own", {SCHEDULE: "@every 1s", TARGET: "FJ.every", "Nats-Schedule-Source": "FJ.sensor"})
    t.store("FJ.b", "own", {SCHEDULE: "* * * * * *", TARGET: "FJ.cron", "Nats-Schedule-Source": "FJ.none"})
    for subject in ["FJ.a", "FJ.every", "FJ.cron"]:
        show(t, "FJ", last_by_subj=subject)


@case("features/discard-new")
def discard_new(t: Transcript) -> None:
    t.stream(
        "FL", discard="new", max_msgs=3, max_msgs_per_subject=2, discard_new_per_subject=True, allow_rollup_hdrs=True
    )
    for key, rollup in [
        ("a", ""),
        ("a", ""),
        ("a", ""),
        ("a", "sub"),
        ("b", ""),
        ("c", ""),
        ("b", "sub"),
        ("d", "all"),
    ]:
        t.publish(f"FL.{key}", "x", {"Nats-Rollup": rollup} if rollup else None)
    t.stream(
        "FQ", retention="workqueue", discard="new", max_msgs=2, max_msgs_per_subject=1, discard_new_per_subject=True
    )
    t.consumer("FQ", "C")
    for key in "aabc":
        t.publish(f"FQ.{key}", "x")
    t.ack(t.pull("FQ", "C", {"batch": 1}, most=1, log=False)[0])
    await_count(t, "FQ", 1)
    t.publish("FQ.a", "x", {"Nats-Expected-Last-Subject-Sequence": 0})
