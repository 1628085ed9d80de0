"""Stands in for the kubelet of one StreamCluster of any size: each pod's node runs on loopback for as long as the pod
exists, with a directory for each PVC and the advertised address from the pod's environment."""

import atexit
import copy
import ipaddress
import json
import os
import re
import tomllib
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any

from harness import Node, World
from lib.kube import TIMEOUT, get, kubectl
from lib.waiting import wait_until

PODS_MAX = 9


def _host(ordinal: int) -> str:
    """An address of this run's own, below the blocks that other cases use. The operator always dials port 8222."""
    return str(ipaddress.ip_address("127.1.0.0") + os.getpid() * PODS_MAX % (62 << 16) + ordinal)


def _environment(pod: Any) -> dict[str, str]:
    """As in Kubernetes, a variable can refer only to those before it."""
    env: dict[str, str] = {}
    for variable in pod["spec"]["containers"][0]["env"]:
        if "value" in variable:
            env[variable["name"]] = re.sub(r"\$\((\w+)\)", lambda match: env.get(match[1], match[0]), variable["value"])
        elif (path := variable["valueFrom"]["fieldRef"]["fieldPath"]) == "metadata.name":
            env[variable["name"]] = pod["metadata"]["name"]
        else:
            env[variable["name"]] = pod["metadata"]["labels"][path.split("'")[1]]
    return env


class Pods:
    def __init__(self, world: World, space: str, cluster: str) -> None:
        self.space, self.cluster = space, cluster
        self._world = copy.copy(world)
        self.nodes: list[Any] = [Node(self._world, f"{cluster}-{n}", _host(n), 8222) for n in range(PODS_MAX)]
        # The UID of the pod that each running node belongs to.
        self.uids: dict[str, str] = {}
        atexit.register(self.stop)

    def until(self, what: str, probe: Callable[[], object], seconds: int = 4 * TIMEOUT) -> None:
        def following() -> object:
            self._follow()
            return probe()

        wait_until(seconds, what, following)

    def stop(self) -> None:
        for node in self.nodes:
            if self.uids.pop(node.name, None):
                node.process.kill()

    def _follow(self) -> None:
        listed = get("pod", "", self.space, labelSelector=f"headwater.dev/cluster={self.cluster}")["items"]
        pods = {pod["metadata"]["name"]: pod for pod in listed}
        for node in self.nodes:
            pod = pods.get(node.name)
            if node.name in self.uids and self.uids[node.name] != (pod and pod["metadata"]["uid"]):
                node.process.stop()
                del self.uids[node.name]
            if not pod:
                continue
            # A node that was removed exits once, to erase its store.
            if node.name not in self.uids or not node.process.running():
                self._start(node, pod)

    def _start(self, node: Any, pod: Any) -> None:
        claims = {volume["name"]: volume.get("persistentVolumeClaim") for volume in pod["spec"]["volumes"]}
        directories = {}
        for mount in pod["spec"]["containers"][0]["volumeMounts"]:
            if claim := claims[mount["name"]]:
                pvc = get("pvc", claim["claimName"], self.space)
                if not pvc or "deletionTimestamp" in pvc["metadata"]:
                    return
                directories[mount["mountPath"]] = self._world.dir / "store" / pvc["metadata"]["uid"]
        settings = tomllib.loads(pod["metadata"]["annotations"]["headwater.dev/config"])
        node.store = directories[settings["store-dir"]]
        self._world.nodes = self.nodes[: len(settings["peers"].split(","))]
        wal = [f"--wal-dir={directories[settings['wal-dir']]}"] if "wal-dir" in settings else []
        env = _environment(pod)
        wal += [f"--existing-wal={env['HEADWATER_EXISTING_WAL']}"] if "HEADWATER_EXISTING_WAL" in env else []
        node.start(f"--client-advertise={env['HEADWATER_CLIENT_ADVERTISE']}", *wal)
        self.uids[node.name] = pod["metadata"]["uid"]
        now = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        status = {
            "phase": "Running",
            "podIP": node.host,
            "podIPs": [{"ip": node.host}],
            "conditions": [
                {"type": kind, "status": "True", "lastTransitionTime": now} for kind in ("PodScheduled", "Ready")
            ],
            "containerStatuses": [{"name": "node", "state": {"running": {"startedAt": now}}}],
        }
        patch = json.dumps({"status": status})
        kubectl("patch", "pod", node.name, "-n", self.space, "--subresource=status", "--type=merge", "-p", patch)
