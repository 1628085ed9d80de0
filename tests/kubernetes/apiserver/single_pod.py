"""A one-pod cluster with Users, in a namespace of its own. Its node runs on loopback, and this is its kubelet."""

import contextlib
import json
import random
import threading
from collections.abc import Iterator
from typing import Any

from harness import Node, World
from lib.kube import TIMEOUT, get, kubectl
from lib.waiting import Failed, wait_until
from users_cluster import declare, is_at, secret

SPEC: Any = {"replicas": 1, "users": {"enabled": True}}


def create_namespace(world: World, space: str, *more: Any) -> None:
    """With the admin token of the world's nodes, and `more` objects."""
    admin = {"metadata": {"name": "headwater-admin"}, "stringData": {"token": world.token}}
    items = [
        {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": space}},
        {"apiVersion": "v1", "kind": "Secret", **admin},
        *more,
    ]
    kubectl("create", "-n", space, "-f", "-", stdin="".join(map(json.dumps, items)))


@contextlib.contextmanager
def single_pod(world: World, space: str, **more: Any) -> Iterator[Any]:
    """Runs the StreamCluster `headwater`, with `more` fields in its spec, and yields its node."""
    file, ended = world.dir / f"{space}.toml", threading.Event()

    def deliver() -> None:
        if text := secret("headwater-auth-file", space).get("auth.toml"):
            file.with_suffix(".new").write_text(text)
            file.with_suffix(".new").replace(file)

    def keep_delivering() -> None:
        while not ended.wait(0.3):
            with contextlib.suppress(Failed):
                deliver()

    create_namespace(world, space)
    declare("StreamCluster", "headwater", space=space, **SPEC, **more)
    pod = wait_until(TIMEOUT, "the pod exists", lambda: get("pod", "headwater-0", space))
    deliver()
    # A pod's admin port is fixed, so each needs an address.
    ip = "127." + ".".join(str(random.randrange(1, 255)) for _ in range(3))
    node: Any = Node(world, "headwater-0", host=ip, http=8222)
    node.store = world.dir / "store" / space
    # The pod's other settings name paths and hosts that do not exist here.
    settings = pod["metadata"]["annotations"]["headwater.dev/config"].replace("0.0.0.0", ip).splitlines()
    config = world.dir / f"{space}-config.toml"
    config.write_text("\n".join(line for line in settings if line.startswith(("websocket-", "min-"))))
    node.start(f"--auth-file={file}", f"--config={config}", alone=True)
    threading.Thread(target=keep_delivering, daemon=True).start()
    try:
        conditions = [{"type": kind, "status": "True"} for kind in ("PodScheduled", "Ready")]
        status = json.dumps({"status": {"phase": "Running", "podIP": ip, "conditions": conditions}})
        kubectl("patch", "pod", "headwater-0", "-n", space, "--subresource=status", "--type=merge", "-p", status)
        wait_until(TIMEOUT, "it is Ready", lambda: is_at("StreamCluster", "headwater", "Available", space=space))
        yield node
    finally:
        ended.set()
        node.process.kill()
        kubectl("delete", "namespace", space, "--wait=false")
