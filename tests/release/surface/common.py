"""Locates and runs the binaries under test."""

import os
import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
TIMEOUT = 120


class SurfaceError(Exception):
    """The surface could not be extracted."""


def binary(name: str) -> Path:
    node = Path(os.environ.get("HEADWATER_BIN", ROOT / "target/debug/headwater")).absolute()
    path = node if name == "headwater" else node.with_name(name)
    if not path.is_file():
        raise SurfaceError(f"{path} does not exist: set HEADWATER_BIN to a headwater with the other binaries beside it")
    return path


def execute(name: str, *args: str) -> subprocess.CompletedProcess[str]:
    """Runs a binary without an environment or a terminal, so that the caller's settings cannot reach its output."""
    return subprocess.run(
        [binary(name), *args], env={}, stdin=subprocess.DEVNULL, capture_output=True, encoding="utf-8", timeout=TIMEOUT
    )


def output(name: str, *args: str) -> str:
    result = execute(name, *args)
    if result.returncode != 0:
        raise SurfaceError(f"{name} {' '.join(args)} exited with {result.returncode}: {result.stderr}")
    return result.stdout


def rust(source: Path, *patterns: str) -> str:
    """Returns the Rust files that match, without comment lines and inline test modules."""
    lines: list[str] = []
    for pattern in patterns:
        paths = sorted(source.glob(pattern))
        if not paths:
            raise SurfaceError(f"no file matches {source / pattern}")
        for path in paths:
            lines += path.read_text().split("#[cfg(test)]\nmod tests {")[0].splitlines()
    return "\n".join(line for line in lines if not line.lstrip().startswith("//"))
