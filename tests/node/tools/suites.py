"""Builds the tests of the `nats` CLI and of jsm.go, with a stand-in in place of the nats-server that they embed."""

import hashlib
import os
import re
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from lib.programs import find_nats_cli, go

HERE = Path(__file__).resolve().parent
CLI = "github.com/nats-io/natscli"
BINARY = "tests.bin"


@dataclass(frozen=True)
class Suite:
    name: str
    module: str
    path: str
    package: str
    added: tuple[str, ...]
    dropped: tuple[str, ...] = ()


SUITES = (
    Suite("natscli", CLI, "nats/tests", "main", ("standin.go",)),
    Suite("jsm", "github.com/nats-io/jsm.go", "test", "test", ("standin.go", "jsm_fixtures.go"), ("main_test.go",)),
)


def install() -> Path:
    """The directory with a built copy of each suite. The versions are the installed CLI's, and that of its jsm.go."""
    cli = find_nats_cli()
    version = subprocess.check_output([cli, "--version"], stderr=subprocess.STDOUT, text=True).strip()
    digest = hashlib.sha256(b"".join(file.read_bytes() for file in sorted([Path(__file__), *HERE.glob("*.go")])))
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
    tools = Path(os.environ.get("HEADWATER_TOOLS") or cache / "headwater/tools").resolve()
    directory = tools / f"nats-tool-tests-{version}-{digest.hexdigest()[:12]}"
    if not directory.exists():
        print(f"tools: building the tests of the nats CLI {version} and of jsm.go", file=sys.stderr)
        staging = tools / f"{directory.name}.new"
        shutil.rmtree(staging, ignore_errors=True)
        staging.mkdir(parents=True)
        # A module below the CLI's path may import its internal packages, as its tests do.
        (staging / "go.mod").write_text(f"module {CLI}/standin\n\ngo 1.27.0\n\nrequire {CLI} {version}\n")
        for suite in SUITES:
            _build(suite, staging)
        # The CLI's tests run `../nats`.
        (staging / "nats").symlink_to(Path(cli).resolve())
        staging.rename(directory)
    return directory


def with_stand_in(source: str) -> str:
    """Replaces the embedded server in Go source. The last line keeps its import in use."""
    for package in ("server", "natsd"):
        replaced = re.sub(rf"\b{package}\.NewServer\(", "newStandIn(", source)
        replaced = re.sub(rf"\b{package}\.Server\b", "standIn", replaced)
        if replaced != source:
            source = f"{replaced}\nvar _ = {package}.VERSION\n"
    if "ntfclient.Instance" in source:
        source = source.replace("ntfclient.Instance", "standIns") + "\nvar _ ntfclient.Instance\n"
    return source


def _build(suite: Suite, module: Path) -> None:
    go(module, "mod", "download", suite.module)
    sources = Path(go(module, "list", "-mod=mod", "-m", "-f", "{{.Dir}}", suite.module)) / suite.path
    directory = module / suite.name
    # Copy contents only, because the module cache is read-only.
    for source in filter(Path.is_file, sources.rglob("*")):
        copy = directory / source.relative_to(sources)
        copy.parent.mkdir(parents=True, exist_ok=True)
        if source.suffix != ".go":
            shutil.copyfile(source, copy)
        elif source.name not in suite.dropped:
            copy.write_text(with_stand_in(source.read_text(encoding="utf-8")), encoding="utf-8")
    for name in suite.added:
        text = (HERE / name).read_text(encoding="utf-8").replace("package standin", f"package {suite.package}")
        (directory / name.replace(".go", "_test.go")).write_text(text, encoding="utf-8")
    go(module, "test", "-mod=mod", "-c", "-vet=off", "-trimpath", "-o", directory / BINARY, f"./{suite.name}")
