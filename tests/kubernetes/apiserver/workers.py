"""Order keys, dead letters, linearizable reads and lag in manifests."""

import itertools
import re
from typing import Any

from cases import create, js, nats, publish, shard, stream_info
from harness import World, apply
from kinds import converged, patch, reaches, typed_case
from lib.kube import TIMEOUT, condition, kubectl
from lib.programs import ROOT
from lib.waiting import expect, wait_until

shard("durability")


def settings(info: Any) -> dict[str, str]:
    """The metadata of a stream or a consumer that these features use."""
    pattern = re.compile(r"headwater\.((?:order|dead_letter|linearizable).*)")
    return {found[1]: value for key, value in info["config"]["metadata"].items() if (found := pattern.match(key))}


@typed_case
def workers_wait_for_their_dead_letter_stream(world: World) -> None:
    """examples/workers.yaml converges in any order, shows lag and held dead letters, and removed fields turn off"""
    queue, target, consumer, bucket = (ROOT / "examples/workers.yaml").read_text().split("\n---\n")
    policies = itertools.cycle(("Always", "IfUnowned"))

    def is_held() -> bool:
        # An edit makes the operator ask the node, without waiting for its next listing.
        patch("Consumer", "workers", adoptionPolicy=next(policies))
        status = converged("Consumer", "workers")
        return status.get("deadLettersHeld") == 1 and condition({"status": status}, "DeadLettersHeld")[0] == "True"

    # The target exists, but does not list JOBS yet.
    create(world, "JOBS_DEAD", num_replicas=3)
    apply(f"{queue}\n---\n{bucket}")
    converged("Stream", "jobs")
    publish(world, "jobs.ann.mail", 2)
    apply(consumer)
    reaches("Consumer", "workers", "Ready", "False", "DeadLettersNotAllowed", "JOBS_DEAD", "deadLettersFrom")
    apply(target)
    converged("Consumer", "workers")
    converged("KeyValue", "results")
    shown = kubectl("get", "hcon/workers")[0]
    expect(re.search(r"JOBS +2 +0 +\d+[ms]\w* +\d+[ms]", shown), f"no age of the oldest undelivered message: {shown}")
    found = settings(js(world, "CONSUMER.INFO.JOBS.workers"))
    expect(found == {"order_key": "2", "order_lookahead": "10000", "dead_letter_stream": "JOBS_DEAD"}, f"{found}")
    expect(settings(stream_info(world, "KV_results")) == {"linearizable_reads": "true"}, "the bucket reads locally")

    # The target was adopted, so only an empty list closes it.
    patch("Stream", "jobs-dead", deadLettersFrom=[])
    converged("Stream", "jobs-dead")
    nats(world, "consumer", "next", "JOBS", "workers", "--no-ack", "--term")
    wait_until(TIMEOUT, "the held dead letter is reported", is_held)
    shown = kubectl("get", "hcon/workers", "-o", "wide")[0]
    expect(re.search("True +Available .*rejects dead letters", shown), f"no held dead letter: {shown}")

    # The target stays closed, and a held dead letter outlasts its consumer's setting.
    patch("Consumer", "workers", orderKey=None, deadLetterStream=None)
    patch("Stream", "jobs", deadLetterMaxHeldBytes=None)
    patch("KeyValue", "results", linearizableReads=None)
    for kind, name, subject in (
        ("Consumer", "workers", "CONSUMER.INFO.JOBS.workers"),
        ("Stream", "jobs", "STREAM.INFO.JOBS"),
        ("KeyValue", "results", "STREAM.INFO.KV_results"),
    ):
        converged(kind, name)
        expect(not settings(js(world, subject)), f"{kind} {name} still has a setting")
    patch("Stream", "jobs-dead", deadLettersFrom=["JOBS"])
    wait_until(TIMEOUT, "the dead letter arrives", lambda: stream_info(world, "JOBS_DEAD")["state"]["messages"] == 1)
    kubectl("delete", "hcon/workers", "stm/jobs", "stm/jobs-dead", "hkv/results")
    for name in ("JOBS", "JOBS_DEAD", "KV_results"):
        js(world, f"STREAM.DELETE.{name}")
