"""Replay estimates, their limit, the history of recoveries and the progress of a catch-up, on real nodes."""

import json
import os
from collections.abc import Callable
from typing import Any
from unittest.mock import patch as mock

from cases import STREAMS, case, current, js, patch, patch_refused, replicas, settled, shard
from harness import Node, World, apply
from lib.connection import Conn
from lib.kube import TIMEOUT, kubectl
from lib.processes import run
from lib.waiting import expect, wait_until
from manifests import stream
from records import events, in_status, on_node

MIB = 1 << 20
KEY = "headwater.max_replay_bytes"
# Each object has the name of its stream and of its subject.
R3, R1 = "replay-r3", "replay-r1"


def fill(node: Node, name: str, count: int, size: int, between: Callable[[], None] = lambda: None) -> None:
    """Publishes messages that do not compress, one at a time, and calls `between` after every twentieth."""
    with Conn(("127.0.0.1", node.listen), timeout=TIMEOUT) as conn:
        for number in range(count):
            wait_until(
                TIMEOUT, "an ack", lambda: '"seq"' in str(conn.request(name, os.urandom(size))), retry=(OSError,)
            )
            if number % 20 == 19:
                between()


def host_of_r1(world: World) -> Node:
    nodes: dict[str, Node] = {node.name: node for node in world.nodes}
    return nodes[current(R1)["status"]["leader"]]


def history(node: Node, name: str) -> list[Any]:
    found = (node.get(f"/v1/recovery/history/$G/{name}") or {}).get("replicas")
    return list(found[0]["recoveries"]) if found else []


def saved(node: Node) -> str:
    path = node.store / "replicas/recoveries"
    return path.read_text() if path.exists() else ""


def crash(node: Node) -> None:
    """Kills the node, and waits until both streams have a new record that is on disk."""
    assert node.process
    node.process.kill()
    node.start()
    for name in (R3, R1):
        wait_for_record(node, name)


def wait_for_record(node: Node, name: str) -> None:
    record = wait_until(TIMEOUT, f"{name} has recovered", lambda: on_node(node, name).get("last_recovery"))
    text = json.dumps(record, separators=(",", ":"))[:-1]
    wait_until(TIMEOUT, "the record is saved", lambda: text in saved(node))


def wait_for_replicas(world: World) -> None:
    def are_level() -> bool:
        marks = [on_node(node, R3).get("watermarks", {}) for node in world.nodes]
        return len({mark.get(key) for mark in marks for key in ("applied", "accepted", "synced")}) == 1

    wait_until(TIMEOUT, "every replica has applied everything", are_level)


def fresh_status(name: str, node: Node, key: str) -> Any:
    """Numbers alone are written rarely, so this makes a write due, with an edit that changes nothing on the nodes."""
    patch(name, {"preventUpdate": None if "preventUpdate" in current(name)["spec"] else False})
    return replicas(current(name)).get(node.name, {}).get(key)


def metric(node: Node, name: str, labels: str) -> float | None:
    start = f"headwater_replica_{name}{{{labels}}} "
    lines = World.http(node.http, "/metrics").splitlines()
    return next((float(line.removeprefix(start)) for line in lines if line.startswith(start)), None)


def cli(world: World, node: Node, *flags: str) -> str:
    return run([world.node_binary, "recovery", "--url", node.url(), "--stream", R3, *flags])


def a_crash_replays_the_predicted_bytes(world: World) -> None:
    """a crash replays the bytes that were predicted, and only then is there an estimate of the time"""
    for name, count in ((R3, 3), (R1, 1)):
        apply(stream(name, replicas=count, deletionPolicy="Delete"))
    for name in (R3, R1):
        settled(name)
    node = host_of_r1(world)
    for name in (R3, R1):
        fill(node, name, 48, 64 << 10)
    wait_for_replicas(world)
    predicted = {name: on_node(node, name)["replay"] for name in (R3, R1)}
    for name, replay in predicted.items():
        expect(list(replay) == ["bytes"] and 3 * MIB < replay["bytes"] < 4 * MIB, f"{name}: {replay}")
        expect(metric(node, "replay_bytes", f'stream="{name}"') == replay["bytes"], f"{name}: the metric differs")
        expect(metric(node, "replay_estimate_seconds", f'stream="{name}"') is None, "an estimate without a rate")
    wait_until(TIMEOUT, "status has the bytes", lambda: fresh_status(R3, node, "replay") == predicted[R3])

    crash(node)
    for name, replay in predicted.items():
        records = history(node, name)
        expect([record["bytes_replayed"] for record in records] == [replay["bytes"]], f"{replay} became {records}")
        fill(node, name, 16, 64 << 10)
    wait_for_replicas(world)
    for name in (R3, R1):
        replay = on_node(node, name)["replay"]
        expect(replay["estimated_ms"] == -(-replay["bytes"] * 1000 // replay["bytes_per_second"]) > 0, f"{replay}")
        seconds = metric(node, "replay_estimate_seconds", f'stream="{name}"')
        expect(seconds == replay["estimated_ms"] / 1000, f"the metric is {seconds}, and the report {replay}")
    wait_until(TIMEOUT, "status has the estimate", lambda: (fresh_status(R3, node, "replay") or {}).get("estimatedMs"))
    settled(R3)
    for shown in (kubectl("headwater", "recovery", R3)[0], cli(world, node)):
        expect("would replay 1.0 MiB after a crash, in about " in shown and "rate not measured yet" in shown, shown)


def every_restart_gets_one_event(world: World) -> None:
    """three restarts while no operator runs make three events, and the history and the rate survive them"""
    node = host_of_r1(world)
    wait_until(TIMEOUT, "the first crash has its event", lambda: events(R3, "ReplicaRecovered"))
    world.operators[-1].stop()
    crash(node)
    rate = on_node(node, R3)["replay"]["bytes_per_second"]
    crash(node)
    crash(node)
    expect(on_node(node, R3)["replay"]["bytes_per_second"] == rate, "an empty replay changed the rate")
    world.operator = world.start_operator()

    def check_events(name: str) -> None:
        starts = [record["started_at"] for record in history(node, name)]
        wait_until(TIMEOUT, "status has the last", lambda: (in_status(name, node) or {}).get("startedAt") == starts[-1])
        found = events(name, "ReplicaRecovered")
        counts = [sum(f"starting {start}:" in event["message"] for event in found) for start in starts]
        expect(counts == [1] * 4 and len(found) == 4, f"{starts}: {[event['message'] for event in found]}")

    check_events(R3)
    check_events(R1)
    for shown in (kubectl("headwater", "recovery", R3, "--history")[0], cli(world, node, "--history")):
        expect(shown.count("recovered from a ") == 4, shown)

    # Events that have expired are not repeated.
    kubectl("delete", "event", *(event["metadata"]["name"] for event in events(R3, "ReplicaRecovered")))
    world.operators[-1].stop()
    world.operator = world.start_operator()
    fresh_status(R3, node, "replay")
    expect(not events(R3, "ReplicaRecovered"), "the events were repeated")


def wait_for_limit(world: World, name: str, limit: int | None) -> None:
    def holds() -> bool:
        shown = [entry.get("replay", {"maxBytes": "unknown"}) for entry in replicas(current(name)).values()]
        return bool(shown) and all(replay.get("maxBytes") == limit for replay in shown)

    wait_until(TIMEOUT, f"every replica of {name} has the limit {limit}", holds)
    stored = js(world, f"STREAM.INFO.{name}")["config"]["metadata"].get(KEY)
    expect(stored == (limit and str(limit)), f"{KEY} is {stored!r}")


def the_limit_holds_under_load(world: World) -> None:
    """maxReplayBytes applies to a live stream, on every replica and on R1, and holds under load"""
    patch_refused(R3, {"maxReplayBytes": "1M"}, "maxReplayBytes must be at least 1Mi")
    seen: list[int] = []

    def sample() -> None:
        groups = [on_node(node, name) for node in world.nodes for name in (R3, R1)]
        seen.extend(group["replay"]["bytes"] for group in groups if group)

    for name in (R3, R1):
        patch(name, {"maxReplayBytes": "4Mi"})
    for name in (R3, R1):
        wait_for_limit(world, name, 4 * MIB)
        # Without the limit, none of this would be in a checkpoint.
        fill(world.nodes[0], name, 440, 16 << 10, sample)
    expect(MIB < max(seen) <= 4 * MIB, f"up to {max(seen)} bytes would have been replayed")
    patch(R1, {"maxReplayBytes": None})
    wait_for_limit(world, R1, None)


def a_catch_up_shows_its_progress(world: World) -> None:
    """a slow catch-up shows with an estimate, and a corrupt history costs nothing but the history"""
    node = next(node for node in world.nodes if node.name != current(R3)["status"]["leader"])
    node.process.stop()
    # The leader drops what the node has missed from its log.
    fill(next(other for other in world.nodes if other is not node), R3, 600, 16 << 10)
    (node.store / "replicas/recoveries").write_text(saved(node)[:-9])
    faults = world.dir / "replay-faults"
    faults.write_text("write .incoming delay 1000\n")
    with mock.dict(os.environ, HEADWATER_DISK_FAULTS=str(faults)):
        node.start()
    try:

        def transfer() -> Any:
            progress = on_node(node, R3).get("progress", {})
            return progress.get("stage") == "SnapshotTransfer" and "remaining_ms" in progress and progress

        progress = wait_until(TIMEOUT, "a transfer with an estimate", transfer)
        faults.write_text("write .incoming hang\n")
        expect(0 < progress["done"] < progress["total"] and progress["total"] > 4 * MIB, f"{progress}")
        labels = f'stream="{R3}",stage="SnapshotTransfer"'
        expect(metric(node, "recovery_work_expected", labels) == progress["total"], "the metric differs")
        expect(metric(node, "recovery_remaining_seconds", labels), "the metrics have no estimate")
        expect("is receiving a snapshot: " in cli(world, node), "the CLI shows no progress")
        wait_until(TIMEOUT, "progress in status", lambda: (fresh_status(R3, node, "progress") or {}).get("remainingMs"))
    finally:
        faults.unlink()
    wait_for_record(node, R3)
    settled(R3)
    expect(len(history(node, R3)) == 1, f"the history is {history(node, R3)}")
    wait_until(TIMEOUT, "the progress is gone", lambda: not fresh_status(R3, node, "progress"))
    wait_for_limit(world, R3, 4 * MIB)


def the_history_goes_with_its_stream(world: World) -> None:
    """deleting a stream removes its recoveries from the nodes' files"""
    node = next(node for node in world.nodes if history(node, R3))
    records = history(node, R3)

    def is_saved() -> bool:
        return any(entry["recoveries"] == records for entry in json.loads(saved(node).partition("\n")[2]).values())

    expect(is_saved(), f"{records} are not in {saved(node)}")
    kubectl("delete", STREAMS, R3, R1)
    wait_until(TIMEOUT, "the records are gone", lambda: not is_saved())


shard("recovery")
case(a_crash_replays_the_predicted_bytes)
case(every_restart_gets_one_event)
case(the_limit_holds_under_load)
case(a_catch_up_shows_its_progress)
case(the_history_goes_with_its_stream)
