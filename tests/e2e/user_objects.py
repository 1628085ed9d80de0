"""Account and User objects, with real kubelets to deliver the auth file and a User's Secret."""

import json
from typing import Any

from world import CLUSTERS, NEXT_IMAGE, ROOT, TIMEOUT, expect, get, helm, kubectl, wait_until

SPACE = "users"


def _install(**values: Any) -> None:
    cluster = {"replicas": 1, "image": NEXT_IMAGE, "imagePullPolicy": "Never", "users": {"enabled": True}}
    flags = [f"--set-json={key}={json.dumps(value)}" for key, value in {"cluster": cluster, **values}.items()]
    helm("upgrade", "--install", "headwater", ROOT / "charts/headwater", "-n", SPACE, "--create-namespace", *flags)


def _wait(condition: str, what: str) -> None:
    kubectl("wait", f"--for={condition}", what, "-n", SPACE, "--timeout=150s", timeout=160)


def an_application_logs_in_with_its_secret(_world: Any) -> None:
    """a User that helm adds restarts no node; a pod logs in with its Secret, which goes with it; helm test passes"""
    try:
        _install()
        _wait("condition=Ready", f"{CLUSTERS}/headwater")
        node = get("pod", "headwater-0", SPACE)["metadata"]["uid"]
        user = {"account": "shop", "permissions": {"publish": {"allow": [">"]}}}
        _install(accounts={"shop": {"maxStreams": 1}}, users={"app": user})
        helm("test", "headwater", "-n", SPACE)
        _wait("condition=Ready", "users.headwater.dev/app")
        container = {
            "name": "app",
            "image": NEXT_IMAGE,
            "imagePullPolicy": "Never",
            "command": ["headwater", "check", "--server=nats://$(user):$(password)@headwater:4222"],
            "envFrom": [{"secretRef": {"name": "app-nats"}}],
        }
        spec = {"restartPolicy": "Never", "enableServiceLinks": False, "containers": [container]}
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "app"}, "spec": spec}
        kubectl("apply", "-n", SPACE, "-f", "-", stdin=json.dumps(pod))
        _wait("jsonpath={.status.phase}=Succeeded", "pod/app")
        _install()
        wait_until(TIMEOUT, "the Secret is deleted", lambda: not get("secret", "app-nats", SPACE))
        expect(get("pod", "headwater-0", SPACE)["metadata"]["uid"] == node, "the node was restarted")
    finally:
        kubectl("delete", "namespace", SPACE, "--wait=false", "--ignore-not-found")
