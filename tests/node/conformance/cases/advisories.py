"""Consumer advisories and acknowledgement samples."""

from harness import Transcript

from .consuming import MS, advisory, case, configure, fetch, listener, prepare, receive, silent

ADVISORY = "$JS.EVENT.ADVISORY.CONSUMER"


@case("advisory/consumer-lifecycle")
def _(t: Transcript) -> None:
    t.stream("AL")
    created, paused, deleted = (listener(t, f"{ADVISORY}.{kind}.AL.C") for kind in ("CREATED", "PAUSE", "DELETED"))
    t.consumer("AL", "C")
    advisory(t, created)
    t.must("CONSUMER.PAUSE.AL.C", {"pause_until": "2099-01-01T00:00:00Z"})
    advisory(t, paused)
    t.must("CONSUMER.PAUSE.AL.C", None)
    # nats-server checks for a pause after it has answered the create request, and may then announce this one twice.
    advisory(t, paused, skip_once=b'"paused":true')
    t.must("CONSUMER.DELETE.AL.C")
    advisory(t, deleted)
    silent(t, deleted)


@case("advisory/nak-and-term")
def _(t: Transcript) -> None:
    prepare(t, "AN", 4)
    t.consumer("AN", "C")
    naked, terminated = (listener(t, f"{ADVISORY}.{kind}.AN.C") for kind in ("MSG_NAKED", "MSG_TERMINATED"))
    verbs = ("-NAK", '-NAK {"delay":30000000000}', "+TERM", "+TERM cannot parse")
    for message, verb in zip(fetch(t, "AN", 4), verbs, strict=True):
        t.ack(message, verb)
        advisory(t, naked if verb.startswith("-NAK") else terminated)


@case("advisory/max-deliveries-after-ack-wait")
def _(t: Transcript) -> None:
    prepare(t, "AW", 1)
    events, conn = listener(t, f"{ADVISORY}.MAX_DELIVERIES.AW.C"), listener(t, "to.AW")
    t.consumer("AW", "C", deliver_subject="to.AW", max_deliver=2, ack_wait=150 * MS)
    receive(t, conn, 2)
    advisory(t, events)
    silent(t, events)


@case("advisory/dead-letter-stream")
def _(t: Transcript) -> None:
    prepare(t, "AD", 2)
    t.stream("DEAD", subjects=[f"{ADVISORY}.MAX_DELIVERIES.AD.>"])
    t.consumer("DEAD", "C", deliver_subject="to.DEAD")
    events = listener(t, "to.DEAD")
    t.consumer("AD", "C", max_deliver=1)
    t.ack(fetch(t, "AD", 1)[0], "-NAK")
    fetch(t, "AD", 1)
    advisory(t, events)
    t.state("DEAD")


@case("advisory/ack-samples")
def _(t: Transcript) -> None:
    prepare(t, "AS", 2)
    events = listener(t, "$JS.EVENT.METRIC.CONSUMER.ACK.AS.*")
    configure(t, "AS", {"sample_freq": "100%"})
    configure(t, "AS", {"sample_freq": "0"}, "NEVER")
    t.ack(fetch(t, "AS", 1, "NEVER")[0])
    t.ack(fetch(t, "AS", 1)[0], "-NAK")
    t.ack(fetch(t, "AS", 1)[0])
    advisory(t, events)
    t.ack(fetch(t, "AS", 1)[0], "+TERM")
    silent(t, events)
