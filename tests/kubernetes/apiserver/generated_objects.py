"""The objects of a StreamCluster: overrides, name conflicts, and what Istio and Argo CD read."""

import json
import subprocess
from typing import Any

from cases import CLUSTERS, case, external, is_condition, shard
from harness import Node, World, apply, helm_template
from lib.kube import TIMEOUT, get, kubectl
from lib.programs import ROOT
from lib.waiting import expect, wait_until
from manifests import pods


def read(*what: str, namespace: str = "default") -> Any:
    return json.loads(kubectl("get", *what, "-n", namespace, "-o", "json")[0])


def change(name: str, spec: Any, namespace: str = "default") -> None:
    kubectl("patch", CLUSTERS, name, "-n", namespace, "--type=merge", "-p", json.dumps({"spec": spec}))


def stalls(name: str, text: str) -> None:
    wait_until(TIMEOUT, f"{name} is Stalled", is_condition(CLUSTERS, name, "Stalled", "True", contains=(text,)))


def manifest(version: str, kind: str, name: str, **body: Any) -> Any:
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name, "labels": {"app": "shop"}}, **body}


def as_list(items: list[Any]) -> Any:
    return {"apiVersion": "v1", "kind": "List", "items": items}


def foreign_objects() -> dict[str, Any]:
    """An application's objects, by the StreamCluster whose name collides with each."""
    app = {"app": "shop"}
    selector = {"matchLabels": app}
    service = {"selector": app, "ports": [{"port": 80}]}
    template = {"metadata": {"labels": app}, "spec": {"containers": [{"name": "app", "image": "app"}]}}
    workload = {"replicas": 0, "selector": selector, "template": template}
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    return {
        "orders": manifest("v1", "Service", "orders", spec=service),
        "headless": manifest("v1", "Service", "headless-nodes", spec=service),
        "account": manifest("v1", "ServiceAccount", "account"),
        "secret": manifest("v1", "Secret", "secret-admin", stringData={"password": "x"}),
        "claim": manifest("v1", "PersistentVolumeClaim", "data-claim-0", spec=claim),
        "set": manifest("apps/v1", "StatefulSet", "set", spec=workload),
        "budget": manifest("policy/v1", "PodDisruptionBudget", "budget", spec={"selector": selector}),
        "policy": manifest("networking.k8s.io/v1", "NetworkPolicy", "policy", spec={"podSelector": selector}),
    }


def foreign_objects_are_never_changed_or_deleted(_world: World) -> None:
    """an application's objects of every kind outlive a StreamCluster of their name unchanged; Stalled names each"""
    conflicts = foreign_objects()
    # Not in the way of the cluster `open`: a policy that it does not want, and copies that carry its label.
    bystanders = [
        manifest("networking.k8s.io/v1", "NetworkPolicy", "open", spec=conflicts["policy"]["spec"]),
        manifest("v1", "Pod", "open-0-debug", spec=conflicts["set"]["spec"]["template"]["spec"]),
        manifest("v1", "PersistentVolumeClaim", "backup-0", spec=conflicts["claim"]["spec"]),
    ]
    for each in bystanders:
        each["metadata"]["labels"]["headwater.dev/cluster"] = "open"
    objects = [*conflicts.values(), *bystanders, manifest("v1", "ConfigMap", "open-config", data={"a": "b"})]
    names = [f"{each['kind']}/{each['metadata']['name']}" for each in objects]

    def state() -> Any:
        items = read(*names)["items"]
        return [{**each, "status": None, "metadata": {**each["metadata"], "resourceVersion": None}} for each in items]

    apply(as_list(objects))
    before = state()
    unrestricted = pods("open", replicas=1, networkPolicy={"enabled": False})
    apply(as_list([unrestricted, *(pods(name, replicas=1) for name in conflicts)]))
    for name, each in conflicts.items():
        stalls(name, f"name conflict: {each['kind']} {each['metadata']['name']} ")
    wait_until(TIMEOUT, "the pod of `open` exists", lambda: get("pod", "open-0"))
    wait_until(TIMEOUT, "`open` counts one pod", lambda: get(CLUSTERS, "open")["status"].get("replicas") == 1)
    status = json.dumps(get(CLUSTERS, "open")["status"])
    expect("debug" not in status and "backup" not in status, status)
    kubectl("delete", CLUSTERS, "open", *conflicts, "--wait=false")
    wait_until(TIMEOUT, "garbage is collected", lambda: not get("statefulset", "open"))
    changed = [(old, new) for old, new in zip(before, state(), strict=True) if old != new]
    expect(not changed, f"changed: {changed}")

    apply(pods("orders", replicas=1))
    stalls("orders", "Service orders")
    kubectl("delete", *names, "--wait=false")
    wait_until(TIMEOUT, "the cluster starts once its name is free", lambda: get("statefulset", "orders"))
    kubectl("delete", CLUSTERS, "orders")


def overrides_reach_the_pod_and_the_service(_world: World) -> None:
    """examples/overrides.yaml gives its pod and Service; bad overrides are named; removed ones are reverted"""
    kubectl("create", "priorityclass", "streams", "--value=1000")
    kubectl("apply", "-f", ROOT / "examples/overrides.yaml")
    pod = wait_until(TIMEOUT, "the pod exists", lambda: get("pod", "custom-0"))["spec"]
    node, sidecar = pod["containers"]
    env = {each["name"]: each.get("value") for each in node["env"]}
    expect(env["HEADWATER_LOG"].startswith("warn") and "HEADWATER_NAME" in env, env)
    expect({"/data", "/scratch"} < {each["mountPath"] for each in node["volumeMounts"]}, node)
    expect((sidecar["name"], pod["initContainers"][0]["name"], pod["priority"]) == ("agent", "prepare", 1000), pod)
    expect(pod["securityContext"]["runAsUser"] == 1000 and pod["securityContext"]["runAsNonRoot"], pod)
    expect(node["lifecycle"]["preStop"]["sleep"]["seconds"] > 0, node)
    client, nodes = read("service/custom", "service/custom-nodes")["items"]
    ports = [(each["port"], each["targetPort"]) for each in client["spec"]["ports"]]
    expect((client["spec"]["type"], ports) == ("LoadBalancer", [(14222, "client")]), client)
    expect(client["metadata"]["annotations"] == {"example.com/internal": "true"}, client)
    protocols = {port.get("appProtocol") for each in (client, nodes) for port in each["spec"]["ports"]}
    expect(protocols == {"tcp"}, f"Istio would sniff the protocol: {protocols}")
    wait_until(TIMEOUT, "the URL follows", lambda: ":14222" in get(CLUSTERS, "custom")["status"].get("clientURL", ""))

    change("custom", {"podTemplate": {"spec": {"priorityClass": "streams"}}})
    stalls("custom", "priorityClass: field not declared")
    change("custom", {"service": {"spec": {"selector": {"a": "b"}}}})
    stalls("custom", "service.spec.selector cannot be overridden")
    change("custom", {"podTemplate": None, "service": None})
    wait_until(TIMEOUT, "the sidecar is gone", lambda: "agent" not in json.dumps(get("statefulset", "custom")["spec"]))
    service = read("service/custom")["spec"]
    expect((service["type"], [each["port"] for each in service["ports"]]) == ("ClusterIP", [4222]), service)
    kubectl("delete", f"{CLUSTERS}/custom", "priorityclass/streams")


def argo_cd_finds_nothing_to_prune(_world: World) -> None:
    """the CRDs, and generated objects that have an instance label and no owner, carry Prune=false and Delete=false"""
    apply(pods("argo", replicas=1))
    wait_until(TIMEOUT, "the pod exists", lambda: get("pod", "argo-0"))
    kinds = "secrets,configmaps,services,serviceaccounts,statefulsets,pods,pvc,pdb,networkpolicies"
    tracked = read(kinds, "--selector=app.kubernetes.io/instance=argo")["items"]
    prunable = [each for each in tracked if not each["metadata"].get("ownerReferences")]
    expect({"argo-admin", "argo-peers"} <= {each["metadata"]["name"] for each in prunable}, "the Secrets are missing")
    rendered = helm_template(ROOT / "charts/headwater-crds", "default")
    crds = kubectl("apply", "--server-side", "--dry-run=server", "-o", "json", "-f", "-", stdin=rendered)[0]
    for each in prunable + json.loads(crds)["items"]:
        options = each["metadata"].get("annotations", {}).get("argocd.argoproj.io/sync-options")
        expect(options == "Prune=false,Delete=false", f"{each['kind']} {each['metadata']['name']}: {options}")
    kubectl("delete", CLUSTERS, "argo")


def a_store_cap_rejects_messages_until_some_are_removed(world: World) -> None:
    """config.maxStoreSize reaches the node, which rejects publishes at the cap, says so, and resumes after a purge"""
    expect("config.maxStoreSize" in apply(pods("cap", config={"maxStoreSize": 0}), ok=False)[1], "0 is not explained")
    apply(pods("cap", replicas=1, config={"maxStoreSize": "4Ki"}))
    pod = wait_until(TIMEOUT, "the pod exists", lambda: get("pod", "cap-0"))
    settings = pod["metadata"]["annotations"]["headwater.dev/config"].splitlines()
    file = world.dir / "cap.toml"
    file.write_text("".join(line for line in settings if line.startswith("max-store-size")))
    node: Any = Node(world, "capped")

    def request(subject: str, body: str) -> Any:
        command = ["nats", "--server", f"127.0.0.1:{node.listen}", "request", "--raw", subject, body]
        return json.loads(subprocess.check_output(command))

    node.start("--config", file, alone=True)
    try:
        wait_until(TIMEOUT, "it serves", node.serving)
        request("$JS.API.STREAM.CREATE.CAP", '{"name": "CAP"}')
        expect(request("CAP", "x" * 5000).get("seq") == 1, "rejected below the cap")
        apply(external(world, "capped", [node]))
        stalls("capped", "raise config.maxStoreSize")
        expect(request("CAP", "x").get("error", {}).get("err_code") == 10023, "accepted above the cap")
        expect(node.get("/jsz")["config"]["max_storage"] == 4096, node.get("/jsz"))
        request("$JS.API.STREAM.PURGE.CAP", "{}")
        wait_until(TIMEOUT, "publishing resumes", lambda: request("CAP", "x").get("seq") == 2)
    finally:
        node.process.kill()
        kubectl("delete", CLUSTERS, "cap", "capped", "--ignore-not-found")


shard("operator")
case(a_store_cap_rejects_messages_until_some_are_removed)
case(overrides_reach_the_pod_and_the_service)
case(argo_cd_finds_nothing_to_prune)
case(foreign_objects_are_never_changed_or_deleted)
