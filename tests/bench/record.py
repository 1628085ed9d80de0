"""The record of the build and the machine that a result is from, and the files that hold both."""

import hashlib
import json
import os
import platform
import re
import subprocess
import tempfile
import time
from collections.abc import Mapping
from pathlib import Path

from lib.files import replace
from lib.programs import ROOT
from lib.waiting import expect
from report import Results

type Record = dict[str, str]
# These may change during a run. The binary's checksum is what identifies a build.
INFORMATIVE = ("Date", "Commit")


def first_line(*command: str | Path) -> str:
    return (subprocess.run(command, capture_output=True, text=True).stdout.strip().splitlines() or [""])[0]


def system_value(file: str, name: str) -> str:
    found = re.search(rf"^{name}\s*:\s*(.*)", Path(file).read_text(), re.MULTILINE)
    return found[1] if found else "unknown"


def take(binaries: Mapping[str, str], commit: str | None = None) -> Record:
    if not commit:
        commit = first_line("git", "-C", ROOT, "rev-parse", "--short", "HEAD") or "unknown"
        if first_line("git", "-C", ROOT, "--no-optional-locks", "status", "--porcelain", "node", "Cargo.*"):
            commit += " with uncommitted changes"
    record = {"Date": time.strftime("%Y-%m-%d", time.gmtime()), "Commit": commit}
    for name, binary in binaries.items():
        with open(binary, "rb") as file:
            checksum = hashlib.file_digest(file, "sha256").hexdigest()[:16]
        # Cargo names a build's directory after its profile.
        profile = {"lto": "lto", "release": "release", "debug": "dev"}.get(Path(binary).parent.name, "unknown")
        built = "" if name == "nats-server" else f", profile `{profile}`"
        version = first_line(binary, "--version").removeprefix(name).lstrip(": ")
        record[name] = f"{version}{built}, SHA-256 `{checksum}`"
    memory = int(system_value("/proc/meminfo", "MemTotal").split()[0]) >> 20
    cpu = f"{os.process_cpu_count()} cores of {system_value('/proc/cpuinfo', 'model name')}"
    file_system = first_line("findmnt", "--noheadings", "--output", "FSTYPE", "--target", tempfile.gettempdir())
    return record | {"Machine": f"{cpu}, {memory} GiB, Linux {platform.release()}, {file_system}"}


def describe(record: Record) -> str:
    return "\n".join(f"- {name}: {value}" for name, value in record.items())


def check_same(expected: Record, found: Record, what: str) -> None:
    """Raises `Failed` if a result is of another binary or machine. A part need not have run every server."""
    for name in found.keys() - INFORMATIVE:
        seen = f"{name} is {found[name]} in {what}, but {expected.get(name)} in this run"
        expect(expected.get(name) == found[name], f"refusing to mix results: {seen}; use another directory")


def save(file: Path, record: Record, results: Results) -> None:
    replace(file, json.dumps({"record": record, "runs": results.runs, "failures": results.failures}, indent=1))


def load(file: Path) -> tuple[Record, Results]:
    saved = json.loads(file.read_text())
    runs = [(tuple(row), side, figures) for row, side, figures in saved["runs"]]
    return saved["record"], Results(runs, saved["failures"])
