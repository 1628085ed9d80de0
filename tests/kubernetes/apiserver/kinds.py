"""Consumers and buckets, and CRDs that are deleted, missing or old. Deleting CRDs needs a shard of its own."""

import contextlib
import functools
import http.client
import itertools
import json
import re
import subprocess
from collections.abc import Callable
from typing import Any

from cases import (
    CLUSTERS,
    IS_LONG,
    STREAMS,
    case,
    crds_install_without_a_warning,
    external,
    is_condition,
    js,
    nats,
    publish,
    shard,
    stream_info,
)
from harness import HERE, World, apply, helm_template
from lib.kube import TIMEOUT, get, kubectl, told
from lib.programs import ROOT
from lib.waiting import expect, wait_until

KINDS = ("Stream", "Consumer", "KeyValue", "ObjectStore")
EVERY_KIND = ",".join(f"{kind.lower()}s.headwater.dev" for kind in KINDS)
CHART = ROOT / "charts/headwater-operator"
RELEASE_0_1_0 = "641c74f"
DAY = 86_400 * 10**9

Case = Callable[[World], None]
typed_case: Callable[[Case], Case] = case


def resource(kind: str) -> str:
    return f"{kind.lower()}s.headwater.dev"


def manifest(kind: str, name: str, /, **spec: Any) -> dict[str, Any]:
    return {"apiVersion": "headwater.dev/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec}


def apply_all(*items: dict[str, Any], ok: bool = True) -> str:
    return str(apply("".join(f"---\n{json.dumps(item)}\n" for item in items), ok=ok)[1])


def patch(kind: str, name: str, **spec: Any) -> None:
    kubectl("patch", resource(kind), name, "--type=merge", "-p", json.dumps({"spec": spec}))


def reaches(kind: str, name: str, type_: str, status: str, reason: str, *texts: str) -> Any:
    """Waits for a condition of the object's current generation, and returns the status."""

    def probe() -> Any:
        found = get(resource(kind), name)
        is_current = found["status"].get("observedGeneration") == found["metadata"]["generation"]
        return is_current and is_condition(resource(kind), name, type_, status, reason, contains=texts)()

    wait_until(TIMEOUT, f"{kind} {name} has {type_}={status} ({reason})", probe)
    return get(resource(kind), name)["status"]


def converged(kind: str, name: str) -> Any:
    reaches(kind, name, "Reconciling", "False", "Converged")
    return reaches(kind, name, "Ready", "True", "Available")


def poke(kind: str, name: str) -> None:
    """Triggers a reconcile before the next resync."""
    version = get(resource(kind), name)["metadata"]["resourceVersion"]
    kubectl("annotate", "--overwrite", resource(kind), name, f"poke={version}")


def consumer(world: World, name: str) -> Any:
    return js(world, f"CONSUMER.INFO.ORDERS.{name}")


def put_consumer(world: World, name: str, action: str, **config: Any) -> None:
    body = {
        "stream_name": "ORDERS",
        "action": action,
        "config": {"durable_name": name, "ack_policy": "explicit", **config},
    }
    answer = js(world, f"CONSUMER.CREATE.ORDERS.{name}", body)
    expect("error" not in answer, f"{action} {name}: {answer}")


def restart_operator(world: Any) -> None:
    world.operator.stop()
    world.operator = world.start_operator("--resync-seconds", "5")


def counted(world: Any, *parts: str) -> int:
    lines = world.http(world.operator.port, "/metrics").splitlines()
    return sum(int(line.split()[-1]) for line in lines if all(part in line for part in parts))


shard("kinds")


@typed_case
def sizes_and_days_are_admitted(world: World) -> None:
    """10Gi and 7d reach the server, and admission names the field of a bad value in every kind"""
    restart_operator(world)
    apply(manifest("Stream", "units", maxBytes="10Gi", maxMsgSize="1.5Mi", maxAge="7d", duplicateWindow="1d12h"))
    converged("Stream", "units")
    config = stream_info(world, "units")["config"]
    found = [config[key] for key in ("max_bytes", "max_msg_size", "max_age", "duplicate_window")]
    expect(found == [10 << 30, 3 << 19, 7 * DAY, DAY * 3 // 2], f"{found}")
    bad: list[tuple[str, dict[str, Any], str]] = [
        ("Stream", {"maxBytes": "10GB"}, "spec.maxBytes"),
        ("Stream", {"maxBytes": "99999Pi"}, "spec.maxBytes"),
        ("Stream", {"maxAge": "1d", "duplicateWindow": "25h"}, "may not exceed maxAge"),
        ("Stream", {"maxAge": "24h", "duplicateWindow": "1d1s"}, "may not exceed maxAge"),
        ("KeyValue", {"maxValueSize": "2Gi"}, "maxValueSize must be less than 2Gi"),
        ("KeyValue", {"history": 65}, "spec.history"),
        ("KeyValue", {"ttl": "1ms"}, "ttl must be"),
        ("ObjectStore", {"bucket": "a.b"}, "spec.bucket"),
        ("ObjectStore", {"syncMode": "interval"}, "syncInterval is required"),
        ("Consumer", {}, "spec.streamName: Required"),
        ("Consumer", {"streamName": "S", "optStartSeq": 5}, "spec.optStartSeq"),
        ("Consumer", {"streamName": "S", "ackWait": "5s", "backoff": ["1s"]}, "spec.ackWait"),
        ("Consumer", {"streamName": "S", "preventDelete": True, "deletionPolicy": "Delete"}, "contradicts"),
    ]
    errors = apply_all(*(manifest(kind, f"bad{n}", **spec) for n, (kind, spec, _) in enumerate(bad)), ok=False)
    for n, (_, spec, text) in enumerate(bad):
        expect(re.search(f'"bad{n}".*{text}', errors), f"{spec}: no {text!r} in {errors}")


@typed_case
def buckets_work_with_sdks_and_roll(world: World) -> None:
    """buckets equal those of the Go SDK, serve the Python SDK, and change durability replica by replica"""
    apply((ROOT / "examples/buckets.yaml").read_text())
    buckets = (("KeyValue", "sessions"), ("ObjectStore", "invoices"))
    for kind, name in buckets:
        converged(kind, name)
    # Creating an existing bucket succeeds only with an identical configuration.
    nats(world, "kv", "add", "sessions", "--history=5", "--ttl=168h", "--max-value-size=65536", "--replicas=3")
    nats(world, "object", "add", "invoices", f"--max-bucket-size={1 << 30}", "--replicas=3")
    subprocess.run(["python3", HERE / "use_buckets.py", str(world.nodes[0].listen)], check=True)
    wanted = {"syncMode": "interval", "syncInterval": "1s", "allowAsyncFlush": False}
    for kind, name in buckets:
        patch(kind, name, **wanted)
    for kind, name in buckets:
        effective = [replica["effective"] for replica in converged(kind, name)["replicas"]]
        expect(effective == [wanted] * 3, f"{name}: {effective}")
        for node in world.nodes:
            told(name, "DurabilityStep", contains=[f"{node.name} ", " of 3)"])
    expect(nats(world, "kv", "get", "sessions", "ann", "--raw") == "two", "the key changed")
    expect("bucket is immutable" in apply_all(manifest("KeyValue", "sessions", bucket="b"), ok=False), "renamed")


@typed_case
def a_bucket_has_one_owner(world: World) -> None:
    """an adopted bucket keeps its history, and a Stream of the same name gets it only once the KeyValue is gone"""
    nats(world, "kv", "add", "flags", "--history=9")
    apply(manifest("KeyValue", "flags", ttl="1m", limitMarkerTtl="1d"))
    converged("KeyValue", "flags")
    config = stream_info(world, "KV_flags")["config"]
    expect((config["max_msgs_per_subject"], config["subject_delete_marker_ttl"]) == (9, DAY), f"{config}")
    apply(manifest("Stream", "flags", name="KV_flags"))
    reaches("Stream", "flags", "Stalled", "True", "AdoptionRefused", "default/keyvalue/flags")
    kubectl("delete", resource("KeyValue"), "flags")
    poke("Stream", "flags")
    converged("Stream", "flags")


@typed_case
def consumers_follow_their_policies(world: World) -> None:
    """consumers are created, adopted, corrected, recreated and refused as their policies say"""
    publish(world, "orders.paid", 3)
    for name in ("legacy", "foreign"):
        put_consumer(world, name, "create", max_deliver=7)
    apply((ROOT / "examples/consumer.yaml").read_text())
    apply_all(
        manifest("Consumer", "legacy", streamName="ORDERS", ackWait="1d"),
        manifest("Consumer", "foreign", streamName="ORDERS", adoptionPolicy="Never", deletionPolicy="Delete"),
        manifest("Consumer", "early", streamName="late", deliverSubject="push", deletionPolicy="Delete"),
        manifest("Consumer", "cycle", streamName="ORDERS", deliverSubject="orders.again"),
    )
    expect(converged("Consumer", "billing")["pending"] == 3, "pending is not 3")
    converged("Consumer", "legacy")
    config = consumer(world, "legacy")["config"]
    expect((config["max_deliver"], config["ack_wait"]) == (7, DAY), f"{config}")
    reaches("Consumer", "foreign", "Stalled", "True", "AdoptionRefused")
    reaches("Consumer", "cycle", "Stalled", "True", "Refused", "10081")
    reaches("Consumer", "early", "Ready", "False", "StreamMissing", "late")
    shown = "".join(
        kubectl(*command.split())[0] for command in ("get hcon,hkv", "headwater status", "headwater why-blocked")
    )
    for pattern in (
        "billing +True +Available +ORDERS +3 +0",
        "sessions +True +Available .*interval",
        "billing +ORDERS +True",
        "objectstore/invoices +headwater +True",
        "Consumer early\n.*stream late does not exist",
    ):
        expect(re.search(pattern, shown), f"no {pattern!r} in {shown}")
    apply(manifest("Stream", "late"))

    # An application may repeat the declared configuration, and its changes do not remove the owner.
    put_consumer(world, "billing", "create", filter_subject="orders.paid", ack_wait=60 * 10**9, max_deliver=5)
    nats(world, "consumer", "next", "ORDERS", "billing")
    put_consumer(world, "billing", "update", filter_subject="orders.paid", max_deliver=2)
    js(world, "CONSUMER.DELETE.ORDERS.legacy")
    apply(manifest("Consumer", "rival", streamName="ORDERS", durableName="billing"))
    reaches("Consumer", "rival", "Stalled", "True", "AdoptionRefused", "default/billing")
    converged("Consumer", "early")
    js(world, "STREAM.DELETE.late")
    kubectl("delete", "stm/late", "hcon/early", "hcon/rival", "hcon/foreign", "hcon/cycle")
    expect("error" not in consumer(world, "foreign"), "a consumer that was never adopted is gone")
    told("billing", "DriftCorrected", contains=["maxDeliver 2 → 5"])
    told("legacy", "ConsumerRecreated", "Warning")
    patch("Consumer", "billing", ackPolicy="all")
    reaches("Consumer", "billing", "Stalled", "True", "ImmutableField", "ackPolicy")
    patch("Consumer", "billing", ackPolicy=None, pauseUntil="2200-01-01T01:00:00+01:00")
    converged("Consumer", "billing")
    info = consumer(world, "billing")
    expect(info["paused"] and info["num_pending"] == 2, f"{info}")


def check_admin_routes(world: World) -> None:
    path = "/v1/streams/$G/ORDERS/consumers/billing"
    holder = {"holder": "test", "ttl_ms": 60_000}
    fence = wait_until(TIMEOUT, "a fence", lambda: world.nodes[0].post("/v1/fence", holder)[1].get("number"))
    current = wait_until(TIMEOUT, "the consumer", lambda: world.nodes[0].get(path))
    valid = {"fence": fence, "generation": current["generation"], "owner": {"namespace": "n", "name": "other"}}
    put = {**valid, "config": current["config"]}
    for node in world.nodes:
        for method, body, token, code in (
            ("PUT", put, "wrong", "forbidden"),
            ("PUT", {**put, "fence": fence - 1}, world.token, "stale_fence"),
            ("PUT", {**put, "generation": 0}, world.token, "stale_generation"),
            ("PUT", {**put, "generation": 1}, world.token, "stale_generation"),
            ("PUT", {**put, "config": {"bogus": 1}}, world.token, "bad_config"),
            ("DELETE", {**valid, "generation": 1}, world.token, "stale_generation"),
            ("DELETE", valid, world.token, "not_owner"),
        ):
            with contextlib.closing(http.client.HTTPConnection(node.host, node.http, timeout=TIMEOUT)) as connection:
                connection.request(method, path, json.dumps(body), {"Authorization": f"Bearer {token}"})
                answer = json.load(connection.getresponse())
            expect(answer.get("code") == code, f"{method} {body} at {node.name}: {answer}")
    world.nodes[0].post("/v1/fence", {**holder, "ttl_ms": 0})


@typed_case
def idle_objects_are_not_reconciled_until_they_drift(world: Any) -> None:
    """idle objects cost only a paged listing, and their drift is corrected; the admin API rejects stale changes"""
    # Together these exceed one page.
    metadata = {f"key{n}": "x" * 4000 for n in range(25)}
    names = [f"bulky{n}" for n in range(4)]
    apply_all(*(manifest("Consumer", name, streamName="ORDERS", metadata=metadata) for name in names))
    for name in [*names, "legacy"]:
        converged("Consumer", name)
    expect(any(node.get("/v1/consumers")["next"] for node in world.nodes), "the listing has one page")
    # The operator's fence is free only while it is stopped. The next one has no listing from before.
    world.operator.stop()
    check_admin_routes(world)
    restart_operator(world)

    def cost_after_a_sweep() -> list[int]:
        listings = counted(world, "list_consumers")
        wait_until(TIMEOUT, "the next listing", lambda: counted(world, "list_consumers") > listings)
        reconciles = [counted(world, "reconciles_total", f'"{kind}"') for kind in ("stream", "consumer")]
        return [*reconciles, counted(world, "get_consumer"), counted(world, "status_writes_total", '"consumer"')]

    # A leadership transfer can spoil a round.
    costs = itertools.pairwise(cost_after_a_sweep() for _ in range(8))
    expect(any(before == after for before, after in costs), "idle objects are still reconciled, read or written")

    put_consumer(world, "bulky0", "update", metadata={"key0": "edited"})
    config = {**stream_info(world, "units")["config"], "max_msgs": 7}
    expect("error" not in js(world, "STREAM.UPDATE.units", config), "the stream was not updated")
    kubectl("patch", "hcon/bulky1", "--subresource=status", "--type=merge", "-p", '{"status":{"name":"other"}}')
    told("bulky0", "DriftCorrected")
    told("units", "DriftCorrected")
    wait_until(TIMEOUT, "the status is back", lambda: get(resource("Consumer"), "bulky1")["status"]["name"] == "bulky1")


def apply_deletable() -> None:
    specs = {"Consumer": {"streamName": "ORDERS"}}
    apply_all(*(manifest(kind, "kept", deletionPolicy="Delete", **specs.get(kind, {})) for kind in KINDS))
    for kind in KINDS:
        converged(kind, "kept")


def stored(world: World) -> list[Any]:
    """Creation time and message count of what `apply_deletable` declares, as far as it exists."""
    infos = [consumer(world, "kept"), *(stream_info(world, name) or {} for name in ("kept", "KV_kept", "OBJ_kept"))]
    return [(info["created"], info.get("state", {}).get("messages")) for info in infos if "created" in info]


def is_released(kind: str) -> bool:
    events = get("event", "", fieldSelector=f"involvedObject.kind={kind},reason=DataRetained")["items"]
    return any("the CRD is being deleted" in event["message"] for event in events)


@typed_case
def deleting_a_crd_keeps_the_data(world: World) -> None:
    """deletionPolicy Delete erases the data with its object, but not with its CRD, whatever the RBAC"""
    apply_deletable()
    kubectl("delete", EVERY_KIND, "kept")
    expect(not stored(world), f"left on the server: {stored(world)}")
    apply(helm_template(CHART, "default", "deletion-guard.yaml", values=["deletionGuard.action=Deny"]))
    apply_deletable()
    for subject in ("kept", "$KV.kept.key", "$O.kept.C.chunk"):
        publish(world, subject, 1)
    before = stored(world)
    denied = wait_until(
        TIMEOUT, "denied", lambda: kubectl("delete", EVERY_KIND, "kept", "--dry-run=server", ok=False)[1]
    )
    for kind in KINDS:
        expect(f"annotate {resource(kind)} kept" in denied, f"{kind} is not guarded: {denied}")
    kubectl("delete", "crd", *map(resource, KINDS[:3]), "--wait=false")
    for kind in KINDS[:3]:
        wait_until(TIMEOUT, f"{kind} is released", functools.partial(is_released, kind))

    # Like an operator with a namespaced Role, this one may no longer read CRDs.
    rbac = helm_template(CHART, "default", "rbac-cluster.yaml")
    expect("customresourcedefinitions" in rbac, "the chart grants no access to CRDs")
    apply(rbac.replace("customresourcedefinitions", "nothing"))
    kubectl("delete", "crd", resource(KINDS[3]), "--wait=false")
    wait_until(TIMEOUT, "the last kind is released", lambda: is_released(KINDS[3]))
    kubectl("delete", "crd", "--ignore-not-found", CLUSTERS, *map(resource, KINDS))
    expect(len(before) == 4 and stored(world) == before, f"before: {before}, after: {stored(world)}")


@typed_case
def old_crds_are_enough(world: World) -> None:
    """the operator runs on the CRDs of 0.1.0; in the long form it then picks up new ones and adopts the kept data"""
    before = stored(world)
    for plural in ("streams", "streamclusters"):
        command = ["git", "show", f"{RELEASE_0_1_0}:crds/yaml/headwater.dev_{plural}.yaml"]
        apply(subprocess.check_output(command, cwd=ROOT, text=True), server_side=True)
    kubectl("wait", "--for=condition=Established", "crd", STREAMS, CLUSTERS)
    apply_all(external(world), manifest("Stream", "old", replicas=3))
    restart_operator(world)
    expect("messages" not in converged("Stream", "old"), "these are not the old CRDs")
    expect("old" in kubectl("headwater", "status")[0], "the plugin does not list the stream")
    if not IS_LONG:
        return

    crds_install_without_a_warning(world)
    kubectl("wait", "--for=condition=Established", "crd", "--all")
    apply_deletable()
    expect(stored(world) == before, "the data was not adopted")
    wait_until(TIMEOUT, "the new status fields", lambda: "messages" in get(STREAMS, "old")["status"])
    kubectl("annotate", EVERY_KIND, "kept", "headwater.dev/confirm-delete=kept")
    kubectl("delete", EVERY_KIND, "kept")
    expect(not stored(world), f"left on the server: {stored(world)}")
