"""The life of examples/gitops.yaml, with the health that Argo CD would show at each step."""

import atexit
import contextlib
import functools
import json
import time
from typing import Any

from argocd import becomes, health
from cases import js, shard
from gitops_cluster import EXAMPLE, OBJECTS, Site
from harness import World
from kinds import apply_all, counted, manifest, patch, poke, resource, typed_case
from lib import s3
from lib.fake_s3 import FakeS3
from lib.kube import TIMEOUT, get, kubectl, told
from lib.waiting import expect, wait_until

STORAGE = {"s3": {"bucket": s3.BUCKET, "prefix": "shop", "secretName": "s3"}}
STREAMS = ("Stream", "KeyValue", "ObjectStore")
RUNNING = contextlib.ExitStack()
atexit.register(RUNNING.close)

shard("gitops")


@functools.cache
def storage() -> FakeS3:
    return RUNNING.enter_context(FakeS3())


@functools.cache
def site(world: World, name: str) -> Site:
    return RUNNING.enter_context(contextlib.closing(Site(world, f"gitops-{name}", storage().port)))


def consumes(place: Site, text: str) -> None:
    found = place.nats("consumer next SALES shipping --ack --raw")
    expect(found.strip() == text, f"the consumer delivered {found!r} instead of {text!r}")


@typed_case
def the_manifests_install_a_cluster(world: World) -> None:
    """the example installs with its Restore applied last; an outage or a wrong key is not an empty bucket"""
    first = site(world, "first")
    first.apply(*(kind for kind in reversed(OBJECTS) if kind != "Restore"))
    first.start_pods()
    for kind in STREAMS:
        first.becomes(kind, "Progressing: AwaitingRestore", "spec.awaitRestore")
    first.becomes("Consumer", "Progressing")
    first.becomes("Backup", "Healthy: Scheduled")

    first.kubectl("apply", "-f", EXAMPLE)
    first.becomes("Backup", "Progressing: AwaitingRestore")
    first.run("bootstrap-restore", "--s3-retry-for=1s", endpoint=f"http://127.0.0.1:{world.refusing_port}")
    first.becomes("Restore", "Progressing", "StorageUnavailable")
    first.put_secret("s3", {"AWS_SECRET_ACCESS_KEY": "mistyped", "AWS_ACCESS_KEY_ID": s3.KEYS["AWS_ACCESS_KEY_ID"]})
    first.kubectl("delete", "job", "bootstrap-restore")
    first.run("bootstrap-restore")
    first.becomes("Restore", "Degraded: Failed", "AccessDenied")
    first.becomes("Backup", "Degraded: AwaitingRestore", "the cluster has no messages", "retry it")
    first.schedule_becomes(suspended=True)
    first.becomes("Stream", "Progressing: AwaitingRestore", "Restore bootstrap to succeed")

    first.put_secret("s3", s3.KEYS)
    first.kubectl("delete", "job", "bootstrap-restore")
    expect(first.restore().get("noBackup"), "the status does not say that there was no backup")
    first.all_become_healthy()
    for text in ("one", "two", "three"):
        first.nats(f"publish --jetstream sales.new {text}")
    consumes(first, "one")
    expect(first.back_up("before-prune")["streams"] == len(STREAMS), "a stream is not in the backup")


@typed_case
def the_manifests_come_back_after_a_prune(world: World) -> None:
    """the example, applied again to its live cluster, keeps what was written since the backup and resumes backups"""
    first = site(world, "first")
    first.nats("publish --jetstream sales.new four")
    consumes(first, "two")
    first.delete("Restore", "Backup", "Consumer", *STREAMS)
    first.kubectl("apply", "-f", EXAMPLE)
    expect(first.restore()["streams"] == 0, "a stream was restored over a live one")
    first.all_become_healthy()
    consumes(first, "three")
    expect(first.back_up("before-disaster")["messages"] == 4, "a message is gone")


@typed_case
def a_failed_restore_holds_backups_only_if_data_is_missing(world: World) -> None:
    """a Restore that fails on intact streams names fields and releases the schedule; one for a lost stream does not"""
    first = site(world, "first")
    first.put(manifest("Restore", "again", storage=STORAGE))
    first.schedule_becomes(suspended=True)
    first.run("again-restore")
    failed = becomes("Restore", "again", "Degraded", "spec.newName", "spec.skipExisting", space=first.space)
    expect("--" not in json.dumps(failed["status"]), f"a flag in {failed['status']}")
    first.schedule_becomes(suspended=False)
    first.becomes("Backup", "Healthy")

    first.put(manifest("Restore", "lost", storage=STORAGE, streams=["shop/LOST"]))
    first.run("lost-restore")
    first.becomes("Backup", "Degraded: AwaitingRestore", "Restore lost", "stream shop/LOST does not exist")
    first.schedule_becomes(suspended=True)
    first.kubectl("delete", "hrs", "again", "lost")
    first.schedule_becomes(suspended=False)


@typed_case
def a_deferred_roll_is_not_degraded(world: World) -> None:
    """a cluster whose roll waits for its window is Healthy, and one whose roll is paused is Suspended"""
    first = site(world, "first")

    def change(**spec: Any) -> None:
        first.kubectl("patch", "stc", "headwater", "--type=merge", "-p", json.dumps({"spec": spec}))

    window = {"start": time.strftime("%H:%M", time.gmtime(time.time() + 12 * 3600)), "duration": "1h"}
    change(podAnnotations={"changed": "yes"}, rollout={"window": window})
    first.becomes("StreamCluster", "Healthy: OutsideWindow")
    change(rollout={"window": None, "paused": True})
    first.becomes("StreamCluster", "Suspended")


@typed_case
def the_manifests_recover_from_a_disaster(world: World) -> None:
    """the example brings back messages and consumer positions in a new cluster, even with its Account applied last"""
    taken = site(world, "first").becomes("Backup", "Healthy")["status"]["lastSuccess"]
    site(world, "first").destroy()
    second = site(world, "second")
    second.apply(*(kind for kind in OBJECTS if kind != "Account"))
    second.start_pods()
    second.run("bootstrap-restore")
    second.becomes("Restore", "Degraded", "account shop does not exist")
    second.becomes("Backup", "Degraded: AwaitingRestore")
    second.becomes("User", "Progressing: AccountNotFound")

    second.kubectl("apply", "-f", EXAMPLE)
    second.becomes("Account", "Healthy")
    second.poke("Restore")
    restored = second.restore()
    expect((restored["id"], restored["messages"]) == (taken["id"], 4), f"{restored} is not {taken}")
    second.all_become_healthy()
    consumes(second, "four")

    # Now the storage has backups of two clusters.
    newest = second.back_up("after-recovery")
    second.delete("Restore")
    second.kubectl("apply", "-f", EXAMPLE)
    expect(second.restore()["id"] == newest["id"], "the Restore did not choose the recovered cluster's backup")
    second.all_become_healthy()


@typed_case
def a_partial_backup_fails_visibly(world: World) -> None:
    """with one stream unavailable a run names it in the status, an event and a metric, and is not the last success"""
    second = site(world, "second")
    second.put(manifest("Stream", "single", account="shop", replicas=1))
    holder = becomes("Stream", "single", "Healthy", space=second.space)["status"]["leader"]

    def has_left(kind: str) -> bool:
        return get(resource(kind), OBJECTS[kind], second.space)["status"].get("leader") not in (None, holder)

    complete = second.back_up("complete")
    next(node for node in second.nodes if node.name == holder).process.kill()
    second.poke(*STREAMS)
    for kind in STREAMS:
        wait_until(TIMEOUT, f"{kind} has another leader", functools.partial(has_left, kind))
    second.kubectl("create", "job", "partial", "--from=cronjob/nightly-backup")
    second.run("partial", "--request-timeout=3s")
    status = second.becomes("Backup", "Degraded: Failed", "Partial", "shop/single")["status"]
    expect(status["lastFailure"]["partial"]["missing"] == ["shop/single"], f"{status}")
    expect(status["lastSuccess"] == complete, f"{status}")
    told("nightly", "RunFailed", "Warning", ["Partial"], namespace=second.space)
    series = ("headwater_operator_backup_missing_streams{", f'"{second.space}"')
    wait_until(TIMEOUT, "the metric counts the stream", lambda: counted(world, *series) == 1)
    second.poke("StreamCluster")
    second.becomes("StreamCluster", "Progressing")
    second.destroy()
    RUNNING.close()


@typed_case
def every_kind_shows_its_health(world: World) -> None:
    """new and edited objects are Progressing, paused ones Suspended, and stalled ones and data loss Degraded"""
    volume = {"persistentVolumeClaim": {"claimName": "data-headwater-0"}}
    created = json.loads(kubectl("apply", "--dry-run=server", "-o", "json", "-f", EXAMPLE, "-n", "kube-public")[0])
    for found in created["items"]:
        expect(health(found).startswith("Progressing"), f"a new {found['kind']} is {health(found)}")

    pausable = {"Stream": {}, "KeyValue": {}, "ObjectStore": {}, "Consumer": {"streamName": "argo"}}
    apply_all(*(manifest(kind, "argo", **spec) for kind, spec in pausable.items()))
    for kind in pausable:
        becomes(kind, "argo", "Healthy")
        edit = ("patch", resource(kind), "argo", "--type=merge", "-p", '{"spec": {"description": "new"}}', "-o", "json")
        expect(health(json.loads(kubectl(*edit)[0])).startswith("Progressing"), f"an edited {kind} is not Progressing")
        becomes(kind, "argo", "Healthy")
        kubectl("annotate", resource(kind), "argo", "headwater.dev/paused=true")
        becomes(kind, "argo", "Suspended: Paused")
        kubectl("annotate", resource(kind), "argo", "headwater.dev/paused-")
    js(world, "STREAM.DELETE.KV_argo")
    poke("KeyValue", "argo")
    becomes("KeyValue", "argo", "Degraded: StreamRecreated")

    stalled = [
        manifest("Stream", "argo-stalled", name="argo"),
        manifest("Consumer", "argo-stalled", streamName="argo", durableName="argo"),
        manifest("ObjectStore", "argo-stalled", bucket="argo"),
        manifest("Account", "argo-stalled"),
        manifest("User", "argo-stalled"),
        manifest("Backup", "argo-stalled", storage=volume),
        manifest("StreamCluster", "argo-stalled", tls={"secretName": "absent"}),
    ]
    apply_all(*stalled, manifest("Backup", "argo", storage=STORAGE, schedule="0 0 31 2 *"))
    for each in stalled:
        becomes(each["kind"], "argo-stalled", "Degraded")
    becomes("Backup", "argo", "Healthy: Scheduled")
    patch("Backup", "argo", suspend=True)
    becomes("Backup", "argo", "Suspended")

    rule = {"apiGroups": ["batch"], "apiVersions": ["v1"], "operations": ["UPDATE"], "resources": ["cronjobs"]}
    webhook = {
        "name": "down.example.com",
        "clientConfig": {"url": f"https://127.0.0.1:{world.refusing_port}"},
        "objectSelector": {"matchLabels": {"headwater.dev/task": "argo"}},
        "rules": [rule],
        "sideEffects": "None",
        "admissionReviewVersions": ["v1"],
    }
    header = {"apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration"}
    apply_all({**header, "metadata": {"name": "argo"}, "webhooks": [webhook]})
    patch("Backup", "argo", suspend=False)
    becomes("Backup", "argo", "Progressing: APIError", "webhook")
    kubectl("delete", "validatingwebhookconfiguration", "argo")
    names = [f"{resource(each['kind'])}/argo-stalled" for each in stalled]
    kubectl("delete", *names, *(f"{resource(kind)}/argo" for kind in (*pausable, "Backup")))
