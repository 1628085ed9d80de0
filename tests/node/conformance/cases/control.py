"""Resetting and pausing consumers, and keeping their state when clients go away."""

import time
from datetime import UTC, datetime, timedelta

from harness import Transcript

from .consuming import (
    MS,
    Json,
    await_info,
    case,
    configure,
    eventually,
    fetch,
    info,
    listener,
    prepare,
    propagate,
    receive,
    silent,
    stream_seq,
    subscriber,
    waiting_pull,
)

FUTURE, PAST = "2099-01-01T00:00:00Z", "2001-01-01T00:00:00Z"


def reset(t: Transcript, stream: str, name: str, body: Json | str) -> None:
    answer = t.api(f"CONSUMER.RESET.{stream}.{name}", body, log=False)
    keys = ("type", "error", "reset_seq", "num_pending", "num_ack_pending", "num_redelivered")
    t.json(f"reset {name} {body}: ", {key: answer[key] for key in keys if key in answer})


def log_pause(t: Transcript, answer: Json) -> None:
    shown = {key: answer[key] for key in ("type", "error", "paused", "pause_until") if key in answer}
    configured = answer.get("config", {}).get("pause_until")
    t.json("< ", shown | {"remaining": answer.get("pause_remaining", 0) > 0, "configured": configured})


@case("control/reset")
def _(t: Transcript) -> None:
    prepare(t, "RS", 5)
    t.consumer("RS", "C")
    messages = fetch(t, "RS", 4)
    t.ack(messages[0])
    t.ack(messages[2])
    bodies: list[Json | str] = ["", {"seq": 4}, {"seq": 1}]
    for body in bodies:
        reset(t, "RS", "C", body)
        t.consumer_state("RS", "C")
        fetch(t, "RS", 2)
    reset(t, "RS", "C", {"seq": 7})
    t.fill("RS.x", 2, 6)
    # nats-server counts the skipped message as pending, so the reply subject is not logged.
    t.log(f"delivered: {stream_seq(fetch(t, 'RS', 1, log=False)[0])}")


@case("control/reset-respects-the-deliver-policy")
def _(t: Transcript) -> None:
    prepare(t, "RP", 5)
    t.consumer("RP", "SEQ", deliver_policy="by_start_sequence", opt_start_seq=3)
    third = t.api("STREAM.MSG.GET.RP", {"seq": 3}, log=False)["message"]["time"]
    t.consumer("RP", "TIME", deliver_policy="by_start_time", opt_start_time=third)
    t.consumer("RP", "NEW", deliver_policy="new")
    t.consumer("RP", "LAST", deliver_policy="last")
    for name in ("SEQ", "TIME", "NEW", "LAST"):
        for seq in (0, 2, 3):
            reset(t, "RP", name, {"seq": seq})
    reset(t, "RP", "SEQ", "{")


@case("control/reset-push-on-interest-stream")
def _(t: Transcript) -> None:
    t.stream("RI", retention="interest")
    t.consumer("RI", "C", deliver_subject="to.RI")
    t.settle("RI")
    t.fill("RI.x", 3)
    t.settle("RI")
    conn = subscriber(t, "to.RI")
    receive(t, conn, 3)
    t.api("CONSUMER.RESET.RI.C", {"seq": 3}, only=("reset_seq",))
    receive(t, conn, 1)
    eventually(t, "messages", lambda: t.api("STREAM.INFO.RI", log=False)["state"]["messages"], 1)


@case("control/created-paused")
def _(t: Transcript) -> None:
    prepare(t, "UP", 1)
    log_pause(t, t.consumer("UP", "C", pause_until=FUTURE))
    conn = waiting_pull(t, "UP")
    # An update neither lifts nor moves the deadline.
    log_pause(t, t.consumer("UP", "C", description="updated"))
    log_pause(t, t.consumer("UP", "C", pause_until=PAST))
    silent(t, conn)
    log_pause(t, t.api("CONSUMER.PAUSE.UP.C", log=False))
    # nats-server serves the waiting request only when something else wakes the consumer.
    t.settle("UP")
    t.fill("UP.x", 1, 2)
    t.settle("UP")
    t.log(f"delivered: {stream_seq(receive(t, conn, 1, log=False)[0])}")
    log_pause(t, info(t, "UP"))
    log_pause(t, t.consumer("UP", "OVER", pause_until=PAST))
    fetch(t, "UP", 1, "OVER")


@case("control/pause-ends-at-its-deadline")
def _(t: Transcript) -> None:
    prepare(t, "UD", 1)
    conn = listener(t, "to.UD")
    started = time.monotonic()
    deadline = datetime.now(UTC) + timedelta(seconds=0.7)
    t.consumer("UD", "C", deliver_subject="to.UD", pause_until=deadline.isoformat())
    receive(t, conn, 1)
    t.took("resumed", started, 0.65, 4.0)
    log_pause(t, info(t, "UD"))


@case("control/pull-without-a-subscriber-takes-nothing")
def _(t: Transcript) -> None:
    prepare(t, "NS", 5)
    configs: dict[str, Json] = {"ONCE": {"max_deliver": 1}, "NOACK": {"ack_policy": "none"}, "PLAIN": {}}
    for name, config in configs.items():
        t.consumer("NS", name, **config)
        t.c.pub(f"$JS.API.CONSUMER.MSG.NEXT.NS.{name}", '{"batch":5}', "nobody.listens")
        fetch(t, "NS", 5, name)


@case("control/unsubscribed-pull-takes-nothing")
def _(t: Transcript) -> None:
    t.stream("NU")
    t.consumer("NU", "C", max_deliver=1)
    conn = waiting_pull(t, "NU", batch=5)
    conn.send("UNSUB 1\r\n")
    propagate(t, conn)
    t.fill("NU.x", 5)
    t.settle("NU")
    fetch(t, "NU", 5)


@case("control/ephemeral-waits-for-its-acks")
def _(t: Transcript) -> None:
    prepare(t, "EA", 1)
    configure(t, "EA", {"durable_name": "", "name": "C", "inactive_threshold": 700 * MS})
    (message,) = fetch(t, "EA", 1)
    # nats-server adds up to a second to the threshold.
    time.sleep(2.0)
    await_info(t, "EA", "num_ack_pending", 1)
    t.ack(message)
