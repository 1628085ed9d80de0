"""Push consumers: binding, queue groups, heartbeats, flow control, pacing and updates."""

import time

from harness import Transcript

from .consuming import (
    MS,
    SECOND,
    TIMEOUT,
    Json,
    await_deletion,
    await_info,
    case,
    configure,
    fetch,
    header,
    listener,
    prepare,
    propagate,
    receive,
    silent,
    stream_seq,
    subscriber,
    try_configs,
)


@case("push/delivers")
def _(t: Transcript) -> None:
    prepare(t, "PD", 2)
    conn = listener(t, "to.PD")
    configure(t, "PD", {"deliver_subject": "to.PD"})
    messages = receive(t, conn, 2)
    t.store("PD.live", "m3", {"Color": "red"})
    for message in messages + receive(t, conn, 1):
        t.ack(message)
    t.consumer_state("PD", "C")
    t.api("CONSUMER.INFO.PD.C")
    t.pull("PD", "C", {"batch": 1})


@case("push/follows-interest")
def _(t: Transcript) -> None:
    prepare(t, "PI", 1)
    t.consumer("PI", "C", deliver_subject="to.PI", max_deliver=1)
    t.consumer_state("PI", "C")
    for node in range(3):
        await_info(t, "PI", "push_bound", None)
        if node:
            t.fill("PI.x", 1, node + 1)
        conn = subscriber(t, "to.PI", node=node)
        t.ack(receive(t, conn, 1)[0])
        await_info(t, "PI", "push_bound", True)
        if node:
            conn.close()
        else:
            conn.send("UNSUB 1\r\n")
    t.consumer_state("PI", "C")


@case("push/wildcard-subscriber-does-not-bind")
def _(t: Transcript) -> None:
    prepare(t, "PW", 1)
    observer = listener(t, "to.PW.>")
    t.consumer("PW", "C", deliver_subject="to.PW.x")
    silent(t, observer)
    await_info(t, "PW", "push_bound", None)
    receive(t, subscriber(t, "to.PW.x"), 1)
    receive(t, observer, 1)


@case("push/only-its-group-binds")
def _(t: Transcript) -> None:
    prepare(t, "PB", 1)
    others = [listener(t, "to.PB"), listener(t, "to.PB", "other")]
    configure(t, "PB", {"deliver_subject": "to.PB", "deliver_group": "workers"})
    silent(t, others[0])
    await_info(t, "PB", "push_bound", None)
    receive(t, subscriber(t, "to.PB", "workers"), 1)
    for conn in others:
        receive(t, conn, 1)
    member = listener(t, "to.PB.plain", "workers")
    t.consumer("PB", "PLAIN", deliver_subject="to.PB.plain")
    silent(t, member)


@case("push/group-shares-messages")
def _(t: Transcript) -> None:
    prepare(t, "PG", 60)
    conn = subscriber(t, "to.PG", "workers")
    conn.sub("to.PG", "workers")
    propagate(t, conn)
    t.consumer("PG", "C", deliver_subject="to.PG", deliver_group="workers")
    messages = receive(t, conn, 60, log=False)
    t.check("each message once", sorted(map(stream_seq, messages)) == list(range(1, 61)))
    t.check("both members receive", {message[2] for message in messages} == {"1", "2"})
    silent(t, conn)
    conn.send("UNSUB 1\r\n")
    conn.flush()
    t.fill("PG.x", 1, 61)
    receive(t, conn, 1)


@case("push/max-ack-pending-and-nak")
def _(t: Transcript) -> None:
    prepare(t, "PM", 3)
    conn = listener(t, "to.PM")
    t.consumer("PM", "C", deliver_subject="to.PM", max_ack_pending=2)
    first, second = receive(t, conn, 2)
    silent(t, conn)
    t.ack(first, "-NAK")
    receive(t, conn, 1)
    t.ack(second)
    receive(t, conn, 1)
    t.consumer_state("PM", "C")


@case("push/redelivers-after-ack-wait")
def _(t: Transcript) -> None:
    prepare(t, "PA", 1)
    conn = listener(t, "to.PA")
    t.consumer("PA", "C", deliver_subject="to.PA", ack_wait=150 * MS, max_deliver=3)
    receive(t, conn, 3)
    silent(t, conn)


@case("push/ordered-last-per-subject")
def _(t: Transcript) -> None:
    prepare(t, "PO", 3)
    t.fill("PO.1", 1, 4)
    t.settle("PO")
    conn = listener(t, "to.PO")
    ordered = {"durable_name": "", "name": "C", "ack_policy": "none", "max_deliver": 1, "num_replicas": 1}
    push = {"deliver_subject": "to.PO", "flow_control": True, "idle_heartbeat": 5 * SECOND, "mem_storage": True}
    keys = {"deliver_policy": "last_per_subject", "filter_subject": "PO.>", "headers_only": True}
    configure(t, "PO", ordered | push | keys)
    receive(t, conn, 3)
    t.fill("PO.2", 1, 5)
    receive(t, conn, 1)
    t.consumer_state("PO", "C")


@case("push/heartbeats")
def _(t: Transcript) -> None:
    prepare(t, "PH", 3)
    conn = listener(t, "to.PH")
    t.consumer("PH", "C", deliver_subject="to.PH", idle_heartbeat=200 * MS, filter_subject="PH.2")
    t.show(conn.collect(TIMEOUT, lambda op: op[3], most=20)[-1])
    receive(t, conn, 1, log=False)
    receive(t, conn, 2)


@case("push/flow-control")
def _(t: Transcript) -> None:
    count = 48
    t.stream("PF")
    for _ in range(count):
        t.store("PF.x", bytes(256 * 1024))
    conn = listener(t, "to.PF")
    t.consumer("PF", "C", deliver_subject="to.PF", ack_policy="none", flow_control=True, idle_heartbeat=200 * MS)
    # The window's size is each server's choice, so the number of messages before the stall is not logged.
    ops = conn.collect(TIMEOUT, lambda op: header(op, "Nats-Consumer-Stalled"), most=count + 20)
    request = next(op for op in ops if op[3].startswith("$JS.FC.PF.C."))
    t.hide(request[3], "<flow control reply>")
    t.show(request)
    t.check("the heartbeat repeats the request", header(ops[-1], "Nats-Consumer-Stalled") == request[3])
    delivered = [stream_seq(op) for op in ops if op[5]]
    t.check("delivery stalls", len(delivered) < count)
    t.check("the heartbeat counts the deliveries", header(ops[-1], "Nats-Last-Consumer") == str(len(delivered)))
    conn.pub(request[3])
    deadline = time.monotonic() + 2 * TIMEOUT
    while len(delivered) < count and time.monotonic() < deadline:
        op = conn.op()
        if op[5]:
            delivered.append(stream_seq(op))
        elif op[3]:
            conn.pub(op[3])
    t.check("all arrive in order", delivered == list(range(1, count + 1)))


@case("push/rate-limit")
def _(t: Transcript) -> None:
    # The stream's largest message is the burst that the limit allows.
    t.stream("PR", max_msg_size=11_000)
    for _ in range(8):
        t.store("PR.x", bytes(10_000))
    configure(t, "PR", {"deliver_subject": "to.PR", "rate_limit_bps": 800_000})
    started = time.monotonic()
    receive(t, subscriber(t, "to.PR"), 8, log=False)
    t.took("80 kB at 100 kB/s", started, 0.55, 3.0)


@case("push/replay-original")
def _(t: Transcript) -> None:
    prepare(t, "PP", 1)
    time.sleep(0.5)
    t.fill("PP.x", 1, 2)
    t.settle("PP")
    configure(t, "PP", {"deliver_subject": "to.PP", "replay_policy": "original"})
    started = time.monotonic()
    receive(t, subscriber(t, "to.PP"), 2)
    t.took("pushed", started, 0.45, 4.0)
    t.consumer("PP", "PULL", replay_policy="original")
    started = time.monotonic()
    fetch(t, "PP", 2, "PULL")
    t.took("pulled", started, 0.45, 4.0)


@case("push/update")
def _(t: Transcript) -> None:
    t.stream("PU")
    base = {"deliver_subject": "to.PU", "idle_heartbeat": 30 * SECOND}
    configure(t, "PU", base)
    changes: list[Json] = [
        {"idle_heartbeat": 0},
        {"idle_heartbeat": SECOND},
        {"flow_control": True},
        {"replay_policy": "original"},
        {"rate_limit_bps": 1_000_000},
        {"headers_only": True},
        {"sample_freq": "50%"},
        {"deliver_group": "workers"},
    ]
    for change in changes:
        configure(t, "PU", base | change)


@case("push/moves-only-while-unbound")
def _(t: Transcript) -> None:
    prepare(t, "PV", 1)
    old, new = listener(t, "to.PV.old"), listener(t, "to.PV.new")
    t.consumer("PV", "C", deliver_subject="to.PV.old")
    t.ack(receive(t, old, 1)[0])
    configure(t, "PV", {"deliver_subject": "to.PV.old", "description": "bound"})
    configure(t, "PV", {"deliver_subject": "to.PV.new"})
    configure(t, "PV", {})
    old.send("UNSUB 1\r\n")
    propagate(t, old)
    await_info(t, "PV", "push_bound", None)
    configure(t, "PV", {"deliver_subject": "to.PV.new"})
    t.fill("PV.x", 1, 2)
    receive(t, new, 1)


@case("push/inactive-only-while-unbound")
def _(t: Transcript) -> None:
    t.stream("PE")
    conn = listener(t, "to.PE")
    configure(t, "PE", {"durable_name": "", "name": "C", "deliver_subject": "to.PE", "inactive_threshold": 200 * MS})
    # nats-server adds up to a second to the threshold.
    time.sleep(1.3)
    await_info(t, "PE", "push_bound", True)
    conn.close()
    await_deletion(t, "PE")


@case("push/consumer-deleted")
def _(t: Transcript) -> None:
    prepare(t, "PX", 1)
    conn = listener(t, "to.PX")
    t.consumer("PX", "C", deliver_subject="to.PX")
    receive(t, conn, 1)
    t.must("CONSUMER.DELETE.PX.C")
    t.fill("PX.x", 1, 2)
    silent(t, conn)


@case("push/invalid-configurations")
def _(t: Transcript) -> None:
    t.stream("PC")
    changes: list[Json] = [
        {"deliver_subject": "to.*"},
        {"deliver_subject": "to.>"},
        {"deliver_subject": "to..x"},
        {"deliver_subject": "to x"},
        {"deliver_subject": "PC.cycle"},
        {"max_waiting": 5},
        {"ack_policy": "none", "max_ack_pending": 5},
        {"idle_heartbeat": 99 * MS},
        {"flow_control": True},
        {"rate_limit_bps": -1},
        {"max_batch": 5},
        {"priority_policy": "overflow", "priority_groups": ["g"]},
        {"sample_freq": "often"},
        {"sample_freq": "-1"},
        {"sample_freq": "0.5"},
        {"sample_freq": "200%"},
    ]
    try_configs(t, "PC", [{"deliver_subject": "to.PC"} | change for change in changes])
