"""The operator and the plugin in other environments: one namespace, OpenShift, IPv6, proxies, a lossy network."""

import base64
import contextlib
import ipaddress
import json
import os
import socket
import subprocess
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

from cases import CLUSTERS, STREAMS, case, is_condition, pods_say, ready, shard
from generated_objects import change, manifest, read
from harness import Node, World, apply, helm_template
from lib.kube import TIMEOUT, get, kubectl
from lib.ports import free_port
from lib.processes import Process
from lib.programs import ROOT
from lib.waiting import Failed, expect, wait_until
from manifests import cluster, pods, stream
from relay import ApiRelay, Tunnel, serving


def kubeconfig(world: World, token: str = "", **server: str) -> Path:
    """The operator's kubeconfig, with another token or other fields of its cluster."""
    config = json.loads(Path(str(world.operator_kubeconfig)).read_text())
    config["clusters"][0]["cluster"].update({key.replace("_", "-"): value for key, value in server.items()})
    if token:
        config["users"][0]["user"]["token"] = token
    path = Path(world.dir, "changed.kubeconfig")
    path.write_text(json.dumps(config))
    return path


def api_port(world: World) -> int:
    config = json.loads(Path(str(world.operator_kubeconfig)).read_text())
    return int(config["clusters"][0]["cluster"]["server"].rpartition(":")[2])


@contextlib.contextmanager
def other_operator(world: Any, config: Path, *flags: str, **env: str) -> Iterator[Process]:
    """Runs an operator in place of the shard's."""
    world.operator.stop()
    name = f"operator-{len(world.operators)}"
    command = [world.operator_binary, "run", *flags]
    operator = world.spawn(name, command, {"KUBECONFIG": str(config), "RUST_LOG": "info", **env})
    world.operators.append(operator)
    try:
        yield operator
    except Failed as failed:
        raise Failed(f"{failed}\n{operator.tail(8)}") from failed
    finally:
        operator.stop()
        world.operator = world.start_operator()


@contextlib.contextmanager
def relayed_operator(
    world: World, drops_lists: bool = False, trickles_schemas: bool = False
) -> Iterator[tuple[ApiRelay, Process]]:
    relay = ApiRelay(api_port(world), drops_lists, trickles_schemas)
    with serving(relay.handle) as port:
        config = kubeconfig(world, server=f"http://127.0.0.1:{port}")
        with other_operator(world, config, "--http=127.0.0.1:0", "--lease-namespace=default") as operator:
            yield relay, operator


def an_operator_of_one_namespace_leads(world: World) -> None:
    """with watch.namespace, the chart's flags and RBAC suffice; without access to its Lease the operator is unready"""

    def install(*templates: str) -> None:
        values = ("watch.namespace=team", "fullnameOverride=team", "replicas=0")
        apply(helm_template(ROOT / "charts/headwater-operator", "default", *templates, values=values))

    kubectl("create", "namespace", "team")
    install("serviceaccount.yaml", "rbac-namespaced.yaml", "deployment.yaml")
    arguments = read("deployment/team")["spec"]["template"]["spec"]["containers"][0]["args"][1:]
    port = free_port()
    flags = [f"--http=127.0.0.1:{port}" if flag.startswith("--http=") else flag for flag in arguments]
    with other_operator(world, kubeconfig(world, kubectl("create", "token", "team")[0].strip()), *flags) as operator:
        wait_until(TIMEOUT, "the Lease is refused", lambda: "cannot read or take the lease" in operator.tail())
        expect(world.http(port, "/healthz") and not world.http(port, "/readyz"), "ready although it cannot lead")
        install("lease-role.yaml")
        for each in (pods("headwater", replicas=1), stream("waits")):
            apply({**each, "metadata": {**each["metadata"], "namespace": "team"}})
        wait_until(TIMEOUT, "its pod exists", lambda: get("pod", "headwater-0", "team"))
        wait_until(
            TIMEOUT, "the Stream is seen", lambda: "observedGeneration" in get(STREAMS, "waits", "team")["status"]
        )
        expect(get("lease", "headwater-operator-local", "team") and world.http(port, "/readyz"), "no Lease, or unready")
        log = operator.tail(1000).partition('"leading"')[2]
        expect(log and "forbidden" not in log, log)
    kubectl("delete", "namespace/team", "deployment/team", "serviceaccount/team", "--wait=false")


def openshift_and_ipv6_are_detected(world: World) -> None:
    """on OpenShift pods name no ids but the user's and are `restricted`; with IPv6, everything listens on [::]"""
    group, plural = "security.openshift.io", "securitycontextconstraints"
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": {"type": "object"}}}
    names = {"plural": plural, "kind": "SecurityContextConstraints"}
    spec = {"group": group, "scope": "Cluster", "names": names, "versions": [version]}
    apply(manifest("apiextensions.k8s.io/v1", "CustomResourceDefinition", f"{plural}.{group}", spec=spec))
    wait_until(TIMEOUT, "the API is served", lambda: group in kubectl("get", "--raw", "/apis")[0])
    kubectl("create", "namespace", "shift")
    kubectl("label", "namespace", "shift", "pod-security.kubernetes.io/enforce=restricted")
    port = free_port()
    flags = (f"--http=0.0.0.0:{port}", "--lease-namespace=default")
    with other_operator(world, kubeconfig(world), *flags, POD_IPS="10.0.0.1,fd00::1"):
        own = pods("own", replicas=1, podTemplate={"spec": {"securityContext": {"fsGroup": 7}}})
        apply({**own, "metadata": {"name": "own", "namespace": "shift"}})
        pod = wait_until(TIMEOUT, "the pod is admitted", lambda: get("pod", "own-0", "shift"))["spec"]
        ids = [pod["securityContext"].get(key) for key in ("runAsUser", "runAsGroup", "fsGroup")]
        expect(ids == [None, None, 7], ids)
        env = {each["name"]: each.get("value") for each in pod["containers"][0]["env"]}
        listeners = [env.get(f"HEADWATER_{name}") for name in ("LISTEN", "CLUSTER_LISTEN", "HTTP")]
        expect(listeners == ["[::]:4222", "[::]:6222", "[::]:8222"], env)
        for host in ("::1", "127.0.0.1"):
            socket.create_connection((host, port)).close()
        kubectl("delete", CLUSTERS, "own", "-n", "shift")
        kubectl("delete", f"crd/{plural}.{group}")
    kubectl("delete", "namespace/shift", "--wait=false")


def nodes_replicate_over_ipv6(world: World) -> None:
    """three nodes whose peers, operator and client use only IPv6 serve an R3 stream"""
    nodes = [Node(world, f"six-{n}", host="[::1]") for n in range(3)]
    peers = ",".join(f"{node.name}=[::1]:{node.cluster}" for node in nodes)
    with contextlib.ExitStack() as stack:
        for node in nodes:
            ports = {"LISTEN": node.listen, "CLUSTER_LISTEN": node.cluster, "HTTP": node.http}
            env = {f"HEADWATER_{name}": f"[::1]:{port}" for name, port in ports.items()}
            command = [world.node_binary, "node", "--name", node.name, "--store-dir", node.store, "--peers", peers]
            stack.callback(world.spawn(node.name, command, env).kill)
        wait_until(TIMEOUT, "all serve", lambda: all(node.serving() for node in nodes))
        url = f"nats://[::1]:{nodes[0].listen}"
        apply(cluster("six", clientURL=url, adminURLs=[node.url() for node in nodes]))
        apply(stream("six", subjects=["six"], replicas=3, clusterRef={"name": "six"}))
        ready("six")
        subprocess.run(["nats", "--server", url, "publish", "six", "x", "--jetstream"], check=True, capture_output=True)
        kubectl("delete", f"{STREAMS}/six", f"{CLUSTERS}/six")


def the_plugin_uses_a_proxy_where_kubectl_would(world: World) -> None:
    """the plugin honours HTTPS_PROXY, NO_PROXY and proxy-url, with HTTP and SOCKS5 proxies"""
    tunnel = Tunnel(api_port(world))
    clean = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
    with serving(tunnel.handle) as port:
        proxy = f"127.0.0.1:{port}"
        # 127.1 resolves to the loopback address, but counts as a host name.
        for host, proxy_url, env, expected in (
            ("127.1", "", {"HTTPS_PROXY": proxy, "NO_PROXY": "127.0.0.1"}, b"CONNECT 127.1:"),
            ("127.1", "", {"https_proxy": f"http://me:p%40ss@{proxy}"}, base64.b64encode(b"me:p@ss")),
            ("127.1", "", {"HTTPS_PROXY": f"http://{proxy}", "NO_PROXY": "other, 127.1,"}, None),
            ("127.0.0.1", "", {"HTTPS_PROXY": f"http://{proxy}"}, None),
            ("127.0.0.1", f"socks5://{proxy}", {"NO_PROXY": "*"}, b"\x05\x01"),
        ):
            tunnel.requests.clear()
            server = f"https://{host}:{tunnel.api_port}"
            config = kubeconfig(world, server=server, tls_server_name="127.0.0.1", proxy_url=proxy_url)
            variables = {**clean, **env, "KUBECONFIG": str(config)}
            run = subprocess.run(["kubectl-headwater", "status"], env=variables, capture_output=True, text=True)
            expect(not run.returncode and "headwater" in run.stdout, f"{env}: {run.stderr}")
            seen = b"".join(tunnel.requests)
            expect(expected in seen if expected else not seen, f"{env}: the proxy saw {seen!r}")


def an_eviction_spares_the_pods_successor(world: World) -> None:
    """a pod is replaced while its eviction is in flight: the API server answers 409, and the new pod stays"""

    def uid() -> Any:
        return (get("pod", "stale-0") or {}).get("metadata", {}).get("uid")

    def replace_pod() -> None:
        kubectl("delete", "pod", "stale-0", "--wait=false")
        successors.append(wait_until(TIMEOUT, "a new pod", lambda: (now := uid()) != first and now))

    successors: list[str] = []
    ip = str(ipaddress.ip_address("127.128.0.0") + os.getpid())
    kubectl("create", "secret", "generic", "stale-admin", f"--from-literal=token={world.token}")
    node: Any = Node(world, "stale-0", host=ip, http=8222)
    node.start(alone=True)
    try:
        with relayed_operator(world) as (relay, _):
            apply(pods("stale", replicas=1))
            conditions = [{"type": kind, "status": "True"} for kind in ("PodScheduled", "Ready")]
            pods_say("stale", 1, phase="Running", podIP=ip, podIPs=[{"ip": ip}], conditions=conditions)
            wait_until(TIMEOUT, "it is ready", is_condition(CLUSTERS, "stale", "Ready", "True"))
            first, relay.before_eviction = uid(), replace_pod
            change("stale", {"image": "headwater:next"})
            codes = wait_until(TIMEOUT, "an eviction is answered", lambda: relay.eviction_codes)
            expect(codes == [409] and successors == [uid()], f"answers {codes}; pod {uid()}, expected {successors}")
    finally:
        node.process.kill()
        kubectl("delete", CLUSTERS, "stale", "--ignore-not-found")


def dropped_watches_recover(world: World) -> str:
    """watches whose packets are dropped are logged and replaced within 60 s"""

    def reconciled(name: str) -> bool:
        return all("observedGeneration" in get(kind, name)["status"] for kind in (CLUSTERS, STREAMS))

    def create(name: str) -> None:
        apply(pods(name, replicas=1))
        apply(stream(name, clusterRef={"name": name}))

    with relayed_operator(world) as (relay, operator):
        create("before")
        wait_until(TIMEOUT, "the watches work", lambda: reconciled("before"))
        relay.drop_watches()
        begun = time.monotonic()
        create("after")
        wait_until(60, "new objects are reconciled", lambda: reconciled("after"))
        seconds = time.monotonic() - begun
        warnings = [line for line in operator.tail(1000).splitlines() if "WARN" in line and "watch failed" in line]
        for resource in ("/streams", "/streamclusters"):
            expect(any(resource in line for line in warnings), f"no warning for {resource}: {operator.tail()}")
        kubectl("delete", f"{STREAMS},{CLUSTERS}", "before", "after")
    return f"after {seconds:.0f} s"


def an_operator_stops_before_its_caches_are_synced(world: World) -> None:
    """on SIGTERM, an operator that is still listing its objects releases the Lease without waiting for them"""
    with relayed_operator(world, drops_lists=True) as (relay, operator):

        def was_listed(path: bytes) -> bool:
            return path in b"".join(relay.dropped_lists)

        for path in (b"/streams?", b"/statefulsets?"):
            wait_until(TIMEOUT, f"it lists {path!r}", partial(was_listed, path))
        code, log = operator.stop(), operator.tail()
        expect(code == 0 and "controllers stopped" in log and "lease released" in log, f"exit code {code}")


def an_operator_keeps_its_lease_while_it_reads_the_crds(world: World) -> None:
    """an operator that waits for the schemas of its CRDs renews its Lease, and releases it on SIGTERM"""

    def renewed() -> str:
        return str(get("lease", "headwater-operator")["spec"]["renewTime"])

    with relayed_operator(world, trickles_schemas=True) as (relay, operator):
        wait_until(TIMEOUT, "it asks for the schemas", lambda: relay.is_trickling)
        first = renewed()
        wait_until(TIMEOUT, "the Lease is renewed", lambda: renewed() != first)
        code = operator.stop()
        expect(code == 0 and "lease released" in operator.tail(), f"exit code {code}")


shard("durability")
case(the_plugin_uses_a_proxy_where_kubectl_would)
case(nodes_replicate_over_ipv6)
case(an_operator_of_one_namespace_leads)
# These run before the other cases of their shards, which change the CRDs and RBAC.
shard("kinds")
case(an_operator_stops_before_its_caches_are_synced)
case(an_operator_keeps_its_lease_while_it_reads_the_crds)
case(an_eviction_spares_the_pods_successor)
case(openshift_and_ipv6_are_detected)
shard("security")
case(dropped_watches_recover)
