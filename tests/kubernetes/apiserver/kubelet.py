"""Stands in for the kubelet of a Job's pod: runs its command as a local process, and reports the exit."""

import base64
import json
import re
import subprocess
from pathlib import Path
from typing import Any

from harness import World
from lib.kube import TIMEOUT, get, kubectl
from lib.waiting import wait_until


def _secret(name: str) -> dict[str, str]:
    return {key: base64.b64decode(value).decode() for key, value in get("secret", name)["data"].items()}


def _volume(world: World, volume: Any) -> Path:
    name = volume["secret"]["secretName"] if "secret" in volume else volume["persistentVolumeClaim"]["claimName"]
    directory = Path(world.dir, "volumes", name)
    directory.mkdir(parents=True, exist_ok=True)
    for item in volume.get("secret", {}).get("items", []):
        (directory / item["path"]).write_text(_secret(name)[item["key"]])
    return directory


def _environment(pod: Any) -> dict[str, str]:
    env = {}
    for variable in pod["spec"]["containers"][0]["env"]:
        if field := variable["valueFrom"].get("fieldRef"):
            env[variable["name"]] = pod["metadata"]["labels"][field["fieldPath"].split("'")[1]]
        else:
            source = variable["valueFrom"]["secretKeyRef"]
            data = _secret(source["name"])
            if source["key"] in data or not source["optional"]:
                env[variable["name"]] = data[source["key"]]
    return env


def run_job(world: World, job: str) -> None:
    """Waits for the Job's next pod and runs it."""
    selectors = {"labelSelector": f"job-name={job}", "fieldSelector": "status.phase=Pending"}
    pod = wait_until(TIMEOUT, f"a pod of {job}", lambda: get("pod", "", **selectors)["items"])[0]
    name, container, env = pod["metadata"]["name"], pod["spec"]["containers"][0], _environment(pod)
    volumes = {volume["name"]: _volume(world, volume) for volume in pod["spec"]["volumes"]}
    paths = {mount["mountPath"]: volumes[mount["name"]] for mount in container["volumeMounts"]}
    result = paths[container["terminationMessagePath"]] = world.dir / name
    result.touch()
    args = [re.sub(r"\$\$|\$\((\w+)\)", lambda m: env[m[1]] if m[1] else "$", arg) for arg in container["args"]]
    args = [re.sub("|".join(paths), lambda m: str(paths[m[0]]), arg) for arg in args]
    run = subprocess.run([world.node_binary, *args], env=env, capture_output=True, text=True, timeout=120, check=False)
    state = {"terminated": {"exitCode": run.returncode, "message": result.read_text() or run.stderr}}
    phase = "Failed" if run.returncode else "Succeeded"
    status = {"phase": phase, "containerStatuses": [{"name": container["name"], "state": state}]}
    kubectl("patch", "pod", name, "--subresource=status", "--type=merge", "-p", json.dumps({"status": status}))
