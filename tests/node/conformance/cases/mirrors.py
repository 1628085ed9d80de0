"""Mirrors and sources: which configurations are allowed, and what is copied."""

import base64
import re

from harness import Transcript

from .consuming import Json, case, eventually
from .retention import holds

# In a cluster, nats-server can take ten seconds to connect a new mirror.
SINGLE = ("single",)


def transforms(name: str, *pairs: tuple[str, str]) -> Json:
    return {"name": name, "subject_transforms": [{"src": src, "dest": dest} for src, dest in pairs]}


def shows(t: Transcript, stream: str, seqs: list[int]) -> None:
    """Logs the messages, without the word of the source header that each server generates."""
    holds(t, stream, seqs)
    for seq in seqs:
        message = t.api(f"STREAM.MSG.GET.{stream}", {"seq": seq}, log=False)["message"]
        headers = re.sub(rb"(Nats-Stream-Source: .*) \w+", rb"\1", base64.b64decode(message.get("hdrs", "")))
        t.log(f"{stream} {seq} {message['subject']} {headers!r} {message['data']}")


@case("mirrors/invalid-configurations", SINGLE)
def _(t: Transcript) -> None:
    t.stream("MO", max_msg_size=1000)
    t.stream("MA", sources=[{"name": "MX"}])
    origin = {"name": "MO"}
    conflicts: Json = {"subjects": ["x"], "sources": [origin], "first_seq": 5, "max_msg_size": 10}
    conflicts |= dict.fromkeys(["allow_msg_counter", "allow_atomic", "allow_batched", "allow_msg_schedules"], True)
    configs: list[Json] = [{"mirror": origin, field: value} for field, value in conflicts.items()]
    origins: list[Json] = [
        {"name": ""},
        {"name": "a.b"},
        {"name": "MX"},
        {"name": "MA"},
        {**transforms("MO", ("a", "b")), "filter_subject": "a"},
        transforms("MO", ("a..", "b")),
        transforms("MO", ("a.*", "b.*")),
        transforms("MO", ("a.*", "b"), ("a.a", "c")),
        {**origin, "consumer": {"name": "C"}},
        {**origin, "consumer": {"name": "C", "deliver_subject": "d"}, "opt_start_seq": 2},
    ]
    for invalid in origins:
        configs += [{"mirror": invalid}, {"sources": [invalid]}]
    for config in [*configs, {"sources": [origin, origin]}, {"sources": [origin], "max_msg_size": 10}]:
        t.check("rejected", "error" in t.api("STREAM.CREATE.MX", {"name": "MX", **config}))
    t.api("STREAM.UPDATE.MA", {"name": "MA", "mirror": origin})


@case("mirrors/filters-transforms-and-starts", SINGLE)
def _(t: Transcript) -> None:
    t.stream("MF", allow_direct=True)
    for n, token in enumerate("abcabc"):
        t.store(f"MF.{token}", f"m{n}", {"Nats-Msg-Id": str(n)} if n % 2 else None)
    t.must("STREAM.MSG.DELETE.MF", {"seq": 3})
    fifth = t.api("STREAM.MSG.GET.MF", {"seq": 5}, log=False)["message"]["time"]
    origins: list[tuple[Json, list[int]]] = [
        ({"name": "MF"}, [1, 2, 4, 5, 6]),
        ({"name": "MF", "filter_subject": "*.a"}, [1, 4]),
        (transforms("MF", ("*.a", "x.{{wildcard(1)}}"), ("MF.c", "")), [1, 4, 6]),
        ({"name": "MF", "opt_start_seq": 3}, [4, 5, 6]),
        ({"name": "MF", "opt_start_time": fifth}, [5, 6]),
    ]
    for n, (origin, _seqs) in enumerate(origins):
        t.json("mirror: ", t.stream(f"MFM{n}", subjects=[], mirror=origin)["config"])
        t.json("source: ", t.stream(f"MFS{n}", subjects=[], sources=[origin])["config"])
    for n, (_origin, seqs) in enumerate(origins):
        shows(t, f"MFM{n}", seqs)
        t.state(f"MFM{n}")
        shows(t, f"MFS{n}", list(range(1, len(seqs) + 1)))
        t.json("info: ", {**t.api(f"STREAM.INFO.MFS{n}", log=False)["sources"][0], "active": 0, "lag": 0})
    t.must("STREAM.UPDATE.MFM0", {"name": "MFM0", "subjects": ["promoted"]})
    t.publish("promoted", "next")


@case("mirrors/rollups", SINGLE)
def _(t: Transcript) -> None:
    t.stream("MR", allow_rollup_hdrs=True)
    t.stream("MRM", subjects=[], mirror={"name": "MR"}, allow_rollup_hdrs=True)
    t.stream("MRP", subjects=[], mirror={"name": "MR"})
    t.fill("MR.a", 2)
    holds(t, "MRM", [1, 2])
    holds(t, "MRP", [1, 2])
    t.store("MR.a", "all", {"Nats-Rollup": "sub"})
    holds(t, "MRM", [3])
    holds(t, "MRP", [1, 2, 3])


@case("mirrors/origins-keep-messages-until-copied", SINGLE)
def _(t: Transcript) -> None:
    for origin, retention in (("MW", "workqueue"), ("MI", "interest")):

        def consumers(stream: str = origin) -> object:
            return t.api(f"CONSUMER.NAMES.{stream}", log=False)["total"]

        t.stream(origin, retention=retention)
        t.stream(f"{origin}M", subjects=[], mirror={"name": origin})
        eventually(t, "consumers", consumers, 1)
        t.fill(f"{origin}.a", 3)
        holds(t, f"{origin}M", [1, 2, 3])
        eventually(t, "kept", lambda s=origin: t.api(f"STREAM.INFO.{s}", log=False)["state"]["messages"], 0)  # type: ignore[misc]
