"""Counter streams with sources."""

import base64
import json
import re

from harness import Transcript

from .consuming import Json, case, eventually
from .mirrors import SINGLE, transforms


def counters(t: Transcript, name: str, *sources: Json, **config: object) -> None:
    t.stream(name, allow_msg_counter=True, sources=list(sources), **config)


def add(t: Transcript, subject: str, by: int) -> None:
    t.store(subject, "", {"Nats-Incr": f"{by:+}"})


def reaches(t: Transcript, subject: str, total: int, stream: str = "") -> None:
    """Waits for a total, and logs its message without the word of the source header that each server generates."""

    def newest() -> Json:
        api = f"STREAM.MSG.GET.{stream or subject.split('.')[0]}"
        message: Json = t.api(api, {"last_by_subj": subject}, log=False).get("message", {})
        return message

    eventually(t, subject, lambda: base64.b64decode(newest().get("data", "")), b'{"val":"%d"}' % total)
    message = newest()
    lines = base64.b64decode(message["hdrs"]).decode().split("\r\n")
    headers = sorted(re.sub(r"(Nats-Stream-Source: .*) \w+", r"\1", line) for line in lines[1:] if line)
    t.log(f"{message['seq']} {json.dumps(headers)}")


@case("sums/origins-increments-and-chains", SINGLE)
def _(t: Transcript) -> None:
    for origin in ("UA", "UB"):
        counters(t, origin)
    counters(t, "US", transforms("UA", ("UA.*", "US.n")), transforms("UB", ("UB.>", "US.>")))
    counters(t, "UT", {"name": "US"}, subject_transform={"src": "US.>", "dest": "UT.>"})
    t.stream("UP", subjects=[], sources=[{"name": "US"}])
    total = 0
    for subject, by in [("UA.x", 5), ("UB.n", 7), ("UA.y", -20), ("US.n", 100), ("UA.x", 0), ("UB.n", 10**30)]:
        add(t, subject, by)
        total += by
        reaches(t, "US.n", total)
        reaches(t, "UT.n", total)
    reaches(t, "US.n", total, "UP")
    t.publish("US.n", "", {"Nats-Incr": "1", "Nats-Counter-Sources": '{"UA":{"UA.x":"999"}}'})
    reaches(t, "US.n", total + 1)
    add(t, "UA.x", 1)
    reaches(t, "US.n", total + 2)


@case("sums/gaps-purges-and-removed-sources", SINGLE)
def _(t: Transcript) -> None:
    counters(t, "UG", max_msgs_per_subject=1)
    for by in (1, 2, 3):
        add(t, "UG.a", by)
    source = transforms("UG", ("UG.*", "UH.n"))
    counters(t, "UH", source)
    reaches(t, "UH.n", 6)
    add(t, "UG.b", 10)
    reaches(t, "UH.n", 16)
    t.must("STREAM.PURGE.UG", {"filter": "UG.a"})
    add(t, "UG.a", 1)
    reaches(t, "UH.n", 11)
    t.must("STREAM.PURGE.UH")
    add(t, "UG.b", 10)
    reaches(t, "UH.n", 20)
    config = t.api("STREAM.INFO.UH", log=False)["config"]
    t.must("STREAM.UPDATE.UH", {**config, "sources": []})
    add(t, "UH.n", 100)
    reaches(t, "UH.n", 120)
    add(t, "UG.b", 10)
    t.must("STREAM.UPDATE.UH", config)
    reaches(t, "UH.n", 130)


@case("sums/a-message-that-is-no-counter-stops-its-source", SINGLE)
def _(t: Transcript) -> None:
    counters(t, "UC")
    t.stream("UM", sources=[{"name": "UC"}])
    t.store("UM.plain", "text")
    add(t, "UC.n", 5)
    reaches(t, "UC.n", 5, "UM")
    counters(t, "UD")
    counters(t, "UN", {"name": "UM"}, {"name": "UD"})
    add(t, "UD.n", 1)
    reaches(t, "UD.n", 1, "UN")
    t.state("UN")
