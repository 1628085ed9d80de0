"""Runs the commands of docs/kubernetes-tutorial.md, and compares what they print with what the page shows."""

import contextlib
import os
import re
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from typing import NamedTuple

from world import NEXT_IMAGE, OPERATOR_SPACE, ROOT, expect, helm

PAGE = ROOT / "docs/kubernetes-tutorial.md"
# What precedes this heading builds the image, which the tests have loaded already.
FIRST_SECTION = "## Install"
STEP_SECONDS = 240


class Step(NamedTuple):
    commands: str
    output: str


def steps(page: str) -> Iterator[Step]:
    """Each `sh` block, with the `text` block that follows it directly, if there is one."""
    blocks = re.finditer(r"```sh\n(.*?)```\n(?:\n```text\n(.*?)```)?", page[page.index(FIRST_SECTION) :], re.DOTALL)
    return (Step(block[1], block[2] or "") for block in blocks)


def shapes(text: str) -> list[str]:
    """The lines of `text`, without what differs between runs: column widths, numbers, times and booleans."""
    lines = re.sub(r"\d[\w.:-]*|true|false", "0", text).splitlines()
    return [" ".join(line.split()) for line in lines if line.strip()]


def _run(step: Step, cleanup: contextlib.ExitStack) -> str:
    """Returns the step's output. What it starts in the background runs until `cleanup`."""

    def stop() -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(shell.pid, signal.SIGKILL)

    with tempfile.TemporaryFile("w+") as output:
        shell = subprocess.Popen(
            ["bash", "-eo", "pipefail", "-c", step.commands],
            cwd=ROOT,
            env={**os.environ, "TAG": NEXT_IMAGE.rpartition(":")[2]},
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )
        cleanup.callback(stop)
        code = shell.wait(STEP_SECONDS)
        output.seek(0)
        printed = output.read()
    expect(code == 0, f"exit code {code}:\n{step.commands}\n{printed}")
    return printed


def follow() -> str:
    """Follows the page from a Kubernetes cluster without an operator."""
    helm("uninstall", "headwater-operator", "--namespace", OPERATOR_SPACE, "--wait")
    todo = list(steps(PAGE.read_text()))
    expect(any(step.output for step in todo), f"{PAGE} shows no output")
    with contextlib.ExitStack() as cleanup:
        for step in todo:
            printed = _run(step, cleanup)
            missing = [line for line in shapes(step.output) if line not in shapes(printed)]
            expect(not missing, f"the page shows {missing}, but\n{step.commands}printed\n{printed}")
    return f"{len(todo)} steps"
