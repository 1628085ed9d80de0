"""Builds the nats.go test binaries and lists the tests in them."""

import fcntl
import hashlib
import os
import re
import shutil
import sys
from dataclasses import dataclass
from pathlib import Path

from lib.programs import go

HERE = Path(__file__).resolve().parent
MODULE = "github.com/nats-io/nats.go"
PACKAGES = {"nats": "test", "jetstream": "jetstream/test", "micro": "micro/test"}
BINARY = "tests.bin"


@dataclass(frozen=True)
class GoTest:
    """A top-level test function."""

    source: Path
    function: str

    @property
    def name(self) -> str:
        return f"{self.source.parent.name}.{self.function}"

    @property
    def file(self) -> str:
        return f"{self.source.parent.name}/{self.source.name}"


def install() -> Path:
    """Returns the directory of the built packages, building them if the pinned versions are not cached."""
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
    tools = Path(os.environ.get("HEADWATER_TOOLS") or cache / "headwater/tools").resolve()
    directory = tools / f"nats-go-tests-{hashlib.sha256((HERE / 'go.mod').read_bytes()).hexdigest()[:12]}"
    if not directory.exists():
        tools.mkdir(parents=True, exist_ok=True)
        with directory.with_suffix(".lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not directory.exists():
                staging = directory.with_suffix(".new")
                _build(staging)
                staging.rename(directory)
    return directory


def discover(directory: Path) -> list[GoTest]:
    return [
        GoTest(source, function)
        for source in sorted(directory.glob("*/*_test.go"))
        for function in re.findall(r"(?m)^func (Test\w+)\(\w+ \*testing\.T\)", source.read_text(encoding="utf-8"))
    ]


def _build(directory: Path) -> None:
    print("sdk: building the nats.go tests", file=sys.stderr)
    shutil.rmtree(directory, ignore_errors=True)
    for package, path in PACKAGES.items():
        go(HERE, "test", "-c", "-vet=off", "-trimpath", "-o", str(directory / package / BINARY), f"{MODULE}/{path}")
        # The tests read files beside their sources. Copy contents only: the module cache is read-only.
        sources = Path(go(HERE, "list", "-m", "-f", "{{.Dir}}", MODULE)) / path
        for source in filter(Path.is_file, sources.rglob("*")):
            copy = directory / package / source.relative_to(sources)
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(source, copy)
