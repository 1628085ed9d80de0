"""Prepares the programs in examples/clients. Each language's function returns the command that runs its program.

Dependencies are installed in the tools cache, so nothing is written to the source tree.
"""

import fcntl
import hashlib
import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
SOURCES = ROOT / "examples/clients"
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


def _built(language: str, *steps: Command, **env: str) -> Path:
    """Returns a cached copy of the language's sources in which the steps have run."""
    files = sorted(filter(Path.is_file, (SOURCES / language).iterdir()))
    inputs = repr((steps, [(file.name, file.read_bytes()) for file in files]))
    directory = TOOLS / f"quickstart-{language}-{hashlib.sha256(inputs.encode()).hexdigest()[:12]}"
    TOOLS.mkdir(parents=True, exist_ok=True)
    with (TOOLS / f".quickstart-{language}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (directory / "done").exists():
            print(f"quickstart: building the {language} program", file=sys.stderr)
            shutil.rmtree(directory, ignore_errors=True)
            directory.mkdir()
            for file in files:
                shutil.copy(file, directory)
            for step in steps:
                execute(step, directory, None, **env)
            (directory / "done").touch()
    return directory


def go() -> Command:
    build = ["go", "build", "-mod=readonly", "-buildvcs=false", "-trimpath"]
    return [str(_built("go", build, CGO_ENABLED="0", GOWORK="off") / "quickstart")]


def python() -> Command:
    directory = _built(
        "python", ["python3", "-m", "venv", ".venv"], [".venv/bin/pip", "install", "-r", "requirements.txt"]
    )
    return [str(directory / ".venv/bin/python"), "-u", str(directory / "quickstart.py")]


def javascript() -> Command:
    directory = _built("javascript", ["npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund"])
    return ["node", str(directory / "quickstart.js")]


def java() -> Command:
    directory = _built(
        "java",
        ["mvn", "--batch-mode", "--quiet", "dependency:copy-dependencies"],
        ["javac", "--release", "17", "-cp", "target/dependency/*", "Quickstart.java"],
    )
    return ["java", "-cp", f"{directory}:{directory}/target/dependency/*", "Quickstart"]


def rust() -> Command:
    if binary := os.environ.get("QUICKSTART_BIN"):
        return [os.path.abspath(binary)]
    execute(["cargo", "build", "--workspace", "--locked", "--example", "quickstart"], ROOT)
    return [str(ROOT / (os.environ.get("CARGO_TARGET_DIR") or "target") / "debug/examples/quickstart")]


LANGUAGES: dict[str, Callable[[], Command]] = {
    prepare.__name__: prepare for prepare in (go, python, javascript, java, rust)
}
