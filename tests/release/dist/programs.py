"""The programs under test, and the tools that check them."""

import atexit
import contextlib
import functools
import os
import shutil
import subprocess
import tempfile
import tomllib
import unittest
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from lib.processes import run
from lib.programs import ROOT, find_headwater, tools_path
from lib.waiting import eventually

BINARIES = Path(find_headwater()).resolve().parent
HEADWATER = BINARIES / "headwater"
PACKAGING = ROOT / "packaging"
PATH = f"{tools_path()}:{os.environ['PATH']}"
VERSION = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]


def tool(name: str) -> str:
    found = shutil.which(name, path=PATH)
    if not found:
        raise unittest.SkipTest(f"{name} is missing: run tests/tools/install all")
    return found


def package(binaries: Path, out: Path, code: int = 0) -> str:
    return run(["env", f"PATH={PATH}", "GZIP_LEVEL=1", PACKAGING / "package", binaries, out], code)


@functools.cache
def release_files() -> Path:
    """What `make dist` writes for the programs under test."""
    directory = tempfile.mkdtemp(prefix="headwater-dist-")
    atexit.register(shutil.rmtree, directory)
    out = Path(directory, "with space")
    package(BINARIES, out)
    return out


@contextlib.contextmanager
def serving(command: Sequence[str | Path], env: Mapping[str, str] | None = None) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen(command, env={"HEADWATER_LOG": "error,openraft=off", **(env or {})}) as process:
        try:
            yield process
        finally:
            process.kill()


def stores_messages(port: int, replicas: int = 1) -> None:
    eventually(lambda: run([HEADWATER, "check", f"--server=nats://127.0.0.1:{port}", f"--replicas={replicas}"]))
