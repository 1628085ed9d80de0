"""Bad changes to a StreamCluster: each must stop at one pod and be rolled back, while a second pod is killed."""

import json
import subprocess
import tempfile
import time
from pathlib import Path
from typing import Any, NamedTuple

from world import (
    CLUSTERS,
    LONGEST_GAP,
    NEXT_IMAGE,
    OPERATOR_SPACE,
    ROOT,
    SPACE,
    STREAMS,
    Ledgers,
    Watch,
    World,
    cluster_tool,
    condition,
    expect,
    get,
    kubectl,
    told,
    wait_until,
)

Object = dict[str, Any]
SELECTOR = "headwater.dev/cluster=headwater"
# Seconds. With the canary down, the second pod's restart costs the quorum.
GAP_WITHOUT_QUORUM = 30


class Change(NamedTuple):
    spec: Object
    reason: str
    text: str


REJECTED_VALUE = Change({"config": {"formatLevel": 99}}, "PodFailed", "--format-level")
NO_WRITES = Change({"config": {"minFreeSpace": "1Pi"}}, "VolumeProblem", "config.minFreeSpace")
BAD_IMAGE = Change({"image": "headwater:absent"}, "ImagePullFailed", "headwater:absent")
LOW_MEMORY = Change({"resources": {"limits": {"memory": "8Mi"}}}, "PodFailed", "memory limit of 8Mi")


def patch(spec: Object) -> None:
    kubectl("patch", CLUSTERS, "headwater", "-n", SPACE, "--type=merge", "-p", json.dumps({"spec": spec}))


def revision(pod: Object) -> str:
    return str(pod["metadata"]["annotations"].get("headwater.dev/revision", "unversioned"))


def stalled(reason: str, text: str, space: str = SPACE) -> None:
    def is_reported() -> bool:
        cluster = get(CLUSTERS, "headwater", space)
        found = condition(cluster, "Stalled")
        expect(found[:2] == ("True", reason) and text in found[2], f"Stalled is {found}")
        expect(condition(cluster, "Reconciling")[0] == "False", "Reconciling hides the reason from helm --wait")
        return True

    wait_until(90, f"status says {reason} and {text!r}", is_reported)


def rolled_back(world: World, good: str) -> None:
    wait_until(90, "the STATUS column says RolledBack", lambda: condition(world.cluster(), "Ready")[1] == "RolledBack")
    found = [revision(pod) for pod in world.pods().values()]
    expect(found == [good] * 3, f"revisions {found} after the rollback to {good}")


def restart(name: str, how: str, space: str = SPACE) -> None:
    """Kills a pod's container or deletes the pod, and waits until a new process serves."""

    def container() -> Object:
        statuses = (get("pod", name, space) or {}).get("status", {}).get("containerStatuses") or [{}]
        return dict(statuses[0])

    before = container()["containerID"]
    if how == "delete":
        kubectl("delete", "pod", name, "-n", space, "--wait=false")
    else:
        cluster_tool("crash", get("pod", name, space)["spec"]["nodeName"], space, name)
    wait_until(90, f"{name} serves again", lambda: (now := container()).get("ready") and now["containerID"] != before)


def evicted(world: World) -> str:
    def terminating() -> str | None:
        return next((name for name, pod in world.pods().items() if "deletionTimestamp" in pod["metadata"]), None)

    return str(wait_until(60, "the canary is evicted", terminating))


def gap(world: Any, limit: float) -> float:
    """Ends one phase of publishing and starts the next."""
    runs = world.ledger.rest()
    world.ledger.publish()
    longest = float(max(run["longest_gap"] for run in runs.values()))
    expect(longest <= limit, f"publishing stalled for {longest:.1f} s: {runs}")
    return longest


def operators(replicas: int) -> None:
    kubectl("scale", "deployment/headwater-operator", "-n", OPERATOR_SPACE, f"--replicas={replicas}")
    if not replicas:
        selector = "app.kubernetes.io/name=headwater-operator"
        wait_until(60, "no operator runs", lambda: not World.pods(OPERATOR_SPACE, selector))


def stops_at_one_pod(world: World, change: Change, how: str) -> str:
    """A pause keeps the failed canary in place, and no operator runs while the second pod restarts."""
    good = world.cluster()["status"]["rollout"]["lastGoodRevision"]
    before = {key: world.cluster()["spec"].get(key) for key in change.spec}
    count = int(
        kubectl("get", "deployment/headwater-operator", "-n", OPERATOR_SPACE, "-o=jsonpath={.spec.replicas}")[0]
    )
    try:
        with Watch("pods", f"--selector={SELECTOR}", SPACE, "--output-watch-events") as watch:
            patch(change.spec)
            canary = evicted(world)
            patch({"rollout": {"paused": True}})
            stalled(change.reason, change.text)
            told("headwater", "CanaryFailed", "Warning", contains=(canary, change.text), namespace=SPACE)
            operators(0)
            with_quorum = gap(world, LONGEST_GAP)
            restart(next(name for name in world.pods() if name != canary), how)
            operators(count)
            without = gap(world, GAP_WITHOUT_QUORUM)
            patch({"rollout": {"paused": None}})
            rolled_back(world, good)
            stalled(change.reason, change.text)
            changed = {
                event["object"]["metadata"]["uid"] for event in watch.seen() if revision(event["object"]) != good
            }
        expect(len(changed) == 1, f"{len(changed)} pods got the change")
    finally:
        operators(count)
        undo = {
            key: dict.fromkeys(value) | before[key] if isinstance(before[key], dict) else before[key]
            for key, value in change.spec.items()
        }
        patch({**undo, "rollout": {"paused": None}})
    return f"gap {with_quorum:.1f} s with the canary failing, {without:.1f} s with a second pod down"


def deletion_races_the_canary(world: World) -> None:
    """A second pod is deleted while the StatefulSet holds the bad template; afterwards the revision is retried."""
    good = world.cluster()["status"]["rollout"]["lastGoodRevision"]
    try:
        patch(BAD_IMAGE.spec)
        canary = evicted(world)
        restart(next(name for name in world.pods() if name != canary), "delete")
        gap(world, GAP_WITHOUT_QUORUM)
        rolled_back(world, good)
        first = world.cluster()["status"]["rollout"]["failure"]
        kubectl("rollout", "restart", "statefulset/headwater", "-n", SPACE)
        wait_until(
            90, "the retry fails too", lambda: world.cluster()["status"]["rollout"].get("failure", first) != first
        )
        rolled_back(world, good)
    finally:
        patch({"image": None})


def refused_by_kubernetes(world: World) -> None:
    """The first template is refused in the StatefulSet, the second only when a pod is created from it."""
    good = world.cluster()["status"]["rollout"]["lastGoodRevision"]
    for field, text in (("dnsPolicy", "dnsPolicy"), ("priorityClassName", "no PriorityClass")):
        try:
            patch({"podTemplate": {"spec": {field: "absent"}}})
            stalled("Refused", text)
            rolled_back(world, good)
        finally:
            patch({"podTemplate": None})


def one_node(space: str) -> None:
    """A single node has no peer to compare with, and growing it changes the template while pods are added."""

    def change(**spec: Any) -> None:
        common = {"imagePullPolicy": "Never", "rollout": {"canaryDuration": "1s"}}
        create(space, "StreamCluster", "headwater", common | spec)

    def shows(column: str, updated: int) -> None:
        def probe() -> bool:
            cluster = get(CLUSTERS, "headwater", space)
            found = condition(cluster, "Ready")[1], cluster["status"].get("updatedReplicas")
            expect(found == (column, updated), f"status is {cluster['status']}")
            return True

        wait_until(120, f"{column} with {updated} updated pods", probe)

    change(replicas=1)
    shows("Available", 1)
    change(replicas=1, **NO_WRITES.spec)
    shows("RolledBack", 0)
    change(replicas=3)
    shows("Available", 3)


def issue_certificate(folder: Path, space: str) -> None:
    """Writes `ca.crt`, and `tls.crt` and `tls.key` for the Service and the pods."""
    request = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes"]
    names = f"subjectAltName=DNS:headwater.{space}.svc,DNS:*.headwater-nodes.{space}.svc"
    leaf = ["-CA", "ca.crt", "-CAkey", "ca.key", "-addext", names, "-addext", "basicConstraints=CA:FALSE"]
    for name, more in (("ca", []), ("tls", leaf)):
        files = ["-subj", f"/CN={name}", "-keyout", f"{name}.key", "-out", f"{name}.crt"]
        subprocess.run([*request, *files, *more], cwd=folder, check=True, capture_output=True)


def create(space: str, kind: str, name: str, spec: Object) -> None:
    manifest = {"apiVersion": "headwater.dev/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec}
    kubectl("apply", "-n", space, "-f", "-", stdin=json.dumps(manifest))


def broken_tls_secret(space: str) -> str:
    """A cluster of its own, whose publishers use TLS."""

    def reload_errors() -> int:
        # A change to a pod makes the kubelet update its files at once.
        kubectl(
            "annotate", "pods", "-n", space, "-l", SELECTOR, "--overwrite", f"example.com/sync={int(time.time()) // 2}"
        )
        return sum(
            "--tls-" in pod.get("reloadError", "") for pod in get(CLUSTERS, "headwater", space)["status"]["pods"]
        )

    def recovered() -> None:
        wait_until(
            90,
            "all nodes have recovered",
            lambda: get(CLUSTERS, "headwater", space)["status"].get("recoveredReplicas") == 3,
        )

    create(
        space,
        "StreamCluster",
        "headwater",
        {"image": NEXT_IMAGE, "imagePullPolicy": "Never", "tls": {"secretName": "tls"}},
    )
    stalled("SecretNotFound", f"{space}/tls does not exist", space)
    with tempfile.TemporaryDirectory() as folder:
        issue_certificate(Path(folder), space)
        secret = ("create", "secret", "tls", "tls", "-n", space, f"--cert={folder}/tls.crt", f"--key={folder}/tls.key")
        kubectl(*secret)
        recovered()
        kubectl("apply", "-n", space, "-f", ROOT / "examples/orders.yaml")
        keys = {"name": "KEYS", "subjects": ["keys.>"], "replicas": 3, "maxMsgsPerSubject": 1, "allowDirect": True}
        create(space, "Stream", "keys", keys)
        kubectl("wait", "--for=condition=Ready", STREAMS, "--all", "-n", space, "--timeout=60s", timeout=70)
        ledger = Ledgers(space, Path(folder) / "ca.crt")
        ledger.publish()
        kubectl("patch", "secret", "tls", "-n", space, "-p", json.dumps({"stringData": {"tls.key": "not a key"}}))
        stalled("SecretInvalid", "tls.key: holds no private key", space)
        wait_until(90, "every node reports the failed reload", lambda: reload_errors() == 3)
        restart("headwater-0", "kill", space)
        recovered()
        restart("headwater-1", "delete", space)
        recovered()
        kubectl("delete", "secret", "tls", "-n", space)
        restart("headwater-2", "delete", space)
        recovered()
        runs = ledger.rest()
        acknowledged = ledger.audit(sorted(World.pods(space)))
        kubectl(*secret)
    wait_until(90, "every node loads the corrected Secret", lambda: reload_errors() == 0)
    wait_until(30, "Stalled ends", lambda: condition(get(CLUSTERS, "headwater", space), "Stalled")[0] == "False")
    longest = max(run["longest_gap"] for run in runs.values())
    expect(acknowledged and longest <= LONGEST_GAP, f"publishing stalled: {runs}")
    return f"{acknowledged} acknowledged, none lost, longest gap {longest:.1f} s"
