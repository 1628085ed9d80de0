"""Mirrors and sources in manifests."""

from cases import create, nats, publish, shard, stream_info
from harness import World
from kinds import apply_all, converged, manifest, patch, poke, reaches, typed_case
from lib.kube import TIMEOUT
from lib.waiting import expect, wait_until

shard("durability")


@typed_case
def mirrors_copy_report_and_are_promoted(world: World) -> None:
    """mirrors and sources copy and report errors, and only the manifest that declared a mirror promotes it"""

    def holds(name: str, messages: int) -> None:
        wait_until(TIMEOUT, f"{name} has {messages}", lambda: stream_info(world, name)["state"]["messages"] == messages)

    def reports_error() -> bool:
        poke("Stream", "merged")
        sources = converged("Stream", "merged").get("sources", [])
        return [("lag" in each, "error" in each) for each in sources] == [(True, False), (False, True)]

    create(world, "ORIGIN")
    publish(world, "origin", 3)
    create(world, "clients", subjects=[], mirror={"name": "ORIGIN"})
    nats(world, "kv", "add", "west")
    nats(world, "kv", "put", "west", "key", "value")
    objects = [
        manifest("Stream", "copy", replicas=3, mirror={"name": "ORIGIN"}, mirrorDirect=True),
        manifest("Stream", "clients", maxMsgs=9),
        manifest("Stream", "merged", sources=[{"name": "ORIGIN", "optStartSeq": 2}, {"name": "ABSENT"}]),
        manifest("KeyValue", "all", sources=[{"name": "west"}]),
        manifest("KeyValue", "spare", mirror={"name": "west"}),
    ]
    apply_all(*objects)
    for each in objects:
        converged(each["kind"], each["metadata"]["name"])
    for name, messages in {"copy": 3, "clients": 3, "merged": 2, "KV_all": 1, "KV_spare": 1}.items():
        holds(name, messages)
    expect(nats(world, "kv", "get", "all", "key", "--raw").strip() == "value", "the sourced key is missing")
    wait_until(TIMEOUT, "lag and error in the status", reports_error)
    reaches("Stream", "merged", "CopyFailing", "True", "OriginError", "ABSENT")

    patch("Stream", "copy", mirror=None, mirrorDirect=None, subjects=["copy"])
    converged("Stream", "copy")
    publish(world, "origin", 2)
    holds("clients", 5)
    publish(world, "copy", 1)
    holds("copy", 4)
