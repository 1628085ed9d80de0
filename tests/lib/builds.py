"""Builds client programs in the tools cache, so that nothing is written to the source tree."""

import fcntl
import hashlib
import os
import shutil
import subprocess
import sys
from pathlib import Path

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
TOOLS = Path(os.environ.get("HEADWATER_TOOLS") or CACHE / "headwater/tools").resolve()

Command = list[str]


class ProgramError(Exception):
    """A program could not be built, or failed."""


def execute(command: Command, directory: Path, timeout: float | None = None, **env: str) -> str:
    """Returns the output of a command that must succeed."""
    shown = " ".join(command)
    try:
        done = subprocess.run(
            command,
            cwd=directory,
            env=os.environ | env,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            timeout=timeout,
        )
    except FileNotFoundError:
        raise ProgramError(f"{command[0]} is not installed; see docs/quickstart.md") from None
    except subprocess.TimeoutExpired as error:
        output = (error.stdout or b"").decode(errors="replace")
        raise ProgramError(f"`{shown}` did not finish in {timeout} s\n{output}") from None
    output = done.stdout.decode(errors="replace")
    if done.returncode:
        raise ProgramError(f"`{shown}` exited with status {done.returncode}\n{output}")
    return output


def built(name: str, sources: Path, *steps: Command, **env: str) -> Path:
    """Returns a cached copy of the sources in which the steps have run."""
    files = sorted(filter(Path.is_file, sources.iterdir()))
    inputs = repr((steps, [(file.name, file.read_bytes()) for file in files]))
    directory = TOOLS / f"{name}-{hashlib.sha256(inputs.encode()).hexdigest()[:12]}"
    TOOLS.mkdir(parents=True, exist_ok=True)
    with (TOOLS / f".{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (directory / "done").exists():
            print(f"building {name}", file=sys.stderr)
            shutil.rmtree(directory, ignore_errors=True)
            directory.mkdir()
            for file in files:
                shutil.copy(file, directory)
            for step in steps:
                execute(step, directory, None, **env)
            (directory / "done").touch()
    return directory


def built_go(name: str, sources: Path) -> Path:
    """As `built`, for a Go module."""
    build = ["go", "build", "-mod=readonly", "-buildvcs=false", "-trimpath"]
    return built(name, sources, build, CGO_ENABLED="0", GOWORK="off")


def built_npm(name: str, sources: Path, *steps: Command) -> Path:
    """As `built`, after the locked npm packages are installed."""
    return built(name, sources, ["npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund"], *steps)
