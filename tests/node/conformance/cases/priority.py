"""Priority groups: overflow, pinned client and prioritized."""

import json
import time

from harness import Transcript
from lib.connection import Conn

from .consuming import (
    MS,
    SECOND,
    Json,
    advisory,
    case,
    configure,
    header,
    listener,
    prepare,
    receive,
    send_pull,
    silent,
    try_configs,
    waiting_pull,
)


def pinned_delivery(t: Transcript, conn: Conn, shown: str) -> str:
    """Logs the next delivery with `shown` in place of its pin id, and returns the id."""
    (message,) = receive(t, conn, 1, log=False)
    if pin := header(message, "Nats-Pin-Id"):
        t.check("the pin id is new", pin not in t.names)
        t.hide(pin, shown)
    t.show(message)
    return pin


@case("priority/invalid-configurations")
def _(t: Transcript) -> None:
    t.stream("GC")
    groups = [[], [""], ["a b"], ["a.b"], ["g" * 17], ["A-z_0/9="], ["a", "b"]]
    try_configs(
        t,
        "GC",
        [
            *({"priority_policy": "overflow", "priority_groups": names} for names in groups),
            {"priority_groups": ["g"]},
            {"priority_timeout": SECOND},
            {"priority_policy": "nonsense", "priority_groups": ["g"]},
            {"priority_policy": "pinned_client", "priority_groups": ["g"], "ack_policy": "none"},
            {"priority_policy": "overflow", "priority_groups": ["g"], "priority_timeout": SECOND},
        ],
    )


@case("priority/update")
def _(t: Transcript) -> None:
    t.stream("GU")
    configure(t, "GU", {})
    for policy, group in (("overflow", "g"), ("overflow", "h"), ("pinned_client", "h")):
        configure(t, "GU", {"priority_policy": policy, "priority_groups": [group]})
    configure(t, "GU", {})


@case("priority/invalid-requests")
def _(t: Transcript) -> None:
    t.stream("GR")
    bodies: list[Json] = [
        {"group": ""},
        {"group": "other"},
        {"min_pending": 1},
        {"min_ack_pending": 1},
        {"id": "x"},
        {"priority": 1},
        {"priority": 10},
        {"priority": -1},
    ]
    for policy in ("none", "overflow", "pinned_client", "prioritized"):
        t.consumer("GR", policy, priority_policy=policy, priority_groups=[] if policy == "none" else ["g"])
        for body in bodies:
            request = json.dumps({"batch": 1, "no_wait": True, "group": "g"} | body)
            status = t.c.request(f"$JS.API.CONSUMER.MSG.NEXT.GR.{policy}", request)[4]
            t.log(f"{policy} {body}: {status.decode().strip()!r}")
        t.api(f"CONSUMER.UNPIN.GR.{policy}", {"group": "g"})
    for group in ("", "other", "a b"):
        t.api("CONSUMER.UNPIN.GR.pinned_client", {"group": group})
    t.api("CONSUMER.UNPIN.GR.NOSUCH", {"group": "g"})
    t.api("CONSUMER.UNPIN.NOSUCH.C", {"group": "g"})


@case("priority/overflow-min-pending")
def _(t: Transcript) -> None:
    prepare(t, "GO", 5)
    configure(t, "GO", {"priority_policy": "overflow", "priority_groups": ["g"]})
    standby = waiting_pull(t, "GO", group="g", min_pending=4, batch=10)
    receive(t, standby, 2)
    silent(t, standby)
    t.fill("GO.x", 1, 6)
    receive(t, standby, 1)
    t.pull("GO", "C", {"batch": 3, "group": "g"}, most=3)
    t.api("CONSUMER.INFO.GO.C", only=("priority_groups", "num_waiting"))


@case("priority/overflow-min-ack-pending")
def _(t: Transcript) -> None:
    prepare(t, "GA", 5)
    t.consumer("GA", "C", priority_policy="overflow", priority_groups=["g"])
    # Either threshold is enough.
    standby = waiting_pull(t, "GA", group="g", min_ack_pending=2, min_pending=100)
    t.pull("GA", "C", {"batch": 1, "group": "g"}, most=1)
    silent(t, standby)
    t.pull("GA", "C", {"batch": 1, "group": "g"}, most=1)
    receive(t, standby, 1)


@case("priority/pinned-and-unpinned")
def _(t: Transcript) -> None:
    t.stream("GP")
    configure(t, "GP", {"priority_policy": "pinned_client", "priority_groups": ["g"]})
    pinned = listener(t, "$JS.EVENT.ADVISORY.CONSUMER.PINNED.GP.C")
    unpinned = listener(t, "$JS.EVENT.ADVISORY.CONSUMER.UNPINNED.GP.C")
    first, second = waiting_pull(t, "GP", group="g", batch=2), waiting_pull(t, "GP", group="g")
    t.fill("GP.x", 1)
    pin = pinned_delivery(t, first, "<first pin>")
    advisory(t, pinned)
    t.api("CONSUMER.INFO.GP.C", only=("priority_groups",))
    t.fill("GP.x", 1, 2)
    receive(t, first, 1)
    t.fill("GP.x", 1, 3)
    silent(t, second)
    t.pull("GP", "C", {"batch": 1, "group": "g", "id": "wrong"})
    send_pull(first, "GP", batch=1, group="g", id=pin)
    receive(t, first, 1)
    stale = waiting_pull(t, "GP", group="g", id=pin)
    t.api("CONSUMER.UNPIN.GP.C", {"group": "g"})
    advisory(t, unpinned)
    t.api("CONSUMER.INFO.GP.C", only=("priority_groups",))
    t.fill("GP.x", 1, 4)
    pinned_delivery(t, second, "<second pin>")
    t.fill("GP.x", 1, 5)
    receive(t, stale, 1)


@case("priority/pin-times-out")
def _(t: Transcript) -> None:
    prepare(t, "GT", 2)
    t.consumer("GT", "C", priority_policy="pinned_client", priority_groups=["g"], priority_timeout=500 * MS)
    unpinned = listener(t, "$JS.EVENT.ADVISORY.CONSUMER.UNPINNED.GT.C")
    started = time.monotonic()
    for shown in ("<first pin>", "<second pin>"):
        send_pull(t.c, "GT", batch=1, group="g")
        pinned_delivery(t, t.c, shown)
    t.took("the pin moved", started, 0.45, 3.0)
    advisory(t, unpinned)


@case("priority/lowest-number-first")
def _(t: Transcript) -> None:
    t.stream("GZ")
    configure(t, "GZ", {"priority_policy": "prioritized", "priority_groups": ["g"]})
    pulls = {priority: waiting_pull(t, "GZ", group="g", priority=priority, batch=2) for priority in (5, 9, 0)}
    for n, priority in enumerate((0, 0, 5, 5, 9, 9), 1):
        t.fill("GZ.x", 1, n)
        receive(t, pulls[priority], 1)
