"""Reads the outcomes of Go tests, and compares them with expected-failures.toml."""

import re
import tomllib
from dataclasses import dataclass
from pathlib import Path

TABLES = ("failure", "unstable", "excluded")


@dataclass(frozen=True)
class Expected:
    """Names of tests, by their table."""

    failure: frozenset[str]
    unstable: frozenset[str]
    excluded: frozenset[str]


def load(path: Path) -> Expected:
    """Raises `ValueError` if the list is malformed."""
    document = tomllib.loads(path.read_text(encoding="utf-8"))
    if unknown := document.keys() - set(TABLES):
        raise ValueError(f"unknown table {', '.join(sorted(unknown))}")
    names: dict[str, list[str]] = {table: [] for table in TABLES}
    for table, groups in document.items():
        for number, group in enumerate(groups, 1):
            if group.keys() != {"cause", "tests"} or not all(group.values()):
                raise ValueError(f"[[{table}]] number {number} needs exactly a cause and tests")
            names[table] += group["tests"]
    every = [name for listed in names.values() for name in listed]
    if twice := {name for name in every if every.count(name) > 1}:
        raise ValueError(f"listed twice: {', '.join(sorted(twice))}")
    return Expected(*(frozenset(names[table]) for table in TABLES))


def outcomes(function: str, status: int | None, output: str) -> dict[str, str]:
    """PASS, FAIL or SKIP for a test function's innermost tests. A test that has subtests counts only if it fails for a
    reason of its own, such as a panic or a timeout."""
    found = {name: outcome for outcome, name in re.findall(r"(?m)^\s*--- (PASS|FAIL|SKIP): (\S+) \(", output)}

    def counts(name: str) -> bool:
        inner = [outcome for other, outcome in found.items() if other.startswith(f"{name}/")]
        return not inner or (found[name] == "FAIL" and "FAIL" not in inner)

    innermost = {name: outcome for name, outcome in found.items() if counts(name)}
    # A panic or a timeout exits with another status than a failure, and hides the remaining subtests.
    if function not in found or status != ("FAIL" in found.values()):
        innermost[function] = "FAIL"
    return innermost


def surprises(found: dict[str, str], expected: Expected, ran: set[str]) -> dict[str, str]:
    """What is wrong, by test. `ran` has the test functions that were run."""
    wrong = {}
    for name, outcome in found.items():
        if name in expected.failure and outcome != "FAIL":
            wrong[name] = f"it is listed as a failure, but its outcome is {outcome}"
        elif outcome == "FAIL" and name not in expected.failure | expected.unstable:
            wrong[name] = "it fails, and is not listed"
    missing = (expected.failure | expected.unstable) - found.keys()
    return wrong | {name: "it is listed, but did not run" for name in missing if name.partition("/")[0] in ran}
