"""A StreamCluster's volumes, its sizes beyond five nodes, its roll window, and the Services of its pods."""

import functools
import json
import socket
import subprocess
from datetime import UTC, datetime, timedelta, timezone
from typing import Any

import wal_volume
from cases import CLUSTERS, IS_LONG, STREAMS, case, long_case, shard
from harness import World, apply, helm_template
from lib.kube import TIMEOUT, condition, get, kubectl, told
from lib.processes import run
from lib.programs import ROOT
from lib.waiting import expect, wait_until
from stand_in_pods import Pods
from users_cluster import declare

SPACE, NAME = "large", "wide"
SIZE = 9 if IS_LONG else 7
MESSAGES = 20
ZONE, OFFSET = "Asia/Kathmandu", timedelta(hours=5, minutes=45)


def says(kind: str, status: str | None, reason: str = "", text: str = "", name: str = NAME) -> bool:
    """Whether the cluster has this condition for its current spec. A `status` of None stands for its absence."""
    found = get(CLUSTERS, name, SPACE)
    seen = condition(found, kind)
    expect(seen[0] == status and reason in ("", seen[1]) and text in seen[2], f"{kind} is {seen}")
    return bool(found["status"].get("observedGeneration") == found["metadata"]["generation"])


def status() -> Any:
    return get(CLUSTERS, NAME, SPACE)["status"]


def change(**spec: Any) -> None:
    kubectl("patch", CLUSTERS, NAME, "-n", SPACE, "--type=merge", "-p", json.dumps({"spec": spec}))


def ordinals(kind: str) -> list[int]:
    """Of the cluster's Services or PVCs that belong to one pod."""
    found = get(kind, "", SPACE, labelSelector=f"headwater.dev/cluster={NAME}")["items"]
    ends = [each["metadata"]["name"].rsplit("-", 1)[-1] for each in found]
    return sorted(int(end) for end in ends if end.isdigit())


def connect_urls(pods: Pods) -> list[str]:
    with socket.create_connection(("127.0.0.1", pods.nodes[0].listen), timeout=10) as client:
        return list(json.loads(client.makefile().readline().removeprefix("INFO ")).get("connect_urls", []))


def addresses(count: int) -> list[str]:
    return [f"{NAME}-{n}.nats.invalid:3142{n}" for n in range(count)]


def nats(pods: Pods, *words: str) -> str:
    return run(["nats", f"--server=127.0.0.1:{pods.nodes[0].listen}", "--timeout=15s", *words])


def stream_reaches(pods: Pods, kind: str) -> None:
    def probe() -> bool:
        found = get(STREAMS, "kept", SPACE)
        expect(condition(found, kind)[0] == "True", str(found.get("status")))
        return bool(found["status"]["observedGeneration"] == found["metadata"]["generation"])

    pods.until(f"the stream is {kind}", probe)


def has_settled(count: int) -> bool:
    is_idle = says("Reconciling", "False", "Converged") and says("Recovered", "True")
    return is_idle and status()["nodesReady"] == f"{count}/{count}"


@functools.cache
def namespace() -> str:
    kubectl("create", "namespace", SPACE)
    return SPACE


@functools.cache
def started(world: World) -> Pods:
    kubectl("create", "secret", "generic", f"{NAME}-admin", "-n", namespace(), f"--from-literal=token={world.token}")
    service = {
        "metadata": {"annotations": {"example.com/hostname": "{pod}.nats.invalid"}},
        "spec": {"type": "NodePort", "ports": [{"name": "client", "nodePort": "3142{ordinal}"}]},
    }
    own = {"advertise": "{pod}.nats.invalid:3142{ordinal}", "service": service}
    storage = {"whenScaled": "Delete", "wal": {}}
    declare("StreamCluster", NAME, space=SPACE, replicas=SIZE, podServices=own, storage=storage)
    return Pods(world, SPACE, NAME)


def a_failed_expansion_can_be_rolled_back(world: World) -> None:
    """helm rollback undoes a storage.size that no volume got; a size below the volume's, or the WAL's, is a warning"""
    name = "sized"
    volume = {"capacity": {"storage": "256Mi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/nowhere"}}
    named = {"metadata": {"name": name}}
    apply({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "provisioner": "example.com/none", **named})
    apply({"apiVersion": "v1", "kind": "PersistentVolume", "spec": {"storageClassName": name, **volume}, **named})
    wait_until(TIMEOUT, "the volume is available", lambda: get("pv", name)["status"]["phase"] == "Available")

    def resize(size: str) -> str:
        values = f"fullnameOverride={name},cluster.replicas=1,cluster.storage.storageClassName={name}"
        flags = ["-n", namespace(), "--set", f"{values},cluster.storage.size={size}"]
        return run(["helm", "upgrade", "--install", name, ROOT / "charts/headwater", *flags])

    def reaches(kind: str, status: str | None, reason: str = "", text: str = "") -> None:
        wait_until(2 * TIMEOUT, f"{kind} is {status}", lambda: says(kind, status, reason, text, name))

    def requests(size: str) -> None:
        def probe() -> bool:
            return bool(get("pvc", f"data-{name}-0", SPACE)["spec"]["resources"]["requests"]["storage"] == size)

        wait_until(2 * TIMEOUT, f"the PVC requests {size}", probe)

    expect("WARNING: cluster.storage.size is 256Mi" in resize("256Mi"), "the notes do not warn")
    reaches("VolumeTooSmall", "True", "WalExceedsVolume", "704Mi")
    wait_until(
        TIMEOUT, "it is bound", lambda: (get("pvc", f"data-{name}-0", SPACE) or {}).get("status", {}).get("capacity")
    )
    expect("WARNING" not in resize("2Gi"), "the notes warn")
    reaches("Stalled", "True", "VolumeProblem", "set storage.size back to 256Mi")
    run(["helm", "rollback", name, "1", "-n", SPACE])
    reaches("Stalled", "False")
    reaches("StorageSizeIgnored", None)

    # Kubernetes now accepts the request, but nothing expands the volume.
    kubectl("patch", "storageclass", name, "-p", '{"allowVolumeExpansion": true}')
    for size in ("3Gi", "1Gi"):
        resize(size)
        requests(size)
    reaches("VolumeTooSmall", None)
    run(["helm", "rollback", name, "1", "-n", SPACE])
    reaches("StorageSizeIgnored", "True", "ExpansionPending", "still requests 1Gi")
    resize("128Mi")
    reaches("StorageSizeIgnored", "True", "VolumesCannotShrink", "set storage.size to 256Mi")
    reaches("Stalled", "False")
    requests("1Gi")
    run(["helm", "uninstall", name, "-n", SPACE])
    kubectl("delete", "-n", SPACE, f"pvc/data-{name}-0", f"pv/{name}", f"storageclass/{name}", "--wait=false")


def a_wal_volume_grows_and_is_replaced_with_its_store(world: World) -> None:
    """storage.wal.size expands only the WAL's PVC; the volume cannot be removed; replace keeps and renews both"""
    name, sizes = "paired", {"data": "3Gi", "wal": "1Gi"}
    for kind, size in sizes.items():
        named = {"metadata": {"name": f"{name}-{kind}"}}
        driver = {"provisioner": "example.com/none", "allowVolumeExpansion": True}
        apply({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", **driver, **named})
        volume = {"capacity": {"storage": size}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/nowhere"}}
        spec = {"storageClassName": f"{name}-{kind}", **volume}
        apply({"apiVersion": "v1", "kind": "PersistentVolume", "spec": spec, **named})

    def install(wal_size: str) -> None:
        wal = {"size": wal_size, "storageClassName": f"{name}-wal"}
        storage = {"size": sizes["data"], "storageClassName": f"{name}-data", "wal": wal}
        values = [
            f"--set=fullnameOverride={name},cluster.replicas=1",
            f"--set-json=cluster.storage={json.dumps(storage)}",
        ]
        run(["helm", "upgrade", "--install", name, ROOT / "charts/headwater", "-n", namespace(), *values])

    def pvcs() -> list[Any]:
        return [pvc for kind in sizes if (pvc := get("pvc", f"{kind}-{name}-0", SPACE))]

    def requests() -> list[str]:
        return [pvc["spec"]["resources"]["requests"]["storage"] for pvc in pvcs() if pvc["status"]["phase"] == "Bound"]

    install("1Gi")
    wait_until(2 * TIMEOUT, "both are bound", lambda: requests() == ["3Gi", "1Gi"])
    install("2Gi")
    wait_until(2 * TIMEOUT, "the WAL's PVC grows", lambda: requests() == ["3Gi", "2Gi"])
    removal = '{"spec": {"storage": {"wal": null}}}'
    refusal = kubectl("patch", CLUSTERS, name, "-n", SPACE, "--type=merge", "-p", removal, ok=False)[1]
    expect("storage.wal can be removed only while" in refusal, refusal)

    old = {pvc["metadata"]["uid"] for pvc in pvcs()}
    said = kubectl("headwater", "replace", f"{name}-0", "-n", SPACE, "--accept-loss")[0]
    expect(f"{name}-data (with {name}-wal for its WAL) is kept" in said, said)
    wait_until(2 * TIMEOUT, "both are new", lambda: len({pvc["metadata"]["uid"] for pvc in pvcs()} - old) == 2)
    kept = get("pv", "", labelSelector=f"headwater.dev/replaced={name}-0")["items"]
    expect(len(kept) == 2, kept)
    run(["helm", "uninstall", name, "-n", SPACE])
    for kind in sizes:
        objects = [f"pvc/{kind}-{name}-0", f"pv/{name}-{kind}", f"storageclass/{name}-{kind}"]
        kubectl("delete", "-n", SPACE, *objects, "--wait=false")


def a_recreated_cluster_cannot_add_a_wal_volume(world: World) -> None:
    """on kept PVCs or an orphaned StatefulSet, plan and the status name storage.wal, and no pod is created"""
    name = "kept"
    volume = {"capacity": {"storage": "3Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/nowhere"}}
    spec = {"storageClassName": name, **volume}
    apply({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec})

    def cluster(**more: Any) -> dict[str, Any]:
        spec = {"replicas": 1, "storage": {"size": "3Gi", "storageClassName": name, **more}}
        metadata = {"name": name, "namespace": namespace()}
        return {"apiVersion": "headwater.dev/v1alpha1", "kind": "StreamCluster", "metadata": metadata, "spec": spec}

    def is_bound() -> bool:
        return bool((pvc := get("pvc", f"data-{name}-0", SPACE)) and pvc["status"]["phase"] == "Bound")

    def is_refused(text: str) -> None:
        planned = kubectl("headwater", "plan", "-f", "-", "-n", SPACE, stdin=json.dumps(cluster(wal={})), ok=False)[0]
        expect(f"spec.storage.wal is set, but {text}" in planned, planned)
        apply(cluster(wal={}))
        wait_until(TIMEOUT, "it is stalled", lambda: says("Stalled", "True", "Refused", text, name))
        says("RolloutComplete", "False", "RollBlocked", text, name)
        expect(not get("pvc", f"wal-{name}-0", SPACE), "a PVC for the WAL was created")

    apply(cluster())
    wait_until(2 * TIMEOUT, "it is bound", is_bound)
    kubectl("delete", CLUSTERS, name, "-n", SPACE, "--cascade=orphan")
    is_refused(f"StatefulSet {name} has no volume for the WAL")
    kubectl("delete", f"{CLUSTERS}/{name}", f"statefulset/{name}", "-n", SPACE)
    is_refused(f"PVC data-{name}-0 exists without wal-{name}-0")
    expect(not get("statefulset", name, SPACE), "a StatefulSet was created")
    kubectl("delete", "-n", SPACE, f"{CLUSTERS}/{name}", f"pvc/data-{name}-0", f"pv/{name}", "--wait=false")


def a_running_cluster_adds_a_wal_volume(world: World) -> None:
    """each pod restarts twice, as plan says, and keeps its data; an interrupted StatefulSet recreation resumes"""
    wal_volume.add(world, namespace())


def a_large_cluster_advertises_each_pod(world: World) -> None:
    """of seven nodes (long form: nine), five vote, and each has a Service and its own address in connect_urls"""
    pods = started(world)
    pods.until("the cluster has formed", lambda: has_settled(SIZE))
    expect(status()["quorum"] == {"voters": 5, "healthy": 5, "margin": 2}, status()["quorum"])
    pods.until("clients learn every address", lambda: connect_urls(pods) == addresses(SIZE))
    pods.until("status has them", lambda: [pod.get("advertisedAddress") for pod in status()["pods"]] == addresses(SIZE))
    expect(ordinals("service") == list(range(SIZE)), ordinals("service"))
    last = get("service", f"{NAME}-6", SPACE)
    expect(last["metadata"]["annotations"]["example.com/hostname"] == f"{NAME}-6.nats.invalid", last)
    expect(last["spec"]["ports"][0]["nodePort"] == 31426, last)
    selector = ",".join(f"{key}={value}" for key, value in last["spec"]["selector"].items())
    selected = [pod["metadata"]["name"] for pod in get("pod", "", SPACE, labelSelector=selector)["items"]]
    expect(selected == [f"{NAME}-6"], selected)

    declare("Stream", "kept", space=SPACE, clusterRef={"name": NAME}, subjects=["kept"], replicas=3)
    stream_reaches(pods, "Ready")
    nats(pods, "publish", "--jetstream", f"--count={MESSAGES}", "kept", "x")


def a_roll_waits_for_its_window(world: World) -> None:
    """a closed window defers a roll but no durability change; an annotation lifts it; a pod in progress finishes"""
    pods = started(world)
    before = dict(pods.uids)
    opening = (datetime.now(UTC) + timedelta(days=2)).replace(second=0, microsecond=0)
    local = opening.astimezone(timezone(OFFSET))
    window = {"days": [f"{local:%A}"], "start": f"{local:%H:%M}", "duration": "1h", "timeZone": "Asia/Katmandoo"}
    change(rollout={"window": window, "canaryDuration": "1h"}, image="headwater:next")
    pods.until("the zone is named", lambda: says("Stalled", "True", "InvalidSpec", "rollout.window.timeZone"))
    change(rollout={"window": {"timeZone": ZONE}})
    opens_at = f"{opening:%Y-%m-%dT%H:%M:%SZ}"

    def is_deferred() -> bool:
        return says("RolloutComplete", "False", "OutsideWindow", opens_at) and says("Stalled", "False")

    pods.until("the roll is deferred", lambda: is_deferred() and has_settled(SIZE))
    expect(status()["rollout"]["windowOpensAt"] == opens_at and "operation" not in status(), status())
    expect(opens_at in kubectl("headwater", "status", "-n", SPACE)[0], "the plugin does not show the wait")
    kubectl("patch", STREAMS, "kept", "-n", SPACE, "--type=merge", "-p", '{"spec": {"allowAsyncFlush": false}}')
    stream_reaches(pods, "DurabilityInSync")
    expect(pods.uids == before, "a pod was restarted outside the window")

    message = condition(get(CLUSTERS, NAME, SPACE), "RolloutComplete")[2]
    kubectl(*message.partition("now: kubectl ")[2].split())
    pods.until("a pod is evicted", lambda: pods.uids != before)
    kubectl("annotate", CLUSTERS, NAME, "-n", SPACE, "headwater.dev/roll-now-")
    pods.until("that pod is back", lambda: is_deferred() and has_settled(SIZE) and status()["updatedReplicas"] == 1)


def a_scale_in_removes_pvcs_and_services(world: World) -> None:
    """a large cluster shrinks to three nodes, keeps its messages, and loses the others' PVCs once RBAC allows it"""
    pods = started(world)
    kept = [get("pvc", f"data-{NAME}-{n}", SPACE)["metadata"]["uid"] for n in range(3)]
    change(replicas=5)
    pods.until("the chart value is named", lambda: says("VolumeNotDeleted", "True", "Refused", "rbac.deleteVolumes"))
    expect(ordinals("pvc") == sorted(2 * [*range(SIZE)]), ordinals("pvc"))
    values = [f"watch.namespace={SPACE}", "rbac.deleteVolumes=true"]
    apply(helm_template(ROOT / "charts/headwater-operator", "default", "rbac-delete-volumes.yaml", values=values))
    change(replicas=3)
    pods.until("three nodes remain", lambda: has_settled(3))
    # A change to a PVC ends the pause after a refusal.
    kubectl("annotate", "pvc", "--all", "-n", SPACE, "example.com/touched=yes")
    change(rollout={"recoveryTimeout": "20m"})
    pods.until("their PVCs remain", lambda: ordinals("pvc") == [0, 0, 1, 1, 2, 2])
    pods.until("their Services remain", lambda: ordinals("service") == [0, 1, 2])
    expect([get("pvc", f"data-{NAME}-{n}", SPACE)["metadata"]["uid"] for n in range(3)] == kept, "a PVC was replaced")
    told(NAME, "VolumeDeleted", contains=(f"data-{NAME}-6",), namespace=SPACE)
    pods.until("the warning ends", lambda: says("VolumeNotDeleted", None))
    expect(connect_urls(pods) == addresses(3), connect_urls(pods))
    stream_reaches(pods, "Ready")
    stored = json.loads(nats(pods, "request", "--raw", "$JS.API.STREAM.INFO.kept", ""))["state"]["messages"]
    expect(stored == MESSAGES, f"{stored} messages")


def a_large_cluster_grows_back_and_rolls(world: World) -> None:
    """three nodes grow to nine, which are all restarted once the window is open"""
    pods = started(world)
    change(replicas=SIZE)
    pods.until("all have joined", lambda: has_settled(SIZE) and status()["quorum"]["voters"] == 5)
    expect(ordinals("service") == list(range(SIZE)), ordinals("service"))
    change(rollout={"window": {"days": None, "duration": "25h"}, "canaryDuration": "1s"})
    pods.until("the roll ends", lambda: says("RolloutComplete", "True") and status()["updatedReplicas"] == SIZE, 600)


def pod_services_are_checked_and_can_be_turned_off(world: World) -> None:
    """a client certificate that lacks an advertised host is a warning; without podServices, the Services are deleted"""
    pods = started(world)
    key, certificate = world.dir / f"{NAME}.key", world.dir / f"{NAME}.crt"
    new = f"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={NAME}"
    names = f"subjectAltName=DNS:{NAME}-0.nats.invalid,DNS:{NAME}-2.nats.invalid"
    subprocess.run(
        [*new.split(), "-addext", names, "-keyout", key, "-out", certificate], check=True, capture_output=True
    )
    kubectl("create", "secret", "tls", "clients", "-n", SPACE, f"--key={key}", f"--cert={certificate}")
    change(rollout={"paused": True}, tls={"secretName": "clients"})
    missing = f"is not valid for {NAME}-1.nats.invalid, "
    pods.until("the host is named", lambda: says("AddressNotInCertificate", "True", text=missing))
    change(podServices={"enabled": False})
    pods.until("the Services are gone", lambda: not ordinals("service") and says("AddressNotInCertificate", None))

    pvcs = ordinals("pvc")
    kubectl("delete", STREAMS, "kept", "-n", SPACE)
    kubectl("delete", CLUSTERS, NAME, "-n", SPACE, "--cascade=foreground")
    pods.stop()
    expect(ordinals("pvc") == pvcs, "deleting the cluster has deleted PVCs")
    kubectl("delete", "namespace", SPACE, "--wait=false")


shard("nodes")
case(a_failed_expansion_can_be_rolled_back)
case(a_wal_volume_grows_and_is_replaced_with_its_store)
case(a_recreated_cluster_cannot_add_a_wal_volume)
case(a_running_cluster_adds_a_wal_volume)
case(a_large_cluster_advertises_each_pod)
case(a_roll_waits_for_its_window)
case(a_scale_in_removes_pvcs_and_services)
long_case(a_large_cluster_grows_back_and_rolls)
case(pod_services_are_checked_and_can_be_turned_off)
