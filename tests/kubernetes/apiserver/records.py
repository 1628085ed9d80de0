"""What a Stream's status and events say about recoveries, edits and a lost volume."""

import json
import os
import shutil
from typing import Any

from cases import CLUSTERS, STREAMS, case, current, is_condition, js, nats, patch, publish, replicas, settled, shard
from harness import Node, World, apply
from lib.kube import TIMEOUT, Watch, condition, get, kubectl, told
from lib.waiting import expect, wait_until
from manifests import stream


def events(name: str, reason: str) -> list[dict[str, Any]]:
    return list(get("event", "", fieldSelector=f"involvedObject.name={name},reason={reason}")["items"])


def on_node(node: Node, name: str) -> dict[str, Any]:
    """Returns a replica's entry in /v1/recovery, which is empty if there is none."""
    groups = (node.get("/v1/recovery") or {}).get("groups", [])
    return next((group for group in groups if group["stream"] == name), {})


def in_status(name: str, node: Node) -> Any:
    return replicas(current(name)).get(node.name, {}).get("lastRecovery")


def a_recovery_is_recorded_once(world: World) -> None:
    """a recovery from an async snapshot while no operator runs is in status, in the plugin and in exactly one event"""
    apply(stream("crash", name="CRASH", subjects=["crash"], replicas=3))
    settled("crash")
    node = next(node for node in world.nodes if node.name != current("crash")["status"]["leader"])
    world.operators[-1].stop()
    nats(world, "publish", "crash", os.urandom(50_000).hex(), "--count", "50", "--jetstream", "--quiet")
    wait_until(TIMEOUT, "an async snapshot", lambda: on_node(node, "CRASH").get("snapshot", {}).get("async"))
    node.process.kill()
    node.start()
    reported: Any = wait_until(TIMEOUT, "the node has a record", lambda: on_node(node, "CRASH").get("last_recovery"))
    world.operator = world.start_operator()
    record = wait_until(TIMEOUT, "the record is in status", lambda: in_status("crash", node))
    same = {key.lower(): value for key, value in record.items()} == {k.replace("_", ""): v for k, v in reported.items()}
    expect(same, f"status has {record}, the node {reported}")
    expect(record["cause"] == "Crash" and record["snapshotAsync"] and record["digestVerified"], f"{record}")
    texts = [f"{node.name} recovered from a crash", f"async snapshot {record['snapshotIndex']} (digest verified)"]
    told("crash", "ReplicaRecovered", "Warning", contains=texts)
    settled("crash")
    shown = kubectl("headwater", "recovery", "crash")[0]
    expect(all(text in shown for text in texts), shown)

    # The state after an operator has died between writing the event and writing the status.
    world.operators[-1].stop()
    path = f"/status/replicas/{list(replicas(current('crash'))).index(node.name)}/lastRecovery"
    removal = json.dumps([{"op": "remove", "path": path}])
    kubectl("patch", STREAMS, "crash", "--subresource=status", "--type=json", "-p", removal)
    world.operator = world.start_operator()
    wait_until(TIMEOUT, "the record is back", lambda: in_status("crash", node) == record)
    found = events("crash", "ReplicaRecovered")
    expect(len(found) == 1 and not found[0].get("series"), f"expected one event, found {found}")

    # An event that has expired is not repeated.
    kubectl("delete", "event", found[0]["metadata"]["name"])
    world.operators[-1].stop()
    world.operator = world.start_operator()
    patch("crash", {"description": "reconciled"})
    settled("crash")
    expect(not events("crash", "ReplicaRecovered") and in_status("crash", node) == record, "the event was repeated")
    kubectl("delete", STREAMS, "crash")


def edits_keep_ready_and_have_their_own_events(world: World) -> None:
    """Ready stays True through edits, six durability changes make six events, and the columns show the counts"""
    apply(stream("r1", name="R1", subjects=["r1"], replicas=1))
    settled("r1")
    publish(world, "r1", 7)
    js(world, "CONSUMER.CREATE.R1.C", {"stream_name": "R1", "config": {"durable_name": "C", "ack_policy": "explicit"}})
    intervals = [f"{n}s" for n in range(1, 7)]
    with Watch(STREAMS, "r1") as watch:
        patch("r1", {"description": "edited"})
        kubectl("wait", "--for=condition=Ready", f"{STREAMS}/r1", f"--timeout={TIMEOUT}s")
        expect(condition(current("r1"), "ConfigSynced")[0] == "True", "kubectl wait ended before the edit was applied")
        for interval in intervals:
            patch("r1", {"syncMode": "interval", "syncInterval": interval})
            settled("r1")
        answers = {condition(version, "Ready")[:2] for version in watch.seen()}
    expect(answers == {("True", "Available")}, f"Ready was {answers}")
    for interval in intervals:
        told("r1", "ConfigApplied", contains=[f"→ {interval}"])
    columns = dict(zip(*map(str.split, kubectl("get", STREAMS, "r1")[0].splitlines()), strict=True))
    size = str(js(world, "STREAM.INFO.R1")["state"]["bytes"])
    wanted = {"READY-REPLICAS": "1/1", "MESSAGES": "7", "BYTES": size, "CONSUMERS": "1", "SYNC-MODE": "interval"}
    expect(wanted.items() <= columns.items(), f"expected {wanted} in {columns}")


def a_lost_volume_is_reported_and_can_be_discarded(world: World) -> None:
    """an R1 stream that loses its volume is DataLost and names the command that recreates it"""
    error = kubectl("headwater", "discard-lost", "R1", ok=False)[1]
    expect("nothing was deleted" in error and js(world, "STREAM.INFO.R1")["state"]["messages"] == 7, error)
    node = next(node for node in world.nodes if node.name == current("r1")["status"]["leader"])
    node.process.kill()
    shutil.rmtree(node.store)
    node.start()
    wait_until(TIMEOUT, "the loss is reported", is_condition(STREAMS, "r1", "DataLost", "True", "VolumeLost"))
    told("r1", "DataLost", "Warning", contains=[node.name])
    stalled, _, message = condition(current("r1"), "Stalled")
    expect(stalled == "True", "the stream is not Stalled")
    told("orders", "ReplicaRecovered", "Warning", contains=[f"{node.name} was repaired"])
    wait_until(TIMEOUT, "the cluster waits for nothing", is_condition(CLUSTERS, "headwater", "Reconciling", "False"))
    # A stopping operator returns its fence, which the plugin would otherwise wait for.
    world.operators[-1].stop()
    world.operator = world.start_operator()
    kubectl(*message.partition("run: kubectl ")[2].split())
    settled("r1")
    publish(world, "r1", 1)
    expect(condition(current("r1"), "DataLost")[:2] == ("True", "StreamRecreated"), "the loss is no longer shown")
    kubectl("delete", STREAMS, "r1")


shard("reports")
case(a_recovery_is_recorded_once)
case(edits_keep_ready_and_have_their_own_events)
case(a_lost_volume_is_reported_and_can_be_discarded)
