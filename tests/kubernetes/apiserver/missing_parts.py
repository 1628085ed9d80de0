"""What an administrator can take away: the owner of a cluster's objects, a CRD, or the operator of a namespace."""

import json
import re
import subprocess
from typing import Any

from cases import CLUSTERS, STREAMS, external, is_condition, shard
from generated_objects import read
from harness import World
from kinds import CHART, counted, manifest, resource, typed_case
from lib.kube import TIMEOUT, condition, get, kubectl
from lib.programs import ROOT
from lib.waiting import expect, wait_until
from single_pod import SPEC, create_namespace, single_pod
from users_cluster import declare, is_at, secret

OWNED = "statefulsets,services,serviceaccounts,configmaps,poddisruptionbudgets,networkpolicies,secrets"
# Seconds for which the operator puts off a status write that changes only a message.
WORDING_PAUSE = 60

shard("retry")


def available(kind: str, name: str, space: str) -> None:
    wait_until(TIMEOUT, f"{kind} {name} is Available", lambda: is_at(kind, name, "Available", space=space))


def owned_by(kind: str, name: str, space: str) -> set[str]:
    uid = get(resource(kind), name, space)["metadata"]["uid"]
    items = read(OWNED, namespace=space)["items"]
    return {
        f"{it['kind']}/{it['metadata']['name']}" for it in items if uid in str(it["metadata"].get("ownerReferences"))
    }


@typed_case
def orphans_are_adopted(world: World) -> None:
    """where owner references are enforced, a recreated cluster and User adopt their objects, and a revocation works"""
    space = "orphans"
    spec = {**SPEC, "networkPolicy": {"enabled": True}}
    with single_pod(world, space):
        declare("StreamCluster", "headwater", space=space, **spec)
        for user in ("stays", "leaves"):
            declare("User", user, space=space)
        available("User", "stays", space)
        available("StreamCluster", "headwater", space)
        owned, login = owned_by("StreamCluster", "headwater", space), secret("stays-nats", space)
        expected = {"StatefulSet", "Service", "ServiceAccount", "PodDisruptionBudget", "NetworkPolicy", "Secret"}
        expect(expected <= {name.partition("/")[0] for name in owned}, f"it owns {owned}")
        wait_until(
            TIMEOUT, "both are in the file", lambda: "leaves" in secret("headwater-auth-file", space)["auth.toml"]
        )

        # Like a restore from a backup of the namespace, this leaves objects without owners, and owners with new UIDs.
        kubectl("delete", f"{CLUSTERS}/headwater", f"{resource('User')}/stays", "-n", space, "--cascade=orphan")
        kubectl("delete", resource("User"), "leaves", "-n", space)
        declare("StreamCluster", "headwater", space=space, **spec)
        declare("User", "stays", space=space)
        available("User", "stays", space)
        wait_until(TIMEOUT, f"it owns {owned}", lambda: owned_by("StreamCluster", "headwater", space) == owned)
        expect(owned_by("User", "stays", space) == {"Secret/stays-nats"}, "the User does not own its Secret")
        expect(secret("stays-nats", space)["password"] != login["password"], "the Secret has the old password")
        expect("leaves" not in secret("headwater-auth-file", space)["auth.toml"], "the deleted User may log in")


def remove_finalizers(space: str) -> None:
    """Runs the runbook's command."""
    runbook = (ROOT / "docs/runbooks/operator.md").read_text()
    command = next(block for block in re.findall(r"```sh\n(.*?)```", runbook, re.S) if "finalizers" in block)
    run = subprocess.run(["sh", "-ec", command.replace("NAMESPACE", space)], capture_output=True, text=True)
    expect(not run.returncode, f"{command}: {run.stderr}")


def helm_install(namespace: str, *values: str) -> str:
    """What a dry run prints."""
    command = ["helm", "install", "dry", str(CHART), "-n", namespace, "--dry-run=server", "--take-ownership", *values]
    run = subprocess.run(command, capture_output=True, text=True)
    return run.stderr + run.stdout.partition("\nNOTES:")[2]


@typed_case
def a_missing_crd_is_reported_until_it_returns(world: Any) -> None:
    """Helm refuses a CRD that is being deleted; a missing one is reported until it returns, and other kinds work"""
    space, stores = "no-crd", resource("ObjectStore")
    stream = manifest("Stream", "no-crd", subjects=["no-crd"], replicas=1, deletionPolicy="Delete")
    create_namespace(world, space, manifest("StreamCluster", "headwater", **external(world)["spec"]), stream)
    available("Stream", "no-crd", space)
    expect("WARNING" in helm_install(space, f"--set=watch.namespace={space}"), "no warning of the shared namespace")
    # The Streams of other cases are put back afterwards.
    others = [it for it in read(STREAMS, "-A")["items"] if it["metadata"]["namespace"] != space]

    world.operator.stop()
    kubectl("delete", "crd", STREAMS, "--wait=false")
    refusal = helm_install("default")
    expect(f"{STREAMS} is being deleted" in refusal, f"helm says: {refusal}")
    for held in {space, *(it["metadata"]["namespace"] for it in others if it["metadata"].get("finalizers"))}:
        remove_finalizers(held)
    wait_until(TIMEOUT, "the CRD is gone", lambda: not get("crd", STREAMS))

    def reports(*missing: str) -> None:
        texts = (f"missing CRDs: {', '.join(missing)};", "helm upgrade")
        probe = is_condition(CLUSTERS, "headwater", "KindUnavailable", "True", "CRDMissing", space, texts)
        wait_until(WORDING_PAUSE + TIMEOUT, f"the cluster reports {missing}", probe)
        for crd in missing:
            expect(counted(world, f'headwater_operator_crd_missing{{crd="{crd}"}}') == 1, f"no metric for {crd}")

    operator = world.operator = world.start_operator()
    try:
        with single_pod(world, "no-crd-users"):
            declare("User", "works", space="no-crd-users")
            declare("KeyValue", "works", space=space, bucket="no-crd", replicas=1)
            reports(STREAMS)
            # This one is deleted while the operator watches it.
            kubectl("delete", "crd", stores)
            available("User", "works", "no-crd-users")
        available("KeyValue", "works", space)
        expect(world.http(operator.port, "/healthz") and not world.http(operator.port, "/readyz"), "it is ready")
        reports(STREAMS, stores)
        log = operator.tail(10_000)
        expect(log.count("CustomResourceDefinitions missing") == 2 and "watch failed" not in log, log)
    finally:
        files = [f"--filename={ROOT}/crds/yaml/headwater.dev_{plural}.yaml" for plural in ("streams", "objectstores")]
        kubectl("apply", "--server-side", *files)
        kubectl("wait", "--for=condition=Established", "crd", STREAMS, stores)
        stream["metadata"]["namespace"] = space
        for it in (stream, *others):
            metadata = {key: it["metadata"][key] for key in ("name", "namespace")}
            kubectl("create", "-f", "-", stdin=json.dumps({**stream, "metadata": metadata, "spec": it["spec"]}))
    declare("ObjectStore", "back", space=space, bucket="no-crd", replicas=1)
    available("Stream", "no-crd", space)
    available("ObjectStore", "back", space)
    wait_until(TIMEOUT, "it is ready", lambda: world.http(operator.port, "/readyz"))
    wait_until(
        TIMEOUT, "the report ends", lambda: not condition(get(CLUSTERS, "headwater", space), "KindUnavailable")[0]
    )
    kubectl("delete", "namespace", space, "--wait=false")
