"""Runs the plugin and kubectl against a namespace with a StreamCluster of its own."""

import contextlib
import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from cases import CLUSTERS, is_condition
from harness import World
from lib.kube import TIMEOUT, kubectl
from lib.waiting import expect, wait_until

# Seconds for a rollout of several streams.
ROLLOUT = 4 * TIMEOUT


def manifest(kind: str, name: str, /, **spec: Any) -> dict[str, Any]:
    return {"apiVersion": "headwater.dev/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec}


def documents(objects: list[Any]) -> str:
    return "\n---\n".join(map(json.dumps, objects))


class Space:
    """A namespace, as one user sees it."""

    def __init__(self, name: str, kubeconfig: Path | None = None) -> None:
        self.name = name
        self.env = {**os.environ, "KUBECONFIG": str(kubeconfig or os.environ["KUBECONFIG"])}

    def start(self, *args: str) -> subprocess.Popen[str]:
        pipe = subprocess.PIPE
        command = ["kubectl-headwater", "-n", self.name, *args]
        return subprocess.Popen(command, env=self.env, stdin=pipe, stdout=pipe, stderr=pipe, text=True)

    def plugin(self, *args: str, code: int = 0, stdin: str = "") -> tuple[str, str]:
        with self.start(*args) as process:
            out, errors = process.communicate(stdin)
        expect(process.returncode == code, f"{' '.join(args)} exits with {process.returncode}: {out}{errors}")
        return out, errors

    def plan(self, objects: list[Any], *flags: str, code: int = 0) -> dict[str, Any]:
        """The planned items, by name."""
        out, _ = self.plugin("plan", "-f", "-", "--json", *flags, stdin=documents(objects), code=code)
        return {item["name"]: item for item in json.loads(out)["items"]}

    def apply(self, objects: list[Any], *flags: str, ok: bool = True) -> str:
        return str(kubectl("apply", "-n", self.name, "-f", "-", *flags, stdin=documents(objects), ok=ok)[1])

    def roll_out(self, *args: str, code: int = 0) -> tuple[str, str]:
        return self.plugin("rollout", "status", f"--timeout={ROLLOUT}s", *args, code=code)

    def team(self, world: World) -> Space:
        """The same namespace, for a user who may touch nothing but its Streams."""
        kubectl("create", "serviceaccount", "team", "-n", self.name)
        verbs = "--verb=get,list,watch,create,patch"
        kubectl("create", "role", "team", "-n", self.name, verbs, "--resource=streams.headwater.dev")
        kubectl("create", "rolebinding", "team", "-n", self.name, "--role=team", f"--serviceaccount={self.name}:team")
        config = json.loads(Path(str(world.operator_kubeconfig)).read_text())
        config["users"][0]["user"]["token"] = kubectl("create", "token", "team", "-n", self.name)[0].strip()
        path = Path(world.dir, f"{self.name}.kubeconfig")
        path.write_text(json.dumps(config))
        team = Space(self.name, path)
        wait_until(TIMEOUT, "the role is in force", lambda: team.plugin("status"))
        return team


def external(nodes: list[Any], **spec: Any) -> dict[str, Any]:
    urls = {"clientURL": f"nats://127.0.0.1:{nodes[0].listen}", "adminURLs": [node.url() for node in nodes]}
    return manifest("StreamCluster", "headwater", external={**urls, "adminTokenSecretRef": {"name": "admin"}}, **spec)


@contextlib.contextmanager
def namespace(name: str) -> Iterator[Space]:
    kubectl("create", "namespace", name)
    try:
        yield Space(name)
    finally:
        kubectl("delete", "namespace", name, "--wait=false")


@contextlib.contextmanager
def with_cluster(world: World, name: str, nodes: list[Any], **spec: Any) -> Iterator[Space]:
    """A namespace whose external StreamCluster has these nodes. Its streams are deleted at the end."""
    with namespace(name) as space:
        kubectl("create", "secret", "generic", "admin", "-n", name, f"--from-literal=token={world.token}")
        space.apply([external(nodes, **spec)])
        wait_until(TIMEOUT, "it is ready", is_condition(CLUSTERS, "headwater", "Ready", "True", namespace=name))
        yield space
        kinds = "consumers.headwater.dev,streams.headwater.dev,keyvalues.headwater.dev"
        kubectl("delete", kinds, "--all", "-n", name, timeout=ROLLOUT)
