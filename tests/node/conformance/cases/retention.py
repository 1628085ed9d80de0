"""Work-queue and interest retention: which consumers are allowed, and when messages are removed."""

from harness import Transcript

from .consuming import (
    MS,
    Json,
    advisory,
    await_info,
    case,
    configure,
    eventually,
    fetch,
    info,
    listener,
    prepare,
    receive,
    try_configs,
)


def holds(t: Transcript, stream: str, expected: list[int]) -> None:
    """Checks that the stream ends up with exactly these sequences."""

    def sequences() -> list[int]:
        state = t.api(f"STREAM.INFO.{stream}", {"deleted_details": True}, log=False)["state"]
        return [seq for seq in range(state["first_seq"], state["last_seq"] + 1) if seq not in state.get("deleted", [])]

    t.settle(stream)
    eventually(t, "stored", sequences, expected)


def interest_stream(t: Transcript, stream: str, messages: int, **consumers: Json) -> None:
    t.stream(stream, retention="interest")
    for name, config in consumers.items():
        t.consumer(stream, name, **config)
    t.settle(stream)
    t.fill(f"{stream}.{{n}}", messages)
    t.settle(stream)


@case("retention/workqueue-invalid-consumers")
def _(t: Transcript) -> None:
    t.stream("WI", retention="workqueue")
    try_configs(
        t,
        "WI",
        [
            {"ack_policy": "all"},
            {"ack_policy": "none"},
            {"ack_policy": "none", "deliver_subject": "to.WI"},
            {"ack_policy": "all", "deliver_subject": "to.WI"},
            {"deliver_policy": "last"},
            {"deliver_policy": "by_start_sequence", "opt_start_seq": 1},
            {"num_replicas": 1},
        ],
    )


@case("retention/workqueue-filters-are-disjoint")
def _(t: Transcript) -> None:
    t.stream("WF", retention="workqueue")
    configure(t, "WF", {"filter_subject": "WF.a.*"}, "A")
    for n, subject in enumerate(("", "WF.a.*", "WF.a.x", "WF.*.x", "WF.>")):
        configure(t, "WF", {"filter_subject": subject}, f"X{n}")
    configure(t, "WF", {"filter_subjects": ["WF.b", "WF.a.x"]}, "X")
    configure(t, "WF", {"filter_subjects": ["WF.b", "WF.a"]}, "B")
    configure(t, "WF", {"filter_subject": "WF.a.>"}, "A")
    # In a cluster, nats-server accepts an update that makes two filters overlap.
    if t.mode == "single":
        configure(t, "WF", {"filter_subject": "WF.b"}, "A")
    t.log(f"the filter of A: {info(t, 'WF', 'A')['config']['filter_subject']}")


@case("retention/workqueue-removal")
def _(t: Transcript) -> None:
    prepare(t, "WR", 5, retention="workqueue")
    t.consumer("WR", "C")
    for message, verb in zip(fetch(t, "WR", 4), ("+WPI", "+ACK", "-NAK", "+TERM"), strict=True):
        t.ack(message, verb)
    holds(t, "WR", [1, 3, 5])
    t.must("CONSUMER.DELETE.WR.C")
    holds(t, "WR", [1, 3, 5])
    conn = listener(t, "to.WR")
    t.consumer("WR", "PUSH", deliver_subject="to.WR")
    for message in receive(t, conn, 3):
        t.ack(message)
    holds(t, "WR", [])
    t.state("WR")


@case("retention/workqueue-max-deliver")
def _(t: Transcript) -> None:
    prepare(t, "WM", 3, retention="workqueue")
    t.consumer("WM", "C", max_deliver=1)
    t.ack(fetch(t, "WM", 1)[0], "-NAK")
    t.ack(fetch(t, "WM", 1)[0])
    await_info(t, "WM", "num_ack_pending", 0)
    holds(t, "WM", [1, 3])


@case("retention/workqueue-filter-update")
def _(t: Transcript) -> None:
    prepare(t, "WU", 3, retention="workqueue")
    t.consumer("WU", "C", filter_subject="WU.2")
    t.ack(fetch(t, "WU", 1)[0])
    holds(t, "WU", [1, 3])
    t.consumer("WU", "C", filter_subject="WU.*")
    holds(t, "WU", [1, 3])
    t.pull("WU", "C", {"batch": 3, "expires": 500 * MS})


@case("retention/workqueue-ack-frees-capacity")
def _(t: Transcript) -> None:
    prepare(t, "WC", 2, retention="workqueue", max_msgs=2, discard="new")
    t.consumer("WC", "C")
    t.publish("WC.x", "full")
    t.ack(fetch(t, "WC", 1)[0])
    holds(t, "WC", [2])
    t.publish("WC.x", "fits")


@case("retention/interest-needs-every-ack")
def _(t: Transcript) -> None:
    interest_stream(t, "IA", 4, A={"filter_subjects": ["IA.1", "IA.2", "IA.4"]}, B={"filter_subject": "IA.2"})
    holds(t, "IA", [1, 2, 4])
    for message in fetch(t, "IA", 2, "A"):
        t.ack(message)
    holds(t, "IA", [2, 4])
    t.ack(fetch(t, "IA", 1, "B")[0], "+TERM")
    holds(t, "IA", [4])
    t.publish("IA.nobody", "dropped", {"Nats-Msg-Id": "once"})
    t.publish("IA.nobody", "dropped", {"Nats-Msg-Id": "once"})
    holds(t, "IA", [4])
    configure(t, "IA", {"num_replicas": 1})


@case("retention/interest-ack-all-and-none")
def _(t: Transcript) -> None:
    interest_stream(t, "IP", 4, ALL={"ack_policy": "all"}, NONE={"ack_policy": "none"})
    fetch(t, "IP", 2, "NONE")
    t.ack(fetch(t, "IP", 3, "ALL")[2])
    holds(t, "IP", [3, 4])
    fetch(t, "IP", 2, "NONE")
    holds(t, "IP", [4])


@case("retention/interest-max-deliver")
def _(t: Transcript) -> None:
    interest_stream(t, "IM", 3, C={"max_deliver": 1})
    t.ack(fetch(t, "IM", 1)[0], "-NAK")
    fetch(t, "IM", 1)
    await_info(t, "IM", "num_ack_pending", 1)
    holds(t, "IM", [1, 2, 3])


@case("retention/interest-consumer-deleted")
def _(t: Transcript) -> None:
    interest_stream(t, "ID", 3, A={}, B={"filter_subject": "ID.2"})
    t.consumer("ID", "LATE", deliver_policy="new")
    fetch(t, "ID", 1, "A")
    t.must("CONSUMER.DELETE.ID.A")
    holds(t, "ID", [2])
    t.must("CONSUMER.DELETE.ID.B")
    holds(t, "ID", [])


@case("retention/interest-filter-update")
def _(t: Transcript) -> None:
    interest_stream(t, "IU", 3, C={})
    t.consumer("IU", "C", filter_subject="IU.2")
    holds(t, "IU", [2])
    t.fill("IU.{n}", 2)
    holds(t, "IU", [2, 5])


@case("retention/limits-to-interest-and-back")
def _(t: Transcript) -> None:
    prepare(t, "IL", 3)
    t.consumer("IL", "C")
    first, second = fetch(t, "IL", 2)
    t.ack(first)
    t.settle("IL")
    config = t.api("STREAM.INFO.IL", log=False)["config"]
    t.must("STREAM.UPDATE.IL", config | {"retention": "interest"})
    holds(t, "IL", [2, 3])
    t.must("STREAM.UPDATE.IL", config)
    t.settle("IL")
    t.ack(second)
    holds(t, "IL", [2, 3])


@case("retention/interest-comes-before-limits")
def _(t: Transcript) -> None:
    for stream, discard in (("IO", "old"), ("IN", "new")):
        t.stream(stream, retention="interest", max_msgs=1, discard=discard)
        t.consumer(stream, "C", filter_subject=f"{stream}.a")
        t.settle(stream)
        t.publish(f"{stream}.a", "wanted")
        # In a cluster, nats-server checks `discard: new` before it looks for interest.
        if discard == "old" or t.mode == "single":
            t.publish(f"{stream}.b", "unwanted")
        holds(t, stream, [1])


@case("retention/unacknowledged-message-is-removed", ("single",))
def _(t: Transcript) -> None:
    prepare(t, "WT", 2, retention="workqueue", max_msgs=2)
    t.consumer("WT", "C")
    conn = listener(t, "$JS.EVENT.ADVISORY.CONSUMER.MSG_TERMINATED.WT.C")
    fetch(t, "WT", 2)
    t.store("WT.3", "evicts")
    advisory(t, conn)
    t.must("STREAM.MSG.DELETE.WT", {"seq": 2})
    advisory(t, conn)


@case("retention/nak-and-progress-in-either-order", ("single",))
def _(t: Transcript) -> None:
    prepare(t, "WN", 2, retention="workqueue")
    t.consumer("WN", "C")
    for message, verbs in zip(fetch(t, "WN", 2), (("+WPI", "-NAK"), ("-NAK", "+WPI")), strict=True):
        t.c.send("".join(f"PUB {message[3]} 4\r\n{verb}\r\n" for verb in verbs))
    fetch(t, "WN", 2)


@case("retention/filters-may-overlap-unless-nested", ("single",))
def _(t: Transcript) -> None:
    t.stream("FO")
    for subject in ("FO.a.a", "FO.a.b", "FO.b.b", "FO.b.a"):
        t.store(subject, "x")
    configure(t, "FO", {"filter_subjects": ["FO.a.b", "FO.a.*"]})
    for name, first in (("A", "FO.a.*"), ("B", "FO.a.>")):
        configure(t, "FO", {"filter_subjects": [first, "FO.*.b"]}, name)
        fetch(t, "FO", 3, name)
        await_info(t, "FO", "num_pending", 0, name)
