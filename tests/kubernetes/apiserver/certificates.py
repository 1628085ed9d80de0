"""`spec.security`: who gets TLS by default, Secrets in cert-manager's form, and an admin port with HTTPS."""

import base64
import ipaddress
import json
import os
import subprocess
from datetime import datetime
from pathlib import Path
from typing import Any

from cases import CLUSTERS, case, container_says, is_condition, pods_say, shard
from generated_objects import change, manifest, stalls
from harness import Node, World, apply
from lib.kube import TIMEOUT, get, kubectl
from lib.waiting import expect, wait_until
from manifests import pods


def stored(cluster: str) -> dict[str, str]:
    data = (get("secret", f"{cluster}-certificates") or {}).get("data", {})
    return {key: base64.b64decode(value).decode() for key, value in data.items()}


def mode(cluster: str) -> str:
    found = wait_until(TIMEOUT, f"StatefulSet {cluster}", lambda: get("statefulset", cluster))
    return str(found["spec"]["template"]["metadata"]["labels"].get("headwater.dev/peer-tls", "off"))


def security(cluster: str) -> Any:
    return get(CLUSTERS, cluster)["status"].get("security", {})


def issue(directory: Path, name: str) -> dict[str, str]:
    """A Secret's content, from a new CA."""
    request = "openssl req -x509 -newkey ed25519 -nodes -days 30"
    for command in (
        f"{request} -subj /CN=ca -keyout ca.key -out ca.crt",
        f"{request} -subj /CN=node -keyout tls.key -out tls.crt -CA ca.crt -CAkey ca.key"
        f" -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:{name}",
    ):
        subprocess.run(command.split(), cwd=directory, check=True, capture_output=True)
    return {key: (directory / key).read_text() for key in ("tls.crt", "tls.key", "ca.crt")}


def peer_tls_is_the_default_of_new_clusters_only(_world: World) -> None:
    """a new cluster has peer TLS unless its image lacks it; on retained volumes it comes back as it was"""
    names = ("fresh", "plain")
    apply(pods("fresh", replicas=1))
    apply(pods("plain", replicas=1))
    expect([mode(name) for name in names] == ["required"] * 2, "a new cluster has no peer TLS")
    said = "headwater: --config /etc/headwater/headwater.toml: cluster-tls-name: unknown key; there are name, listen"
    pods_say("plain", 1, containerStatuses=container_says({"reason": "CrashLoopBackOff"}, said))
    wait_until(TIMEOUT, "release 0.1.0 (level 2) gets no TLS", lambda: security("plain") == {"peerTLS": "Disabled"})
    pod, files = wait_until(TIMEOUT, "the pod exists", lambda: get("pod", "fresh-0")), stored("fresh")
    expect("peer-ca.key" in files and "ca.key" not in json.dumps(pod), "the pod mounts the CA's key")

    kubectl("delete", CLUSTERS, *names)
    wait_until(2 * TIMEOUT, "the pods are gone", lambda: not any(get("pod", f"{name}-0") for name in names))
    for name in names:
        apply(pods(name, replicas=1))
    expect([mode(name) for name in names] == ["required", "off"], "a cluster on retained volumes has changed")
    expect(stored("fresh") == files and not stored("plain"), "the certificates have changed")
    kubectl("delete", CLUSTERS, *names)


def a_provided_certificate_is_checked_first(world: World) -> None:
    """a bad Secret never reaches a pod, a new CA is trusted before it is used, and a foreign Secret is left alone"""
    for settings, text in (
        ({"peerTLS": {"enabled": False, "secretName": "a"}}, "secretName cannot be set"),
        ({"certificateDuration": "5m"}, "must be from 1h"),
    ):
        expect(text in apply(pods("given", security=settings), ok=False)[1], f"{settings} is not explained")
    apply(manifest("v1", "Secret", "taken-certificates", stringData={"a": "b"}))
    apply(pods("taken", replicas=1))
    stalls("taken", "name conflict: Secret taken-certificates")
    expect(stored("taken") == {"a": "b"}, "a foreign Secret was changed")

    def provide(files: dict[str, str], days: int) -> None:
        apply(manifest("v1", "Secret", "issued", stringData=files))
        # Secrets are polled, but a changed spec is reconciled at once.
        change("given", {"security": {"certificateDuration": f"{days}d"}})

    name = "given.default.peer.headwater.internal"
    first, second = issue(world.dir, name), issue(world.dir, name)
    apply(pods("given", replicas=1, security={"peerTLS": {"secretName": "issued"}}))
    stalls("given", "security.peerTLS.secretName: Secret default/issued does not exist")
    provide(issue(world.dir, "other.example"), 1)
    stalls("given", f"tls.crt: must have the DNS name {name}")
    expect(not get("statefulset", "given"), "pods were created with a bad certificate")
    provide(first, 2)
    expect(mode("given") == "required", "secretName does not turn TLS on")
    provide({**first, "tls.key": second["tls.key"]}, 3)
    stalls("given", "tls.key: does not go with the certificate")
    provide(second, 4)
    wait_until(TIMEOUT, "both CAs", lambda: stored("given")["peer-ca.crt"] == first["ca.crt"] + second["ca.crt"])
    long_ago = {"peer-rotation.json": json.dumps({"changedUnixMs": 0, "replacedUnixMs": 0, "isTrustPending": True})}
    kubectl("patch", "secret", "given-certificates", "-p", json.dumps({"stringData": long_ago}))
    wait_until(TIMEOUT, "it waits for the node", lambda: "given-0 to load the new CA" in str(security("given")))
    expect(stored("given")["peer.key"] == first["tls.key"], "the key was replaced before its CA was trusted")
    kubectl("delete", CLUSTERS, "given", "taken")


def the_operator_verifies_an_https_node(world: World) -> None:
    """the operator reads from a node with HTTPS and the token, rejects another CA's, and reports the expiries"""
    ip = str(ipaddress.ip_address("127.128.0.0") + os.getpid())
    kubectl("create", "secret", "generic", "https-admin", f"--from-literal=token={world.token}")
    issue(world.dir, "https-nodes.default.svc")
    chain, key = world.dir / "tls.crt", world.dir / "tls.key"
    node: Any = Node(world, "https-0", host=ip, http=8222)
    node.start("--http-tls-cert-file", chain, "--http-tls-key-file", key, "--admin-token-for-reads", alone=True)
    try:
        apply(pods("https", replicas=1, security={"adminTLS": {"enabled": True}, "tokenForReads": True}))
        conditions = [{"type": kind, "status": "True"} for kind in ("PodScheduled", "Ready")]
        pods_say("https", 1, phase="Running", podIP=ip, podIPs=[{"ip": ip}], conditions=conditions)
        rejected = is_condition(CLUSTERS, "https", "Recovered", "False", contains=("UnknownIssuer",))
        wait_until(TIMEOUT, "another CA's certificate is rejected", rejected)
        files = stored("https")
        chain.write_text(files["admin.crt"])
        key.write_text(files["admin.key"])
        wait_until(TIMEOUT, "the node is read", is_condition(CLUSTERS, "https", "Recovered", "True"))
        expect(get("configmap", "https-admin-ca")["data"] == {"ca.crt": files["admin-ca.crt"]}, "another CA")
        expiries = {each["name"]: each["notAfter"] for each in security("https")["certificates"]}
        command = ["openssl", "x509", "-in", str(chain), "-noout", "-enddate", "-dateopt", "iso_8601"]
        expiry = subprocess.check_output(command, text=True).strip().partition("=")[2].replace(" ", "T")
        expect(list(expiries) == ["peer", "peer-ca", "admin", "admin-ca"] and expiries["admin"] == expiry, expiries)
        series = f'expiry_time_seconds{{certificate="admin"}} {datetime.fromisoformat(expiry).timestamp():.0f}'
        wait_until(TIMEOUT, series, lambda: series in world.http(world.operators[-1].port, "/metrics"))
    finally:
        node.process.kill()
        kubectl("delete", CLUSTERS, "https", "--ignore-not-found")


shard("security")
case(a_provided_certificate_is_checked_first)
case(the_operator_verifies_an_https_node)
case(peer_tls_is_the_default_of_new_clusters_only)
