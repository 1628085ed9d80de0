"""Follows docs/upgrade.md#roll-back from this tree's build to a release."""

import subprocess
from typing import Any

from cases import apply
from encryption import stored
from world import (
    CLUSTERS,
    IMAGE,
    OPERATOR_SPACE,
    ROOT,
    SPACE,
    STREAMS,
    expect,
    forwarded,
    helm,
    kubectl,
    wait_until,
)

# The ledger has no login, so users are tried on a second cluster.
USERS_SPACE = "users"
CHART = ROOT / "charts/headwater"
ROLL_SECONDS = 400


def _wait(space: str, condition: str, what: str = f"{CLUSTERS}/headwater") -> None:
    flags = [f"--for=condition={condition}", f"--timeout={ROLL_SECONDS}s"]
    kubectl("wait", what, "-n", space, *flags, timeout=ROLL_SECONDS + 10)


def _set(space: str, *values: str) -> None:
    flags = [f"--set=cluster.{value}" for value in values]
    helm("upgrade", "--install", "headwater", CHART, "-n", space, "--create-namespace", "--reuse-values", *flags)
    _wait(space, "RolloutComplete")


def _secure(enabled: str) -> None:
    _set(SPACE, *(f"security.{name}={enabled}" for name in ("peerTLS.enabled", "adminTLS.enabled", "tokenForReads")))


def _wait_for_image(world: Any, space: str, image: str) -> None:
    def found() -> set[str]:
        return {pod["spec"]["containers"][0]["image"] for pod in world.pods(space).values()}

    wait_until(ROLL_SECONDS, f"every node in {space} runs {image}", lambda: found() == {image})
    _wait(space, "Ready", "pod/headwater-0")
    world.settled()


def _publish(*login: str) -> subprocess.CompletedProcess[str]:
    with forwarded("pod/headwater-0", USERS_SPACE) as port:
        command = ["nats", "--server", f"127.0.0.1:{port}", *login, "publish", "hello", "world"]
        return subprocess.run(command, capture_output=True, text=True, check=False)


def upgrade_pinned(world: Any) -> None:
    """an upgrade leaves a pinned format level as it is"""
    operator = ["headwater-operator", ROOT / "charts/headwater-operator", "-n", OPERATOR_SPACE]
    helm("upgrade", *operator, "--reset-then-reuse-values", "--wait")
    _set(SPACE, "rollout.canaryDuration=2s")
    _wait_for_image(world, SPACE, IMAGE)
    cluster = world.cluster()
    expect(cluster["status"]["formatLevel"] == cluster["spec"]["config"]["formatLevel"], cluster["status"])


def roll_back_unprepared(world: Any) -> None:
    """helm rollback returns to 0.1.0 (level 3) or a later release without further steps"""
    helm("rollback", "headwater-operator", "--namespace", OPERATOR_SPACE)
    _wait_for_image(world, SPACE, world.first_image)


def use_new_features(world: Any) -> None:
    """with the format level pinned, the upgraded clusters turn on TLS, the token for reads and users"""
    upgrade_pinned(world)
    _secure("true")
    expect(world.cluster()["status"]["security"]["peerTLS"] == "Required", world.cluster()["status"])
    access = {pod["metadata"]["labels"].get("headwater.dev/admin-access") for pod in world.pods().values()}
    expect(access == {"https-token"}, f"the pods' admin access is {access}")
    values = ["replicas=1", "imagePullPolicy=Never", "config.formatLevel=2", "rollout.canaryDuration=2s"]
    _set(USERS_SPACE, *values, "users.enabled=true")
    apply("Account", "shop", USERS_SPACE)
    apply("Stream", "carts", USERS_SPACE, account="shop", subjects=["carts"], replicas=1, deletionPolicy="Retain")
    apply("User", "app", USERS_SPACE, permissions={"publish": {"allow": ["hello"]}})
    _wait(USERS_SPACE, "Ready", "users.headwater.dev/app")


def roll_back(world: Any) -> None:
    """after the runbook's steps, helm rollback returns to 0.1.0 (level 2), and a login is still required"""
    _secure("false")
    _set(USERS_SPACE, "security.peerTLS.enabled=false")
    login = stored("app-nats", USERS_SPACE)
    logins = f'[[users]]\nuser = "{login["user"]}"\npassword = "{login["password"]}"\n'
    kubectl("create", "secret", "generic", "logins", "-n", USERS_SPACE, f"--from-literal=auth.toml={logins}")
    _set(USERS_SPACE, "auth.secretName=logins", "users.enabled=false")
    kubectl("delete", STREAMS, "carts", "-n", USERS_SPACE)
    helm("rollback", "headwater-operator", "--namespace", OPERATOR_SPACE)
    for space in (SPACE, USERS_SPACE):
        _wait_for_image(world, space, world.first_image)
    expect(stored("app-nats", USERS_SPACE) == login, "the application's Secret has changed")
    known, anonymous = _publish(f"--user={login['user']}", f"--password={login['password']}"), _publish()
    expect(known.returncode == 0, f"with the login: {known.stderr}")
    expect("Authorization Violation" in anonymous.stderr, f"without a login: {anonymous.stderr}")
