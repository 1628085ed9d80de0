"""Runs one Go test in a process of its own, so that a panic or a hang affects no other test."""

import os
import re
import subprocess
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

from nodes import Node, reap
from suite import BINARY, GoTest
from tester import Tester

TIMEOUT = 240
Outcome = Literal["pass", "failure", "skip", "server crash", "absence"]


@dataclass(frozen=True)
class Result:
    outcome: Outcome
    output: str
    wall: float
    cpu: float


def outcome_of(function: str, status: int, output: str) -> Outcome:
    """Go exits with status 0 also when the test was skipped or when no test matched."""
    if f"=== RUN   {function}\n" not in output:
        return "absence"
    if status == 0 and f"--- SKIP: {function} (" in output:
        return "skip"
    return "pass" if status == 0 and f"--- PASS: {function} (" in output else "failure"


def skip_pattern(function: str, subtest: str) -> str:
    """Matches whole words of a name, because tests add their own to it, as in `push_context_timeout`."""
    words = [f"(^|_){re.escape(part)}(_|$)" for part in subtest.removesuffix("$").split("/")]
    return "/".join([f"^{function}$", *words]) + ("$" if subtest.endswith("$") else "")


@dataclass(frozen=True)
class Executor:
    binary: Path
    stores: Path
    logs: Path

    def run(self, test: GoTest, excluded_subtests: list[str]) -> Result:
        package = test.source.parent
        command = [str(package / BINARY), "-test.v", f"-test.timeout={TIMEOUT}s", f"-test.run=^{test.function}$"]
        command.append("-test.failfast")
        if excluded_subtests:
            command += ["-test.skip", "|".join(skip_pattern(test.function, subtest) for subtest in excluded_subtests)]
        log, server_log = self.logs / f"{test.name}.log", self.logs / f"{test.name}.servers"
        started = time.monotonic()
        with (
            tempfile.TemporaryDirectory(dir=self.stores) as scratch,
            Tester(lambda settings: Node(self.binary, settings, Path(scratch), server_log)) as tester,
            log.open("wb") as out,
        ):
            env = os.environ | {"TESTER_NATS_URL": tester.url, "TMPDIR": scratch}
            process = subprocess.Popen(command, cwd=package, env=env, stdin=subprocess.DEVNULL, stdout=out, stderr=out)
            cpu = reap(process)
        wall = time.monotonic() - started
        cpu += sum(node.cpu for node in tester.nodes.values())
        crashes = [node.crash for node in tester.nodes.values() if node.crash]
        if server_log.exists():
            crashes += re.findall(r"panicked at .*\n.*", server_log.read_text(encoding="utf-8", errors="replace"))
        if crashes:
            return Result("server crash", "\n".join(crashes), wall, cpu)
        output = log.read_text(encoding="utf-8", errors="replace")
        return Result(outcome_of(test.function, process.returncode, output), output, wall, cpu)
