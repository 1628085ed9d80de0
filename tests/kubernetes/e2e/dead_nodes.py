"""Pods on dead Kubernetes nodes are replaced, by the operator and by `kubectl headwater replace`."""

import contextlib
import json
import os
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import bad_changes
from world import (
    CLUSTERS,
    OPERATOR_SPACE,
    ROOT,
    SPACE,
    STREAMS,
    World,
    cluster_tool,
    condition,
    delete_pods,
    expect,
    get,
    helm,
    kubectl,
    told,
    wait_until,
)

LONG = "HEADWATER_LONG" in os.environ


def _patch(kind: str, name: str, spec: dict[str, Any]) -> None:
    kubectl("patch", kind, name, "-n", SPACE, "--type=merge", "-p", json.dumps({"spec": spec}))


def _volume(pod: str) -> Any:
    return (get("pvc", f"data-{pod}", SPACE) or {}).get("spec", {}).get("volumeName")


def _is_ready(node: str) -> bool:
    return bool(condition(json.loads(kubectl("get", "node", node, "-o", "json")[0]), "Ready")[0] == "True")


def _replace(pod: str, *flags: str, ok: bool = True) -> str:
    return "".join(kubectl("headwater", "replace", pod, "-n", SPACE, *flags, ok=ok))


def _create_r1_stream_on(pod: str) -> None:
    for number in range(6):
        name = f"single-{number}"
        metadata = {"name": name, "labels": {"single": "yes"}, "annotations": {"headwater.dev/confirm-delete": name}}
        spec = {"subjects": [name], "replicas": 1, "deletionPolicy": "Delete"}
        stream = {"apiVersion": "headwater.dev/v1alpha1", "kind": "Stream", "metadata": metadata, "spec": spec}
        kubectl("create", "-n", SPACE, "-f", "-", stdin=json.dumps(stream))
        kubectl("wait", "--for=condition=Ready", f"{STREAMS}/{name}", "-n", SPACE, "--timeout=50s")
        if get(STREAMS, name, SPACE)["status"]["leader"] == pod:
            return
    expect(False, f"no R1 stream was placed on {pod}")


def _delete_r1_streams() -> None:
    kubectl("delete", STREAMS, "-n", SPACE, "-l", "single=yes", timeout=120)


@contextlib.contextmanager
def _replaced_while_dead(world: World, node: str, pod: str) -> Iterator[None]:
    """Cuts a node off, expects the block to replace its pod, and reconnects it with the old process still running."""
    old = _volume(pod)
    _patch("pv", old, {"persistentVolumeReclaimPolicy": "Delete"})
    cluster_tool("link", node, "down")
    try:
        if not LONG:
            # The node controller would write this after its 40 s grace period.
            ready = {"type": "Ready", "lastTransitionTime": time.strftime("%FT%TZ", time.gmtime())}
            for what, value in ((f"node/{node}", "Unknown"), (f"pod/{pod}", "False")):
                status = json.dumps({"status": {"conditions": [ready | {"status": value}]}})
                kubectl("patch", what, "-n", SPACE, "--subresource=status", "-p", status)
        wait_until(90, f"{node} is not Ready", lambda: not _is_ready(node))
        yield
        wait_until(90, f"{pod} has a new volume", lambda: _volume(pod) not in (None, old))
        wait_until(90, f"{pod} is Ready", lambda: condition(get("pod", pod, SPACE), "Ready")[0] == "True")
    finally:
        cluster_tool("link", node, "up")
    wait_until(90, f"{node} is Ready", lambda: _is_ready(node))
    world.settled()
    kept = get("pv", old)
    found = kept["spec"]["persistentVolumeReclaimPolicy"], kept["status"]["phase"], kept["metadata"].get("labels")
    expect(found == ("Retain", "Released", {"headwater.dev/replaced": pod}), f"the old volume is {found}")
    expect(list(Path(kept["spec"]["local"]["path"]).glob("**/streams/*/checkpoint")), "the old volume has no streams")


def _by_timeout(world: World, node: str, pod: str) -> None:
    _patch(CLUSTERS, "headwater", {"rollout": {"replaceAfter": "10s"}})
    told("headwater", "ReplaceBlocked", "Warning", ("rbac.replacePods",), SPACE)
    chart, values = ROOT / "charts/headwater-operator", "rbac.replacePods=true,deletionGuard.action=Deny"
    helm("upgrade", "headwater-operator", chart, "-n", OPERATOR_SPACE, "--reuse-values", "--set", values)
    expect("still running" in _replace(pod, "--accept-loss", ok=False), "a healthy pod must be refused")
    _create_r1_stream_on(pod)
    old, why = _volume(pod), f"has its only replica on {pod}"
    with _replaced_while_dead(world, node, pod):
        advice = f"node {node} is not ready; if it will not return, run kubectl headwater replace {pod}"
        bad_changes.stalled("NodeLost", advice)
        wait_until(60, "the plugin names the R1 stream", lambda: why in _replace(pod, ok=False))
        expect("would be replaced" in _replace(pod, "--accept-loss", "--dry-run"), "a confirmation must go ahead")
        told("headwater", "ReplaceBlocked", "Warning", (why, "--accept-loss"), SPACE)
        expect(get("pv", old)["spec"]["persistentVolumeReclaimPolicy"] == "Delete", "a replacement has begun")
        _delete_r1_streams()
    told("headwater", "VolumeReplaced", "Warning", (pod, old), SPACE)
    _patch(CLUSTERS, "headwater", {"rollout": {"replaceAfter": None}})


def _by_command(world: World, node: str, pod: str) -> None:
    """Gives up an R1 stream, and starts from a pod that is Pending because of its local volume."""
    _create_r1_stream_on(pod)
    with _replaced_while_dead(world, node, pod):
        delete_pods(pod, flags=("--force", "--grace-period=0"))
        wait_until(60, f"{pod} is replaced", lambda: "is kept" in _replace(pod, "--accept-loss"))
        _delete_r1_streams()


def replace_pods(world: World, client_node: str, operator_node: str) -> None:
    """A Kubernetes node without clients dies, and in the long form the other one after it."""
    pods = {pod["spec"]["nodeName"]: name for name, pod in world.pods().items()}
    first, second = sorted(pods.keys() - {client_node}, key=lambda node: node == operator_node)
    # Keeps the first replacement off the node that dies next.
    kubectl("taint", "node", second, "dies-next:NoSchedule")
    try:
        _by_timeout(world, first, pods[first])
        if LONG:
            _by_command(world, second, pods[second])
    finally:
        kubectl("taint", "node", second, "dies-next-")
