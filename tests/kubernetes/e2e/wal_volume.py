"""A volume for the WAL is added to a running cluster."""

import json
from typing import Any

from bad_changes import create, restart, stalled
from world import CLUSTERS, ROOT, STREAMS, Ledgers, World, condition, expect, get, kubectl, wait_until

PODS = [f"headwater-{ordinal}" for ordinal in range(3)]


def _set_wal(space: str, wal: Any, *, ok: bool = True) -> str:
    patch = json.dumps({"spec": {"storage": {"wal": wal}}})
    return str(kubectl("patch", CLUSTERS, "headwater", "-n", space, "--type=merge", "-p", patch, ok=ok)[1])


def _has_volume(space: str) -> list[bool]:
    pods = World.pods(space)
    return [any(volume["name"] == "wal" for volume in pods[name]["spec"]["volumes"]) for name in PODS if name in pods]


def _settles(space: str) -> None:
    def probe() -> bool:
        found = get(CLUSTERS, "headwater", space)
        seen = condition(found, "RolloutComplete")
        expect(seen[0] == "True" and condition(found, "Recovered")[0] == "True", f"{seen}")
        return bool(found["status"]["observedGeneration"] == found["metadata"]["generation"])

    wait_until(300, "the rollout is complete", probe)


def add(space: str) -> str:
    """On a cluster of its own. The first attempt fails at the last pod, whose PVC no volume matches."""
    rollout = {"canaryDuration": "5s", "recoveryTimeout": "30s"}
    create(space, "StreamCluster", "headwater", {"imagePullPolicy": "Never", "rollout": rollout})
    kubectl("apply", "-n", space, "-f", ROOT / "examples/orders.yaml")
    kubectl("wait", "--for=condition=Ready", STREAMS, "--all", "-n", space, "--timeout=120s", timeout=130)
    _settles(space)
    ledger = Ledgers(space, streams=["ORDERS"])
    ledger.publish()

    spec = {"accessModes": ["ReadWriteOnce"], "storageClassName": "none", "resources": {"requests": {"storage": "1Gi"}}}
    pvc = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": f"wal-{PODS[2]}"}, "spec": spec}
    kubectl("apply", "-n", space, "-f", "-", stdin=json.dumps(pvc))
    _set_wal(space, {})
    wait_until(240, "the last pod is tried", lambda: _has_volume(space) == [True] * 3)
    stalled("VolumeProblem", "PersistentVolumeClaim", space)
    wait_until(240, "all are rolled back", lambda: _has_volume(space) == [False] * 3)
    _set_wal(space, None)
    _settles(space)

    kubectl("delete", "pvc", f"wal-{PODS[2]}", "-n", space)
    _set_wal(space, {})

    def is_first_on_trial() -> bool:
        first = World.pods(space).get(PODS[0])
        return bool(first and condition(first, "Ready")[0] == "True" and _has_volume(space) == [True, False, False])

    wait_until(120, "the first pod has its volume", is_first_on_trial)
    restart(PODS[2], "delete", space)
    _settles(space)
    for name in PODS:
        log = kubectl("logs", name, "-n", space)[0]
        expect("/wal/wal-" in log, f"the WAL of {name} is not on its volume: {log[:1000]}")
    expect("can be removed only while" in (refusal := _set_wal(space, None, ok=False)), refusal)
    names = [each["metadata"]["name"] for each in get("statefulset", "", space)["items"]]
    expect(names == ["headwater"], f"{names}")

    run = ledger.rest()["ORDERS"]
    expect(not run["refused"] and not run["unknown"], f"publishes failed: {run}")
    return f"{ledger.audit(PODS)} confirmed, none lost, longest gap {run['longest_gap']:.1f} s"
