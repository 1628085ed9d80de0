"""Account and User objects, with real kubelets to deliver the auth file and a User's Secret."""

import json
from typing import Any

from encryption import ROLL_SECONDS, stored, uids
from lib.connection import Conn
from world import (
    CLUSTERS,
    NEXT_IMAGE,
    ROOT,
    TIMEOUT,
    Watch,
    World,
    condition,
    expect,
    forwarded,
    get,
    helm,
    kubectl,
    one_at_a_time,
    wait_until,
)
from world import SPACE as SHARED_SPACE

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


def _roll_once(world: World, values: str) -> None:
    """Sets Helm values of the shared cluster. Fails unless that replaces each pod exactly once."""
    before = uids(world)
    with one_at_a_time(), Watch("pods", "--selector=headwater.dev/cluster=headwater", SHARED_SPACE) as watch:
        helm("upgrade", "headwater", ROOT / "charts/headwater", "-n", SHARED_SPACE, "--reuse-values", "--set", values)
        wait_until(ROLL_SECONDS, "every pod is replaced", lambda: not before & uids(world))
        world.settled()
        created = {pod["metadata"]["uid"] for pod in watch.seen()} - before
    expect(len(created) == len(before), f"{len(created)} pods were created to replace {len(before)}")


def _expect_publish_reply(world: World, login: dict[str, str], subject: str, wanted: str) -> None:
    """Publishes on every node, and checks the first line of its reply. `PONG` means that it raised no error."""
    for pod in world.pods():
        with (
            forwarded(f"pod/{pod}", SHARED_SPACE) as port,
            Conn(("127.0.0.1", port), handshake=False, timeout=10) as conn,
        ):
            conn.op(10)
            conn.login({"user": login["user"], "pass": login["password"], "verbose": False})
            if (answer := conn.op(10))[0] == "PONG":
                conn.send(f"PUB {subject} 0\r\n\r\nPING\r\n")
                answer = conn.op(10)
        reply = " ".join(answer)
        expect(wanted in reply, f"{pod} answered a publish to {subject} with {reply!r}, not {wanted!r}")


def users_are_enabled_on_a_running_cluster(world: World) -> None:
    """enabling and disabling users take one rolling restart each; anonymous clients go on, and a User is restricted"""
    kind = "users.headwater.dev"
    spec = {"permissions": {"publish": {"allow": ["allowed"]}}}
    user = {"apiVersion": "headwater.dev/v1alpha1", "kind": "User", "metadata": {"name": "app"}, "spec": spec}

    def ready() -> Any:
        return condition(get(kind, "app", SHARED_SPACE), "Ready")

    kubectl("apply", "-n", SHARED_SPACE, "-f", "-", stdin=json.dumps(user))
    try:
        wait_until(TIMEOUT, "the User is NotAllowed", lambda: ready()[1] == "NotAllowed")
        _roll_once(world, "cluster.users.enabled=true,cluster.users.allowAnonymous=true")
        wait_until(150, "the User is Ready", lambda: ready()[0] == "True")
        login = stored("app-nats")
        _expect_publish_reply(world, login, "allowed", "PONG")
        _expect_publish_reply(world, login, "other", "Permissions Violation")
        _expect_publish_reply(world, {**login, "password": "wrong"}, "allowed", "Authorization Violation")
        _roll_once(world, "cluster.users.enabled=false")
        _expect_publish_reply(world, login, "other", "PONG")
    finally:
        kubectl("delete", kind, "app", "-n", SHARED_SPACE)
