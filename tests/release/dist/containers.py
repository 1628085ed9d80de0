"""Runs an image's commands in its file tree, in namespaces whose only network is loopback. It needs root."""

import contextlib
import json
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from lib.processes import run
from lib.waiting import eventually
from programs import HEADWATER, PATH, serving, tool

HOST_PATH = f"{PATH}:/usr/sbin:/sbin"
CHROOT = shutil.which("chroot", path=HOST_PATH) or "chroot"
# What a container engine adds. The shell's $0 is the root directory.
SET_UP = 'ip link set lo up && mount -t proc proc "$0/proc" && mount --bind /dev/null "$0/dev/null" && exec "$@"'
HOSTS = "127.0.0.1 localhost\n::1 localhost\n"


class Image:
    """An OCI archive, unpacked into an empty directory."""

    def __init__(self, archive: Path, directory: Path) -> None:
        self._directory, self.root = directory, directory / "root"
        run(["tar", "-C", directory, "-xf", archive])
        [entry] = json.loads((directory / "index.json").read_text())["manifests"]
        manifest = json.loads(self._blob(entry).read_text())
        self.config = json.loads(self._blob(manifest["config"]).read_text())["config"]
        [layer] = manifest["layers"]
        self.root.mkdir()
        run(["tar", "-C", self.root, "-xf", self._blob(layer)])
        for name in ("proc", "dev"):
            (self.root / name).mkdir()
        (self.root / "dev/null").touch()
        (self.root / "etc/hosts").write_text(HOSTS)

    def _blob(self, descriptor: Any) -> Path:
        path = self._directory / "blobs" / str(descriptor["digest"]).replace(":", "/")
        assert (run(["sha256sum", path])[:64], path.stat().st_size) == (path.name, descriptor["size"]), path
        return path

    def inside(self, command: Sequence[str]) -> list[str]:
        user = f"--userspec={self.config.get('User', '0:0')}"
        return [
            "env",
            "-i",
            *self.config["Env"],
            "HEADWATER_LOG=error,openraft=off",
            CHROOT,
            user,
            str(self.root),
            *command,
        ]

    def _contained(self, command: Sequence[str] | None, entrypoint: Sequence[str] | None) -> list[str]:
        words = [*(entrypoint or self.config["Entrypoint"]), *(self.config["Cmd"] if command is None else command)]
        return [tool("unshare"), "--net", "--mount", "sh", "-c", SET_UP, str(self.root), *self.inside(words)]

    def run(self, command: Sequence[str], code: int = 0) -> str:
        """The output of a container that must end with `code`."""
        return run(["env", f"PATH={HOST_PATH}", *self._contained(command, None)], code)

    @contextlib.contextmanager
    def node(self, command: Sequence[str] | None = None, entrypoint: Sequence[str] | None = None) -> Iterator[Node]:
        """A container that has opened its client port. Afterwards, /data and /tmp are empty again."""
        try:
            with serving(self._contained(command, entrypoint), {"PATH": HOST_PATH}) as process:
                node = Node(self, process)
                eventually(lambda: process.poll() is not None or node.listens())
                assert process.poll() is None, f"{command} ended with {process.returncode}"
                yield node
        finally:
            run(["find", self.root / "data", self.root / "tmp", "-mindepth", 1, "-delete"])


class Node:
    """A running container."""

    def __init__(self, image: Image, process: subprocess.Popen[bytes]) -> None:
        self.image, self.process = image, process

    def listens(self) -> bool:
        # Until the process has its root, it may still be in the host's network.
        own = Path(f"/proc/{self.process.pid}")
        return (own / "root").samefile(self.image.root) and f":{4222:04X} " in "".join(
            table.read_text() for table in own.glob("net/tcp*")
        )

    def exec(self, command: Sequence[str], code: int = 0) -> str:
        """Runs a command as a health check or a hook is run: without the entrypoint."""
        return run(["nsenter", "--net", "--mount", "-t", self.process.pid, *self.image.inside(command)], code)

    def stores_messages(self, login: str = "") -> None:
        # A listener on 127.0.0.1 alone, which a published port cannot reach, would not answer here.
        check = [
            "nsenter",
            "--net",
            "-t",
            self.process.pid,
            HEADWATER,
            "check",
            f"--server=nats://{login}127.0.0.2:4222",
        ]
        eventually(lambda: run(check))
