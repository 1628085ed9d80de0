"""Steps that the nodes refuse, the words of events, and `maxConsumers`."""

import json
import urllib.request
from typing import Any

from cases import js, shard, stream_info
from harness import World
from kinds import apply_all, converged, manifest, patch, reaches, resource, typed_case
from lib.kube import TIMEOUT, condition, get, kubectl, told
from lib.waiting import expect, wait_until

PLACEMENT = "PlacementUnsatisfiable"

shard("fleet")


def tag(world: Any, tags: list[str], count: int) -> None:
    """Gives the first `count` nodes these tags, and no others."""
    for node in world.nodes[:count]:
        headers = {"Authorization": f"Bearer {world.token}", "Content-Type": "application/json"}
        url, body = node.url(f"/v1/nodes/{node.name}/topology"), json.dumps({"tags": tags}).encode()
        urllib.request.urlopen(urllib.request.Request(url, body, headers, method="PUT"), timeout=TIMEOUT).close()


def remove(*objects: dict[str, Any]) -> None:
    kubectl("delete", *(f"{resource(each['kind'])}/{each['metadata']['name']}" for each in objects))


@typed_case
def a_held_fence_names_its_holder(world: World) -> None:
    """a step waits with the reason FenceHeld while another controller has the fence, and is taken afterwards"""

    def fence(ttl_ms: int) -> bool:
        return bool(world.nodes[0].post("/v1/fence", {"holder": "visitor", "ttl_ms": ttl_ms})[0] == 200)

    fenced = manifest("Stream", "w-fenced", deletionPolicy="Delete")
    wait_until(TIMEOUT, "the operator's fence expires", lambda: fence(120_000))
    try:
        apply_all(fenced)
        status = reaches("Stream", "w-fenced", "Reconciling", "True", "FenceHeld", "visitor holds", "stop that")
        expect(condition({"status": status}, "Stalled")[0] == "False", f"{status}")
    finally:
        wait_until(TIMEOUT, "the fence is released", lambda: fence(0))
    converged("Stream", "w-fenced")
    remove(fenced)


@typed_case
def an_unsatisfiable_placement_stalls_until_the_tags_appear(world: World) -> None:
    """a creation, an edit and a resize that too few nodes match are Stalled, and continue once nodes have the tag"""
    fast, rare = {"tags": ["w-fast"]}, {"tags": ["w-rare"]}
    tag(world, ["w-rare"], 1)
    objects = [
        manifest("Stream", "w-new", placement=fast, deletionPolicy="Delete"),
        manifest("KeyValue", "w-bucket", placement=rare, replicas=3, deletionPolicy="Delete"),
        manifest("Stream", "w-edited", deletionPolicy="Delete"),
        manifest("ObjectStore", "w-resized", placement=rare, deletionPolicy="Delete"),
    ]
    apply_all(*objects)
    converged("Stream", "w-edited")
    converged("ObjectStore", "w-resized")
    patch("Stream", "w-edited", placement=fast)
    patch("ObjectStore", "w-resized", replicas=3)
    for kind, name, ready, text in (
        ("Stream", "w-new", "False", "create the stream: no node matches placement.tags (tags not matched ['w-fast'])"),
        ("KeyValue", "w-bucket", "False", "create the bucket: fewer than 3 nodes match placement.tags"),
        ("Stream", "w-edited", "True", "no node matches placement.tags"),
        ("ObjectStore", "w-resized", "True", "replicas 1 → 3: fewer than 3 nodes match"),
    ):
        status = reaches(kind, name, "Stalled", "True", PLACEMENT, text, "tag more nodes")
        expect(condition({"status": status}, "Ready")[0] == ready, f"{name}: {status['conditions']}")
    told("w-new", "Stalled", "Warning", ["placement.tags"])
    tag(world, ["w-fast", "w-rare"], 3)
    for each in objects:
        reaches(each["kind"], each["metadata"]["name"], "ConfigSynced", "True", "InSync")
        reaches(each["kind"], each["metadata"]["name"], "Stalled", "False", "NotStalled")
    converged("KeyValue", "w-bucket")
    remove(*objects)
    tag(world, [], 3)


@typed_case
def max_consumers_is_enforced_only_where_it_is_declared(world: World) -> None:
    """maxConsumers limits Consumers and is lifted with the field, while a limit that a client set stays"""
    objects = [
        manifest("Consumer", "w-first", streamName="w-limited"),
        manifest("Stream", "w-limited", maxConsumers=1, deletionPolicy="Delete"),
        manifest("Stream", "w-plain", deletionPolicy="Delete"),
    ]
    apply_all(*objects[1:])
    converged("Stream", "w-limited")
    apply_all(objects[0])
    converged("Consumer", "w-first")
    second = manifest("Consumer", "w-second", streamName="w-limited")
    apply_all(second)
    reaches("Consumer", "w-second", "Stalled", "True", "Refused", "raise maxConsumers")
    patch("Stream", "w-limited", maxConsumers=None)
    told("w-limited", "ConfigApplied", contains=["update the stream: maxConsumers 1 → -1"])
    converged("Consumer", "w-second")

    converged("Stream", "w-plain")
    answer = js(world, "STREAM.UPDATE.w-plain", stream_info(world, "w-plain")["config"] | {"max_consumers": 7})
    expect("error" not in answer, f"{answer}")
    patch("Stream", "w-plain", maxAge="1h")
    converged("Stream", "w-plain")
    config = stream_info(world, "w-plain")["config"]
    expect((config["max_consumers"], config["max_age"]) == (7, 3600 * 10**9), f"{config}")
    remove(second, *objects)


@typed_case
def events_name_the_fields_of_the_kind(world: World) -> None:
    """a bucket's events and conditions name its own fields, and a durability change has one event for each effect"""
    bucket = manifest("KeyValue", "w-words", replicas=3, deletionPolicy="Delete")
    apply_all(bucket)
    converged("KeyValue", "w-words")
    patch("KeyValue", "w-words", history=5, ttl="1h", syncMode="interval", syncInterval="1s")
    converged("KeyValue", "w-words")
    changes = "history 1 → 5, ttl 0s → 1h, syncInterval unset → 1s, syncMode always → interval"
    told("w-words", "ConfigApplied", contains=[f"update the bucket: {changes}"])
    for node in world.nodes:
        told("w-words", "DurabilityStep", contains=[f"{node.name} now uses syncMode interval at 1s"])
    events = get("event", "", fieldSelector="involvedObject.name=w-words,reason=DurabilityStep")["items"]
    notes = [event["message"] for event in events]
    expect(all(" now uses " in note for note in notes), f"{notes}")
    patch("KeyValue", "w-words", history=9, updatePolicy="CreateOnly")
    reaches("KeyValue", "w-words", "ConfigSynced", "False", "DriftIgnored", ": history; set updatePolicy: Enforce")
    remove(bucket)
