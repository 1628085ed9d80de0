"""Atomic batches and fast ingest (ADR-50)."""

import json

from harness import case

ID, NUMBER, COMMIT = "Nats-Batch-Id", "Nats-Batch-Sequence", "Nats-Batch-Commit"


def send(t, batch, number, subject, payload="x", commit=None, **more):
    """One message of an atomic batch, as a request."""
    headers = {}
    if batch is not None:
        headers[ID] = batch
    if number is not None:
        headers[NUMBER] = str(number)
    if commit is not None:
        headers[COMMIT] = commit
    headers |= {name.replace("_", "-"): value for name, value in more.items()}
    t.publish(subject, payload, headers=headers)


def contents(t, stream, last):
    for seq in range(1, last + 1):
        t.api(f"STREAM.MSG.GET.{stream}", {"seq": seq})


@case("atomic/commit")
def _(t):
    t.stream("AC", allow_atomic=True)
    send(t, "one", 1, "AC.a", "1", commit="1")
    send(t, "b", 1, "AC.a", "2")
    send(t, "b", 2, "AC.b", "3")
    t.publish("AC.z", "in between")
    send(t, "b", 3, "AC.c", "4", commit="1")
    send(t, "e", 1, "AC.a", "5")
    send(t, "e", 2, "AC.b", "6", Some_Header="v")
    send(t, "e", 3, "AC.c", "not stored", commit="eob")
    t.state("AC")
    contents(t, "AC", 7)


@case("atomic/refused")
def _(t):
    t.stream("AN")
    send(t, "b", 1, "AN.a")
    t.stream("AR", allow_atomic=True)
    send(t, "b" * 65, 1, "AR.a")
    send(t, "b" * 64, 1, "AR.a", commit="1")
    send(t, "b", None, "AR.a")
    send(t, "b", 2, "AR.a")
    send(t, "b", 1001, "AR.a")
    send(t, "b", 1, "AR.a", commit="eob")
    send(t, "b", 1, "AR.a", commit="yes")
    send(t, "b", 1, "AR.a", commit="")
    send(t, "gap", 1, "AR.a")
    send(t, "gap", 3, "AR.a")
    send(t, "gap", 2, "AR.a", commit="1")
    send(t, "again", 1, "AR.a")
    send(t, "again", 1, "AR.a")
    t.state("AR")


@case("atomic/all-or-nothing")
def _(t):
    t.stream("AA", allow_atomic=True, allow_rollup_hdrs=True)
    t.publish("AA.z", "before", headers={"Nats-Msg-Id": "taken"})
    second = (
        {"Nats_Msg_Id": "taken"}, {"Nats_Msg_Id": "first"}, {"Nats_Expected_Last_Sequence": "1"}, {"Nats_Expected_Last_Sequence": "2"},
        {"Nats_Expected_Last_Subject_Sequence": "2"}, {"Nats_Expected_Last_Msg_Id": "first"}, {"Nats_Expected_Stream": "other"},
        {"Nats_Rollup": "sub"}, {"Nats_Rollup": "all"}, {"Nats_Rollup": "some"},
    )
    for n, headers in enumerate(second):
        send(t, f"b{n}", 1, "AA.a", Nats_Msg_Id="first", Nats_Expected_Last_Sequence="1")
        send(t, f"b{n}", 2, "AA.a", commit="1", **headers)
    t.state("AA")
    send(t, "b", 1, "AA.a", Nats_Msg_Id="first", Nats_Expected_Last_Sequence="1")
    send(t, "b", 2, "AA.b", commit="1", Nats_Expected_Last_Subject_Sequence="0")
    t.state("AA")


@case("atomic/limits")
def _(t):
    t.stream("AL", allow_atomic=True, discard="new", max_msgs=3)
    t.publish("AL.z", "1")
    t.publish("AL.z", "2")
    send(t, "b", 1, "AL.a")
    send(t, "b", 2, "AL.a", commit="1")
    t.publish("AL.z", "3")
    t.state("AL")


@case("atomic/given-up")
def _(t):
    t.stream("AG", allow_atomic=True)
    t.c.sub("$JS.EVENT.ADVISORY.STREAM.BATCH_ABANDONED.AG")
    t.c.flush()
    t.c.pub("AG.a", "1", headers={ID: "gap", NUMBER: "1"})
    t.c.pub("AG.a", "3", headers={ID: "gap", NUMBER: "3"})
    for op in t.c.collect(1.0, due=1):
        advisory = json.loads(op[5])
        t.log(f"{op[1]} {advisory['type']} {advisory['stream']} {advisory['batch']} {advisory['reason']}")


class Fast:
    """A fast-ingest batch, message by message."""

    def __init__(self, t, name, flow="10", gap="fail"):
        self.t, self.name = t, name
        self.stem = f"{t.c.inbox}.{name}.{flow}.{gap}."
        t.c.sub(f"{t.c.inbox}.{name}.>")

    def send(self, number, operation, subject, payload="x", **more):
        headers = {name.replace("_", "-"): value for name, value in more.items()}
        self.t.c.pub(subject, payload, reply=f"{self.stem}{number}.{operation}.$FI", headers=headers or None)

    def hear(self, timeout=0.6):
        for op in self.t.c.collect(timeout):
            if op[0] in ("MSG", "HMSG"):
                self.t.log(f"< {op[1].removeprefix(f'{self.t.c.inbox}.')} {op[4]} {op[5]}")

    def say(self, number, operation, subject, **more):
        self.t.log(f"> {number} {operation} {subject} {more}")
        self.send(number, operation, subject, **more)
        self.hear()


@case("fast/commit")
def _(t):
    t.stream("FC", allow_batched=True)
    one = Fast(t, "one")
    one.say(1, 2, "FC.a")
    b = Fast(t, "b", flow="3")
    b.say(1, 0, "FC.a")
    for number in (2, 3):
        b.say(number, 1, "FC.a")
    b.say(3, 4, "FC.a")
    b.say(4, 2, "FC.b")
    e = Fast(t, "e", flow="2")
    e.say(1, 0, "FC.a")
    e.say(2, 1, "FC.a")
    e.say(3, 3, "FC.a")
    t.state("FC")


@case("fast/many")
def _(t):
    t.stream("FM", allow_batched=True)
    b = Fast(t, "b", flow="50")
    b.say(1, 0, "FM.a")
    for number in range(2, 120):
        b.send(number, 1, f"FM.{number}")
    b.send(120, 2, "FM.last")
    # How many answers come in between depends on what came together.
    last = t.c.collect(5, lambda op: b'"count"' in op[5])[-1]
    t.log(f"{last[5]}")
    t.state("FM")


@case("fast/refused")
def _(t):
    t.stream("FN")
    Fast(t, "b").say(1, 0, "FN.a")
    t.stream("FR", allow_batched=True)
    Fast(t, "b" * 65).say(1, 0, "FR.a")
    Fast(t, "b").say(2, 1, "FR.a")
    Fast(t, "odd", gap="maybe").say(1, 0, "FR.a")
    Fast(t, "op").say(1, 7, "FR.a")
    Fast(t, "end").say(1, 3, "FR.a")
    t.state("FR")


@case("fast/gaps")
def _(t):
    t.stream("FG", allow_batched=True)
    for gap in ("fail", "ok"):
        b = Fast(t, gap, gap=gap)
        b.say(1, 0, "FG.a")
        b.say(2, 1, "FG.a")
        b.say(5, 1, "FG.a")
        b.say(6, 2, "FG.a")
    t.state("FG")


@case("fast/expectations")
def _(t):
    t.stream("FE", allow_batched=True)
    for gap in ("fail", "ok"):
        b = Fast(t, gap, gap=gap)
        b.say(1, 0, "FE.a")
        b.say(2, 1, "FE.a", Nats_Expected_Last_Sequence="77")
        b.say(3, 1, "FE.a")
        b.say(4, 2, "FE.a")
    t.state("FE")
    Fast(t, "first").say(1, 0, "FE.a", Nats_Expected_Last_Sequence="77")
