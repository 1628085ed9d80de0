"""The status stays true through a pause, a client's edit, a loss and a rejected write."""

import itertools
import json
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from cases import CLUSTERS, STREAMS, is_condition, js, publish, shard
from harness import World
from kinds import apply_all, converged, manifest, patch, reaches, restart_operator, typed_case
from lib.kube import TIMEOUT, condition, get, kubectl, told
from lib.processes import run
from lib.waiting import expect, wait_until
from single_pod import single_pod
from users_cluster import declare, is_at, secret

# The nodes' planner takes a turn each second.
PLANNER_TURNS_SECONDS = 2.5

shard("fleet")


def report(world: Any) -> Any:
    return world.nodes[0].get("/v1/recovery")


def paused_streams(world: World) -> list[str]:
    return sorted(each["name"] for each in report(world)["paused_streams"])


def sync_modes(world: World, name: str) -> list[str]:
    [group] = [each for each in report(world)["groups"] if each["stream"] == name]
    return sorted(voter["effective"]["sync_mode"] for voter in group["voters"])


def ask_for_no_wait(world: World, name: str) -> None:
    config = js(world, f"STREAM.INFO.{name}")["config"]
    answer = js(world, f"STREAM.UPDATE.{name}", config | {"metadata": {"headwater.sync_mode": "noWait"}})
    expect("error" not in answer, f"{name}: {answer}")


@typed_case
def a_pause_holds_without_the_operator_and_ends_with_its_object(world: World) -> None:
    """the nodes leave a paused stream alone, and continue once its annotation or its object is gone"""
    held = ["p-deleted", "p-resumed"]
    names = (*held, "p-free", "p-typo")
    objects = [manifest("Stream", name, replicas=3, updatePolicy="CreateOnly") for name in names]
    apply_all(*objects, manifest("Stream", "p-observer", name="p-resumed", updatePolicy="ObserveOnly"))
    for name in names:
        converged("Stream", name)
    apply_all(manifest("Stream", "p-rival", name="p-resumed"))
    reaches("Stream", "p-rival", "Stalled", "True", "AdoptionRefused")
    kubectl("annotate", STREAMS, *held, "headwater.dev/paused=true")
    for name in held:
        reaches("Stream", name, "Reconciling", "False", "Paused", "remove the annotation")
    expect(paused_streams(world) == held, "the status says so before the nodes know")
    typo = {"metadata": {"annotations": {"headwater.dev/paused": "true"}}, "spec": {"subjects": ["a.>.b"]}}
    kubectl("patch", STREAMS, "p-typo", "--type=merge", "-p", json.dumps(typo))
    reaches("Stream", "p-typo", "Stalled", "True", "InvalidSpec")
    expect(paused_streams(world) == [*held, "p-typo"], "an invalid spec keeps the pause from the nodes")
    kubectl("delete", STREAMS, "p-typo")

    assert world.operator
    world.operator.stop()
    for name in (*held, "p-free"):
        ask_for_no_wait(world, name)
    wait_until(TIMEOUT, "the nodes change the other stream", lambda: sync_modes(world, "p-free") == ["noWait"] * 3)
    time.sleep(PLANNER_TURNS_SECONDS)
    expect([sync_modes(world, name) for name in held] == [["always"] * 3] * 2, "a paused stream has changed")

    kubectl("delete", STREAMS, "p-deleted")
    restart_operator(world)
    reaches("Stream", "p-observer", "DurabilityInSync", "False", "Rolling")
    reaches("Stream", "p-observer", "Reconciling", "False", "Paused", "the object that owns the stream")
    wait_until(TIMEOUT, "the deleted object's pause ends", lambda: paused_streams(world) == ["p-resumed"])
    expect(sync_modes(world, "p-resumed") == ["always"] * 3, "another object has changed a paused stream")
    expect(condition(get(STREAMS, "p-rival"), "Stalled")[0] == "True", "the owner's pause has hidden a conflict")
    observer = manifest("Stream", "p-observer", name="p-resumed", updatePolicy="ObserveOnly")
    planned = kubectl("headwater", "plan", "-f", "-", stdin=json.dumps(observer))[0]
    expect("paused" in planned and "switch" not in planned, planned)
    kubectl("annotate", STREAMS, "p-resumed", "headwater.dev/paused-")
    wait_until(TIMEOUT, "the change finishes", lambda: sync_modes(world, "p-resumed") == ["noWait"] * 3)
    wait_until(TIMEOUT, "the pause ends", lambda: not paused_streams(world))
    kubectl("delete", STREAMS, "p-rival", "p-resumed", "p-free", "p-observer")
    for name in names:
        js(world, f"STREAM.DELETE.{name}")


def set_floor(mode: str | None) -> None:
    kubectl(
        "patch",
        CLUSTERS,
        "headwater",
        "--type=merge",
        "-p",
        json.dumps({"spec": {"streamPolicy": {"minSyncMode": mode}}}),
    )


@typed_case
def a_stream_that_a_client_weakens_is_reported_without_a_resync(world: World) -> None:
    """a weaker promise and its correction are Warnings, and streams below the floor are flagged, owned or not"""
    assert world.operator
    world.operator.stop()
    world.operator = world.start_operator("--resync-seconds", "3600")
    names = ["w-kept", "w-enforced"]
    try:
        set_floor("interval")
        apply_all(
            manifest("Stream", "w-kept", replicas=3, updatePolicy="CreateOnly", deletionPolicy="Delete"),
            manifest("Stream", "w-enforced", replicas=3, deletionPolicy="Delete"),
        )
        for name in names:
            converged("Stream", name)
        js(world, "STREAM.CREATE.w-unowned", {"name": "w-unowned"})
        for name in (*names, "w-unowned"):
            ask_for_no_wait(world, name)
        told("w-kept", "PromiseWeakened", "Warning", contains=["from always+async to noWait"])
        status = reaches("Stream", "w-kept", "BelowFloor", "True", "BelowMinSyncMode", "has syncMode noWait")
        expect(status["promise"]["syncMode"] == "noWait", status["promise"])
        told("w-enforced", "DriftCorrected", "Warning")
        flagged = is_condition(CLUSTERS, "headwater", "BelowFloor", "True", contains=["w-kept, w-unowned"])
        wait_until(TIMEOUT, "the cluster names both", flagged)
    finally:
        set_floor(None)
        restart_operator(world)
    kubectl("delete", STREAMS, *names)
    js(world, "STREAM.DELETE.w-unowned")


@typed_case
def a_restored_stream_names_its_backup_until_that_is_acknowledged(world: World) -> None:
    """DataLost names the backup that a stream came back from, and the annotation in its message clears it"""
    apply_all(manifest("Stream", "restored", deletionPolicy="Delete"))
    converged("Stream", "restored")
    token = Path(world.dir, "backup-token")
    token.write_text(world.token)
    target = [
        f"--storage={world.dir}/restored",
        f"--url={world.nodes[0].url()}",
        f"--admin-token-file={token}",
        "--stream=restored",
    ]
    run([world.node_binary, "backup", "create", *target, "--id=monday"])
    kubectl("annotate", STREAMS, "restored", "headwater.dev/paused=true")
    reaches("Stream", "restored", "Reconciling", "False", "Paused")
    js(world, "STREAM.DELETE.restored")
    run([world.node_binary, "backup", "restore", *target, "--restore-id=first"])
    kubectl("annotate", STREAMS, "restored", "headwater.dev/paused-")
    converged("Stream", "restored")
    reaches("Stream", "restored", "DataLost", "True", "StreamRecreated", "restored from backup monday, taken at 20")
    kubectl("annotate", STREAMS, "restored", condition(get(STREAMS, "restored"), "DataLost")[2].split()[-1])
    wait_until(TIMEOUT, "it is cleared", lambda: condition(get(STREAMS, "restored"), "DataLost")[0] is None)
    kubectl("delete", STREAMS, "restored")


@typed_case
def an_unsynced_loss_is_cleared_on_the_node_by_the_annotation(world: World) -> None:
    """after kill -9 a noWait stream has DataLost, and the annotation in its message clears the node's report too"""
    apply_all(manifest("Stream", "unsynced", subjects=["unsynced"], syncMode="noWait", deletionPolicy="Delete"))
    converged("Stream", "unsynced")
    [node] = [each for each in world.nodes if each.name == get(STREAMS, "unsynced")["status"]["leader"]]
    publish(world, "unsynced", 10)
    node.process.kill()
    node.start()
    patch("Stream", "unsynced", description="so that it is reconciled before the next resync")
    reaches("Stream", "unsynced", "DataLost", "True", "MessagesUnsynced", "acknowledge-loss=20")
    kubectl("annotate", STREAMS, "unsynced", condition(get(STREAMS, "unsynced"), "DataLost")[2].split()[-1])
    wait_until(TIMEOUT, "it is cleared", lambda: condition(get(STREAMS, "unsynced"), "DataLost")[0] is None)
    [group] = [each for each in node.get("/v1/recovery")["groups"] if each["stream"] == "unsynced"]
    expect(not group.get("losses"), group)
    kubectl("delete", STREAMS, "unsynced")


@typed_case
def an_enforced_floor_binds_clients(world: World) -> None:
    """with streamPolicy.enforce, a node that has the pod's settings rejects a client's weaker stream"""
    space = "floored"
    with single_pod(world, space, streamPolicy={"enforce": True, "minSyncMode": "always"}) as node:
        everything = {"allow": [">"]}
        declare("User", "app", space=space, permissions={"publish": everything, "subscribe": everything})
        wait_until(TIMEOUT, "the User is ready", lambda: is_at("User", "app", "Available", space=space))
        login = secret("app-nats", space)
        client = ["nats", f"--server=127.0.0.1:{node.listen}", f"--user={login['user']}"]
        client += [f"--password={login['password']}", "request", "--raw", "$JS.API.STREAM.CREATE.S"]

        def create(mode: str) -> str:
            config = json.dumps({"name": "S", "metadata": {"headwater.sync_mode": mode}})
            return subprocess.run([*client, config], capture_output=True, text=True, check=True).stdout

        expect("below the server's min-sync-mode always" in (answer := create("noWait")), answer)
        expect('"did_create":true' in (answer := create("always")), answer)


@typed_case
def the_plugin_lists_the_streams_that_no_object_owns(world: World) -> None:
    """unowned lists a client's stream and one whose object is gone, and no stream or bucket that has its object"""
    kept = [manifest(kind, "u-owned", deletionPolicy="Delete") for kind in ("Stream", "KeyValue")]
    apply_all(*kept, manifest("Stream", "u-left"))
    for kind, name in (("Stream", "u-owned"), ("KeyValue", "u-owned"), ("Stream", "u-left")):
        converged(kind, name)
    kubectl("delete", STREAMS, "u-left")
    js(world, "STREAM.CREATE.u-client", {"name": "u-client", "persist_mode": "async"})
    items = json.loads(kubectl("headwater", "unowned", "--json")[0])["items"]
    found = [(each["stream"], each["syncMode"], each["formerOwner"]) for each in items if "u-" in each["stream"]]
    expect(found == [("u-client", "noWait", None), ("u-left", "always", "default/u-left")], items)
    table = kubectl("headwater", "unowned")[0]
    expect(["u-left", "1", "always", "default/u-left"] in [line.split() for line in table.splitlines()], table)
    kubectl("delete", f"{STREAMS},keyvalues.headwater.dev", "u-owned")
    for name in ("u-client", "u-left"):
        js(world, f"STREAM.DELETE.{name}")


def reject_statuses(unless: str) -> None:
    rule = {"apiGroups": ["headwater.dev"], "apiVersions": ["*"], "operations": ["UPDATE"]}
    resources = ["streams/status", "streamclusters/status"]
    match = {"resourceRules": [rule | {"resources": resources, "resourceNames": ["rejected"]}]}
    # Another field manager writes ReconcileFailed, and leaves the rest as it is.
    is_failure = "request.options.fieldManager == 'headwater-operator-failures'"
    policy = {"matchConstraints": match, "validations": [{"expression": f"{is_failure} || {unless}"}]}
    binding = {"policyName": "statuses", "validationActions": ["Deny"]}
    for kind, spec in (("ValidatingAdmissionPolicy", policy), ("ValidatingAdmissionPolicyBinding", binding)):
        head = {"apiVersion": "admissionregistration.k8s.io/v1", "kind": kind, "metadata": {"name": "statuses"}}
        kubectl("apply", "-f", "-", stdin=json.dumps(head | {"spec": spec}))


@typed_case
def a_rejected_status_is_followed_by_a_smaller_one(world: World) -> None:
    """a status that the API server rejects gives way to its conditions alone, or else to Ready=Unknown"""
    apply_all(manifest("Stream", "rejected", deletionPolicy="Delete"))
    converged("Stream", "rejected")

    def edit_until(what: str, holds: Callable[[Any], bool]) -> None:
        """A policy takes a moment to come into force."""

        def probe() -> bool:
            patch("Stream", "rejected", description=str(time.time()))
            return holds(get(STREAMS, "rejected"))

        wait_until(TIMEOUT, what, probe)

    try:
        reject_statuses(unless="!has(object.status.replicas) || size(object.status.replicas) == 0")
        edit_until("the details are gone", lambda found: not found["status"].get("replicas"))
        reaches("Stream", "rejected", "ReconcileFailed", "True", "APIError", "ValidatingAdmissionPolicy")
        expect(condition(get(STREAMS, "rejected"), "Ready")[0] == "True", "the stream serves")
        reject_statuses(unless="object.status.conditions.all(c, c.type != 'Ready' || c.status != 'True')")
        edit_until("Ready is unknown", lambda found: condition(found, "Ready")[0] == "Unknown")
    finally:
        kubectl("delete", "validatingadmissionpolicybinding,validatingadmissionpolicy", "statuses")
    edit_until("the status is whole again", lambda found: bool(found["status"].get("replicas")))
    converged("Stream", "rejected")
    kubectl("delete", STREAMS, "rejected")


@typed_case
def a_rejected_status_of_a_cluster_is_followed_by_a_smaller_one(world: World) -> None:
    """a cluster's rejected status gives way to one without its nodes, and ReconcileFailed ends with the operator"""
    urls = {"clientURL": "nats://127.0.0.1:1", "adminURLs": [world.nodes[0].url()]}
    apply_all(manifest("StreamCluster", "rejected", external=urls))
    wait_until(TIMEOUT, "it has its node", lambda: get(CLUSTERS, "rejected").get("status", {}).get("nodes"))
    ports = itertools.count(2)

    def is_brief() -> bool:
        patch("StreamCluster", "rejected", external=urls | {"clientURL": f"nats://127.0.0.1:{next(ports)}"})
        return not get(CLUSTERS, "rejected")["status"].get("nodes")

    try:
        reject_statuses(unless="!has(object.status.nodes)")
        wait_until(TIMEOUT, "the nodes are gone", is_brief, interval=1)
        reaches("StreamCluster", "rejected", "ReconcileFailed", "True", "APIError", "ValidatingAdmissionPolicy")
        assert world.operator
        world.operator.stop()
        expect(condition(get(CLUSTERS, "rejected"), "ReconcileFailed")[0] is None, "it outlasts the operator")
    finally:
        kubectl("delete", "validatingadmissionpolicybinding,validatingadmissionpolicy", "statuses")
        kubectl("delete", CLUSTERS, "rejected")
        restart_operator(world)
