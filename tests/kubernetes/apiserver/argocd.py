"""Runs the shipped health checks as Argo CD does: in gopher-lua, with only the libraries that it opens."""

import functools
import json
import shutil
import subprocess
import tempfile
from typing import Any

from lib.kube import TIMEOUT, get, kubectl
from lib.programs import ROOT
from lib.waiting import expect, wait_until

PROGRAM = """
debug.setmetatable("", nil)
string, math, io, os, debug, coroutine, channel = nil
obj = %s
local health = (function()
%s
end)()
print(health.status)
print(health.message)
"""


@functools.cache
def scripts() -> dict[str, str]:
    """The data of argocd-cm after the documented patch."""
    expect(shutil.which("glua"), "gopher-lua is missing; tests/tools/install lua installs it")
    kubectl("create", "configmap", "argocd-cm", "--from-literal=url=kept")
    kubectl("patch", "configmap", "argocd-cm", "--type=merge", "--patch-file", ROOT / "packaging/argocd/health.yaml")
    return dict(get("configmap", "argocd-cm")["data"])


def _literal(value: Any) -> str:
    if isinstance(value, dict):
        return "{" + ",".join(f"[{_literal(key)}]={_literal(item)}" for key, item in value.items()) + "}"
    if isinstance(value, list):
        return "{" + ",".join(map(_literal, value)) + "}"
    if isinstance(value, str):
        return '"' + "".join(f"\\{byte:03}" for byte in value.encode()) + '"'
    return "nil" if value is None else json.dumps(value)


def health(found: Any) -> str:
    """`STATUS: MESSAGE` of an object."""
    script = scripts()[f"resource.customizations.health.headwater.dev_{found['kind']}"]
    with tempfile.NamedTemporaryFile("w", suffix=".lua") as program:
        program.write(PROGRAM % (_literal(found), script))
        program.flush()
        run = subprocess.run(["glua", program.name], capture_output=True, text=True, check=False)
    expect(not run.returncode, f"the health check failed: {run.stdout}{run.stderr}")
    return run.stdout.strip().replace("\n", ": ", 1)


def becomes(kind: str, name: str, start: str, *texts: str, space: str = "default") -> Any:
    """Waits until an object's health begins with `start` and has these texts, and returns the object."""
    healths: dict[str, str] = {}

    def probe() -> Any:
        found = get(f"{kind.lower()}s.headwater.dev", name, space)
        version = found["metadata"]["resourceVersion"]
        seen = healths[version] = healths.get(version) or health(found)
        expect(seen.startswith(start) and all(text in seen for text in texts), seen)
        return found

    return wait_until(TIMEOUT, f"{kind} {name} is {start} {' '.join(texts)}", probe)
