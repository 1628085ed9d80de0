"""Reads selection.toml and expected-failures.toml: which tests run, in what order, and with what outcome."""

import re
import tomllib
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from execution import Outcome, Result
from suite import GoTest

SERVERS = ("headwater", "nats-server")


class ListError(Exception):
    """A checked-in list is malformed or does not match the SDK."""


@dataclass
class Entry:
    test: GoTest
    expected: Outcome = "pass"
    output: str = ""
    phase: str = "waiting"
    excluded_subtests: list[str] = field(default_factory=list)

    def mismatch(self, result: Result) -> str | None:
        if result.outcome != self.expected:
            return f"unexpected {result.outcome} (expected: {self.expected})"
        if self.output not in result.output:
            return f"{result.outcome} with another cause than the listed one: the output lacks {self.output!r}"
        return None


def load(directory: Path, tests: list[GoTest], server: str) -> list[Entry]:
    """Returns the tests to run against `server`, longest first."""
    entries = _select(directory / "selection.toml", tests, server)
    path = directory / "expected-failures.toml"
    document = _read(path, {"failure", "skip"})
    outcomes: tuple[Outcome, ...] = ("failure", "skip")
    for outcome in outcomes:
        for group in _groups(path, document, outcome, {"tests", "output"}, server):
            for name in group.get("tests", []):
                entry = _find(path, entries, name)
                if entry.expected != "pass":
                    raise ListError(f"{path}: {name} is listed twice")
                entry.expected, entry.output = outcome, group.get("output", "")
    return list(entries.values())


def _select(path: Path, tests: list[GoTest], server: str) -> dict[str, Entry]:
    document = _read(path, {"slow", "cpu_bound", "alone", "kept", "excluded"})
    groups = _groups(path, document, "excluded", {"tests", "files"}, server)
    entries = {test.name: Entry(test) for test in tests}
    for listed in (name for group in groups for name in group.get("tests", [])):
        name, _, subtest = listed.partition("/")
        entry = _find(path, entries, name)
        if not subtest:
            del entries[name]
        elif _has_subtest(entry.test, subtest.removesuffix("$")):
            entry.excluded_subtests.append(subtest)
        else:
            raise ListError(f"{path}: {name} has no subtest {subtest}")
    files = {file for group in groups for file in group.get("files", [])}
    if missing := files - {test.file for test in tests}:
        raise ListError(f"{path}: no such file: {', '.join(sorted(missing))}")
    kept = {_find(path, entries, name).test.name for name in document.get("kept", [])}
    entries = {name: entry for name, entry in entries.items() if entry.test.file not in files or name in kept}
    for phase in ("cpu_bound", "alone"):
        for name in document.get(phase, []):
            _find(path, entries, name).phase = phase
    first = document.get("slow", []) + document.get("cpu_bound", [])
    return {name: _find(path, entries, name) for name in first} | entries


def _has_subtest(test: GoTest, subtest: str) -> bool:
    """Go cannot list subtests without running them, so this looks for their names in the function's source."""
    rest = test.source.read_text(encoding="utf-8").partition(f"func {test.function}(")[2]
    body = re.split(r"(?m)^func ", rest)[0].replace(" ", "_")
    literals = [re.escape(text).replace("%d", r"\d+") for text in re.findall(r'"([^"\n]*)"', body)]
    return all(any(re.fullmatch(literal, part) for literal in literals) for part in subtest.split("/"))


def _read(path: Path, keys: set[str]) -> dict[str, Any]:
    try:
        document = tomllib.loads(path.read_text(encoding="utf-8"))
    except (OSError, tomllib.TOMLDecodeError) as error:
        raise ListError(f"{path}: {error}") from error
    if unknown := document.keys() - keys:
        raise ListError(f"{path}: unknown key {', '.join(sorted(unknown))}")
    return document


def _groups(path: Path, document: dict[str, Any], table: str, keys: set[str], server: str) -> list[dict[str, Any]]:
    """Validates the groups of a table and returns those that apply to `server`."""
    groups: list[dict[str, Any]] = document.get(table, [])
    for number, group in enumerate(groups, 1):
        if not group.get("cause"):
            raise ListError(f"{path}: [[{table}]] number {number} has no cause")
        if unknown := group.keys() - keys - {"cause", "server"}:
            raise ListError(f"{path}: [[{table}]] number {number}: unknown key {', '.join(sorted(unknown))}")
        if group.get("server", server) not in SERVERS:
            raise ListError(f"{path}: [[{table}]] number {number}: server must be {' or '.join(SERVERS)}")
    return [group for group in groups if group.get("server", server) == server]


def _find(path: Path, entries: dict[str, Entry], name: str) -> Entry:
    if name not in entries:
        raise ListError(f"{path}: {name} does not exist or is excluded")
    return entries[name]
