"""Stands in for the kubelet of a Job's pod: runs its command as a local process, and reports the exit."""

import base64
import json
import re
import subprocess
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from harness import World
from lib.kube import TIMEOUT, get, kubectl
from lib.waiting import wait_until


def _secret(pod: Any, name: str) -> dict[str, str]:
    data = get("secret", name, pod["metadata"]["namespace"])["data"]
    return {key: base64.b64decode(value).decode() for key, value in data.items()}


def _volume(world: World, pod: Any, volume: Any) -> Path:
    secret = volume.get("secret", {})
    name = secret.get("secretName") or volume.get("persistentVolumeClaim", {}).get("claimName") or volume["name"]
    namespace = pod["metadata"]["namespace"]
    directory = Path(world.dir, "volumes", namespace, name)
    directory.mkdir(parents=True, exist_ok=True)
    for item in secret.get("items", []):
        (directory / item["path"]).write_text(_secret(pod, name)[item["key"]])
    for source in volume.get("projected", {}).get("sources", []):
        wanted, account = source["serviceAccountToken"], pod["spec"]["serviceAccountName"]
        token = kubectl("create", "token", account, "-n", namespace, f"--audience={wanted['audience']}")[0]
        (directory / wanted["path"]).write_text(token.strip())
    return directory


def _environment(pod: Any) -> dict[str, str]:
    env = {}
    for variable in pod["spec"]["containers"][0]["env"]:
        if "value" in variable:
            env[variable["name"]] = variable["value"]
        elif field := variable["valueFrom"].get("fieldRef"):
            env[variable["name"]] = pod["metadata"]["labels"][field["fieldPath"].split("'")[1]]
        else:
            source = variable["valueFrom"]["secretKeyRef"]
            data = _secret(pod, source["name"])
            if source["key"] in data or not source["optional"]:
                env[variable["name"]] = data[source["key"]]
    return env


def _next_pod(job: str, namespace: str) -> Any:
    found = get("job", job, namespace)
    selectors = {"fieldSelector": "status.phase=Pending"}
    selectors["labelSelector"] = f"batch.kubernetes.io/controller-uid={found and found['metadata']['uid']}"
    return next(iter(get("pod", "", namespace, **selectors)["items"]), None)


def run_job(
    world: World,
    job: str,
    namespace: str = "default",
    *,
    admin_url: str = "",
    injected: Mapping[str, str] | None = None,
    flags: Sequence[str] = (),
) -> Any:
    """Waits for the Job's next pod, runs it and returns it.

    `admin_url` stands in for the DNS name of the cluster's Service, and `injected` for a webhook's variables.
    """
    pod = wait_until(TIMEOUT, f"a pod of {job}", lambda: _next_pod(job, namespace))
    name, container, env = pod["metadata"]["name"], pod["spec"]["containers"][0], _environment(pod)
    volumes = {volume["name"]: _volume(world, pod, volume) for volume in pod["spec"]["volumes"]}
    paths = {mount["mountPath"]: volumes[mount["name"]] for mount in container["volumeMounts"]}
    result = paths[container["terminationMessagePath"]] = world.dir / name
    result.touch()

    def local(text: str) -> str:
        return re.sub("|".join(paths), lambda m: str(paths[m[0]]), text)

    args = [local(re.sub(r"\$\$|\$\((\w+)\)", lambda m: env[m[1]] if m[1] else "$", arg)) for arg in container["args"]]
    args = [f"--url={admin_url}" if admin_url and arg.startswith("--url=") else arg for arg in args]
    env = {**{key: local(value) for key, value in env.items()}, **(injected or {})}
    command = [world.node_binary, *args, *flags]
    run = subprocess.run(command, env=env, capture_output=True, text=True, timeout=120, check=False)
    ended = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
    state = {
        "terminated": {"exitCode": run.returncode, "finishedAt": ended, "message": result.read_text() or run.stderr}
    }
    phase = "Failed" if run.returncode else "Succeeded"
    status = {"status": {"phase": phase, "containerStatuses": [{"name": container["name"], "state": state}]}}
    kubectl("patch", "pod", name, "-n", namespace, "--subresource=status", "--type=merge", "-p", json.dumps(status))
    return pod
