"""Runs the three binaries, which are built side by side."""

import os
import subprocess
from pathlib import Path
from typing import Any

from lib.programs import find_headwater

HEADWATER = Path(find_headwater())
PLUGIN = HEADWATER.with_name("kubectl-headwater")
OPERATOR = HEADWATER.with_name("headwater-operator")


def run(*args: object, stdin: str = "", kubeconfig: str = os.devnull, **more: Any) -> subprocess.CompletedProcess[str]:
    env = {
        key: value
        for key, value in os.environ.items()
        if not key.upper().endswith("_PROXY") and not key.startswith("KUBE")
    }
    options: dict[str, Any] = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, **more}
    return subprocess.run(
        [str(arg) for arg in args],
        input=stdin,
        encoding="utf-8",
        timeout=60,
        env=env | {"KUBECONFIG": kubeconfig},
        **options,
    )
