"""Pods, replicas and leaders spread over the Kubernetes nodes."""

import contextlib
import json
import time
import urllib.request
from collections.abc import Iterator
from typing import Any

from world import (
    CLUSTERS,
    OPERATOR_SPACE,
    SPACE,
    STREAMS,
    World,
    condition,
    expect,
    forwarded,
    get,
    kubectl,
    wait_until,
)

Object = dict[str, Any]
TRIAL = "spreading"
HOST, ZONE, DISK = "kubernetes.io/hostname", "topology.kubernetes.io/zone", "example.com/disk"


def apply(kind: str, name: str, space: str, **spec: Any) -> None:
    version = "v1" if kind == "Pod" else "headwater.dev/v1alpha1"
    manifest = {"apiVersion": version, "kind": kind, "metadata": {"name": name, "namespace": space}, "spec": spec}
    kubectl("apply", "-f", "-", stdin=json.dumps(manifest))


def patch_cluster(**spec: Any) -> None:
    kubectl("patch", CLUSTERS, "headwater", "-n", SPACE, "--type=merge", "-p", json.dumps({"spec": spec}))


def hosts(space: str, cluster: str) -> list[str]:
    """The Kubernetes node of each pod, once all three are scheduled."""

    def scheduled() -> list[str]:
        pods = World.pods(space, f"headwater.dev/cluster={cluster}")
        found = [pods[name]["spec"].get("nodeName") for name in sorted(pods)]
        return found if len(found) == 3 and all(found) else []

    return list(wait_until(90, f"the pods of {cluster} are scheduled", scheduled))


def await_condition(space: str, cluster: str, reason: str, text: str) -> None:
    def holds() -> bool:
        found = condition(get(CLUSTERS, cluster, space), "ReplicasSpread")
        expect(found[1] == reason and text in found[2], str(found))
        return True

    wait_until(90, f"ReplicasSpread of {cluster} has reason {reason}", holds)


@contextlib.contextmanager
def without_zones() -> Iterator[list[Object]]:
    nodes = json.loads(kubectl("get", "nodes", "-o", "json")[0])["items"]
    kubectl("label", "nodes", "--all", f"{ZONE}-")
    try:
        yield nodes
    finally:
        for metadata in (node["metadata"] for node in nodes):
            kubectl("label", "node", metadata["name"], "--overwrite", f"{ZONE}={metadata['labels'][ZONE]}", f"{DISK}-")


@contextlib.contextmanager
def without_access_to_nodes() -> Iterator[None]:
    role = f"clusterrole/{OPERATOR_SPACE}-headwater-operator"
    rules = json.loads(kubectl("get", role, "-o", "json")[0])["rules"]
    patch = ("patch", role, "--field-manager=helm", "--type=merge", "-p")
    kubectl(*patch, json.dumps({"rules": [rule for rule in rules if "nodes" not in rule["resources"]]}))
    try:
        yield
    finally:
        kubectl(*patch, json.dumps({"rules": rules}))


def reserve_a_fifth(node: Object) -> None:
    """The pod never starts, but the scheduler counts its requests."""
    name, capacity = node["metadata"]["name"], node["status"]["capacity"]
    requests = {"cpu": f"{int(capacity['cpu']) * 200}m", "memory": f"{int(capacity['memory'][:-2]) // 5}Ki"}
    container = {
        "name": "load",
        "image": "headwater:absent",
        "imagePullPolicy": "Never",
        "resources": {"requests": requests},
    }
    apply("Pod", name, TRIAL, nodeName=name, containers=[container])


def pods_spread_without_zone_labels(_world: World) -> None:
    """pods spread over unevenly loaded nodes that have no zone; a crowded host is reported without access to Nodes"""
    small = {"imagePullPolicy": "Never", "resources": {"requests": {"cpu": "1m", "memory": "16Mi"}}}
    kubectl("create", "namespace", TRIAL)
    try:
        wait_until(30, "pods are admitted", lambda: "default" in kubectl("get", "serviceaccounts", "-n", TRIAL)[0])
        with without_zones() as nodes, without_access_to_nodes():
            for node in nodes[1:]:
                reserve_a_fifth(node)
            apply("StreamCluster", "spread", TRIAL, image="headwater:absent", **small)
            # The control: the scheduler ignores both constraints, because the nodes lack one of the keys.
            both = [{"maxSkew": 1, "topologyKey": key, "whenUnsatisfiable": "ScheduleAnyway"} for key in (HOST, ZONE)]
            apply(
                "StreamCluster",
                "crowded",
                TRIAL,
                topologySpreadConstraints=both,
                topology={"tagsFromNodeLabels": [DISK]},
                **small,
            )
            spread = hosts(TRIAL, "spread")
            expect(len(set(spread)) == 3, f"the pods are on {spread}")
            for text in (f"host {sorted(hosts(TRIAL, 'crowded'))[1]} holds a majority", "no permission to get Nodes"):
                await_condition(TRIAL, "crowded", "MajorityOnOneHost", text)
    finally:
        kubectl("delete", "namespace", TRIAL, "--wait=false")


def node_labels_become_zones_and_tags(_world: World) -> None:
    """a zone that holds a majority is reported, and a Stream is placed by a label of a Kubernetes node"""
    await_condition(SPACE, "headwater", "Spread", "no host")
    first, second, third = hosts(SPACE, "headwater")

    def placed() -> bool:
        status = get(STREAMS, "placed", SPACE).get("status", {})
        expect(status.get("leader") == "headwater-2", str(status))
        return True

    with without_zones():
        kubectl("label", "nodes", first, second, f"{ZONE}=east")
        kubectl("label", "node", third, f"{DISK}=ssd")
        try:
            apply(
                "Stream",
                "placed",
                SPACE,
                replicas=1,
                deletionPolicy="Delete",
                placement={"tags": ["prod", f"{DISK}:ssd"]},
            )
            wait_until(60, "status names the tags", lambda: "tags not matched" in str(get(STREAMS, "placed", SPACE)))
            patch_cluster(topology={"tags": ["prod"], "tagsFromNodeLabels": [DISK]})
            await_condition(SPACE, "headwater", "MajorityInOneZone", "zone east holds a majority")
            wait_until(60, "the stream is on the labeled node", placed)
        finally:
            kubectl("delete", STREAMS, "placed", "-n", SPACE, "--ignore-not-found")
            patch_cluster(topology=None)


def admin(pod: str, path: str) -> Any:
    with (
        forwarded(f"pod/{pod}", SPACE, 8222) as port,
        urllib.request.urlopen(f"http://127.0.0.1:{port}{path}", timeout=5) as answer,
    ):
        return json.load(answer)


def leaders() -> list[int]:
    return [node["leaders"] for node in admin("headwater-0", "/v1/topology")["nodes"]]


def seconds_until_even() -> float:
    begun = time.monotonic()
    while max(counts := leaders()) - min(counts) > 1:
        expect(time.monotonic() - begun < 60, f"the leaders are still {counts}")
        time.sleep(2)
    return time.monotonic() - begun


def leaders_even_out_after_maintenance(world: World) -> str:
    """no leader is moved to a cordoned node, and leaders are even within a minute of a drain and of a roll"""
    names = [f"even{n}" for n in range(4)]
    for name in names:
        apply("Stream", name, SPACE, replicas=3, deletionPolicy="Delete")
    world.settled()
    host = hosts(SPACE, "headwater")[2]
    kubectl("cordon", host)
    try:
        wait_until(60, "the cordoned pod leads nothing", lambda: leaders()[2] == 0)
        # Past the end of the 60 s of maintenance that the operator asks for.
        time.sleep(70)
        for pod in ("headwater-0", "headwater-1"):
            log = kubectl("logs", pod, "-n", SPACE, "--since=65s")[0].splitlines()
            expect(not any("balancing:" in line and "headwater-2" in line for line in log), f"{pod}: {log}")
        kubectl("drain", host, "--ignore-daemonsets", "--delete-emptydir-data", "--timeout=90s", timeout=100)
    finally:
        kubectl("uncordon", host)
    world.settled()
    drain = seconds_until_even()
    patch_cluster(config={"balance": "Leaders"})
    world.settled(300)
    expect(min(leaders()) == 0, "leaders were balanced during the roll")
    roll = seconds_until_even()
    kubectl("delete", STREAMS, *names, "-n", SPACE)
    return f"even {drain:.0f} s after the drain, {roll:.0f} s after the roll"
