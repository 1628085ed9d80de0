"""A backup brings back a cluster whose namespace and volumes were deleted."""

import json
import subprocess
from collections.abc import Callable
from typing import Any

from world import ROOT, SPACE, World, condition, expect, forwarded, get, kubectl, wait_until

STORAGE = {"storage": {"persistentVolumeClaim": {"claimName": "backups"}}}
ACKED = 7


def apply(kind: str, name: str, spec: Any, version: str = "headwater.dev/v1alpha1") -> None:
    manifest = {"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec}
    kubectl("apply", "-n", SPACE, "-f", "-", stdin=json.dumps(manifest))


def claim_volume() -> None:
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    apply("PersistentVolumeClaim", "backups", spec, "v1")


def succeeded(plural: str) -> Any:
    def probe() -> Any:
        found = get(f"{plural}.headwater.dev", "all", SPACE)
        expect(condition(found, "Ready")[0] == "True", f"{found['status']}")
        return found["status"]["lastSuccess"]

    return wait_until(120, f"{plural}/all succeeds", probe)


def nats(*args: str) -> bytes:
    """Each command has its own port-forward, because a reset connection ends one."""
    with forwarded("pod/headwater-0", SPACE) as port:
        return subprocess.check_output(["nats", f"--server=127.0.0.1:{port}", *args], timeout=60)


def consumer(verb: str, *flags: str) -> bytes:
    return nats("consumer", verb, "ORDERS", "reader", *flags)


def consume_up_to(count: int, floor: int) -> None:
    consumer("next", "--ack", f"--count={count}")

    def position() -> Any:
        return json.loads(consumer("info", "--json"))["ack_floor"]["stream_seq"]

    wait_until(30, f"the ack floor is {floor}", lambda: position() == floor)


def back_up_and_restore(world: World, install: Callable[[], object]) -> str:
    ledger: Any = world.ledger
    ledger.publish()
    consumer("add", "--pull", "--defaults")
    consume_up_to(ACKED, ACKED)
    ledger.rest()
    claim_volume()
    apply("Backup", "all", STORAGE)
    taken, cluster_id = succeeded("backups"), world.cluster()["status"]["clusterId"]

    volumes = {claim["metadata"]["name"]: claim["spec"]["volumeName"] for claim in get("pvc", "", SPACE)["items"]}
    kubectl("delete", "namespace", SPACE, "--timeout=90s", timeout=100)
    released = {"spec": {"claimRef": {"uid": None, "resourceVersion": None}}}
    kubectl("patch", "pv", volumes.pop("backups"), "--type=merge", "-p", json.dumps(released))
    kubectl("delete", "pv", *volumes.values())

    # The Stream is there before the cluster, as with GitOps, and must not be created empty.
    kubectl("create", "namespace", SPACE)
    claim_volume()
    kubectl("apply", "-n", SPACE, "-f", ROOT / "examples/orders.yaml")
    apply("Restore", "all", STORAGE)
    install()
    expect(succeeded("restores")["id"] == taken["id"], "another backup was restored")
    world.settled()
    expect(world.cluster()["status"]["clusterId"] != cluster_id, "the old volumes are still in use")
    consume_up_to(1, ACKED + 1)
    consumer("rm", "--force")
    return f"{ledger.audit(sorted(world.pods()))} acknowledged, none lost"
