"""Finds the programs that the tests run."""

import os
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def tools_path() -> str:
    """The directories of the installed tools, as a prefix for PATH."""
    return subprocess.check_output([ROOT / "tests/tools/install", "path"], text=True).strip()


def _tool(name: str, variable: str, group: str = "nats") -> str:
    found = os.environ.get(variable) or shutil.which(name, path=tools_path())
    if not found:
        sys.exit(f"{name} is not installed: run tests/tools/install {group}, or set {variable}")
    return found


def find_nats_server() -> str:
    return _tool("nats-server", "NATS_SERVER_BIN")


def find_old_nats_server() -> str:
    return _tool("old-nats-server", "OLD_NATS_SERVER_BIN", "old-nats")


def find_nats_cli() -> str:
    return _tool("nats", "NATS_CLI_BIN")


def find_nginx() -> str:
    return _tool("nginx", "NGINX_BIN", "nginx")


def tools_python() -> str:
    """A Python that has nats-py."""
    return _tool("python", "HEADWATER_PYTHON")


def find_headwater(profiles: Sequence[str] = ("debug", "release")) -> str:
    """HEADWATER_BIN, or the newest build of those profiles."""
    if os.environ.get("HEADWATER_BIN"):
        return os.environ["HEADWATER_BIN"]
    target = Path(os.environ.get("CARGO_TARGET_DIR") or ROOT / "target")
    places = [target / profile / "headwater" for profile in profiles]
    found = [place for place in places if place.is_file()]
    if not found:
        sys.exit(f"no headwater binary: build it, or set HEADWATER_BIN; looked in {', '.join(map(str, places))}")
    return str(max(found, key=lambda place: place.stat().st_mtime))


def go(module: Path, *args: str | Path) -> str:
    """Runs a Go command with the versions that the module pins, and returns its output. Exits if it fails."""
    if not shutil.which("go"):
        sys.exit(f"Go 1.27 or newer is needed to build {module}")
    env = os.environ | {"GOFLAGS": "-mod=readonly -buildvcs=false", "CGO_ENABLED": "0", "GOWORK": "off"}
    done = subprocess.run(["go", *args], cwd=module, env=env, stdout=subprocess.PIPE, text=True)
    if done.returncode:
        sys.exit(f"`go {' '.join(map(str, args))}` exited with status {done.returncode}\n{done.stdout}")
    return done.stdout.strip()
