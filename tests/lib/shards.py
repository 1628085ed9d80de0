"""Runs the shards of a tier as parallel processes and adds up their results."""

import re
import subprocess
import sys
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor

from .tier import report


def _follow(tier: str, name: str, child: subprocess.Popen[str]) -> tuple[int, int]:
    """Relays a shard's output and returns how many of its cases passed and failed."""
    assert child.stdout
    passed = failed = 0
    for line in child.stdout:
        if totals := re.fullmatch(rf"{tier}: (\d+) passed, (\d+) failed\n", line):
            passed, failed = map(int, totals.groups())
        else:
            sys.stdout.write(f"[{name}] {line}")
            sys.stdout.flush()
    code = child.wait()
    if not failed and (code or not passed):
        print(f"[{name}] FAILED  the shard exited with code {code} after reporting {passed} cases", flush=True)
        failed = 1
    return passed, failed


def run_shards(tier: str, commands: Mapping[str, Sequence[str]], at_once: int | None = None) -> int:
    """Runs one command per shard, in order, each of which ends with `report`. Returns the exit code."""
    children: list[subprocess.Popen[str]] = []

    def run(name: str) -> tuple[int, int]:
        child = subprocess.Popen(commands[name], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        children.append(child)
        return _follow(tier, name, child)

    with ThreadPoolExecutor(at_once or len(commands) or 1) as pool:
        try:
            results = list(pool.map(run, commands))
        finally:
            # After an interrupt, leaving the pool waits until each shard has cleaned up.
            pool.shutdown(wait=False, cancel_futures=True)
            for child in children:
                child.terminate()
    return report(tier, sum(passed for passed, _ in results), sum(failed for _, failed in results))
