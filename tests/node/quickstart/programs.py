"""Prepares the programs in examples/clients. Each language's function returns the command that runs its program.

Dependencies are installed in the tools cache, so nothing is written to the source tree.
"""

import os
from collections.abc import Callable
from pathlib import Path

from lib.builds import Command, built, built_go, built_npm, execute

ROOT = Path(__file__).resolve().parents[3]
SOURCES = ROOT / "examples/clients"


def _built(language: str, *steps: Command) -> Path:
    return built(f"quickstart-{language}", SOURCES / language, *steps)


def go() -> Command:
    return [str(built_go("quickstart-go", SOURCES / "go") / "quickstart")]


def python() -> Command:
    directory = _built(
        "python", ["python3", "-m", "venv", ".venv"], [".venv/bin/pip", "install", "-r", "requirements.txt"]
    )
    return [str(directory / ".venv/bin/python"), "-u", str(directory / "quickstart.py")]


def javascript() -> Command:
    directory = built_npm("quickstart-javascript", SOURCES / "javascript")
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
