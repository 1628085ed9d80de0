"""Starts nodes and other child processes."""

import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path


class Process(subprocess.Popen[bytes]):
    """A child that appends its output to a log. As a context manager, it is killed at the end.

    `env` replaces the environment. A child with its `own_session` does not get the terminal's Ctrl-C.
    """

    def __init__(
        self,
        command: Sequence[object],
        log: Path,
        env: Mapping[str, str] | None = None,
        cwd: Path | None = None,
        own_session: bool = False,
    ) -> None:
        self.log = log
        words = [str(word) for word in command]
        with log.open("ab") as out:
            super().__init__(
                words, stdin=subprocess.DEVNULL, stdout=out, stderr=out, env=env, cwd=cwd, start_new_session=own_session
            )

    def __exit__(self, *_: object) -> None:
        self.kill()

    def running(self) -> bool:
        return self.poll() is None

    def kill(self) -> None:
        """Sends SIGKILL, and waits for the exit."""
        super().kill()
        self.wait()

    def stop(self, seconds: float = 45) -> int | None:
        """Sends SIGTERM. Returns the exit status, or None if the process had to be killed."""
        self.terminate()
        try:
            return self.wait(seconds)
        except subprocess.TimeoutExpired:
            self.kill()
            return None

    def tail(self, lines: int = 15) -> str:
        return tail(self.log, lines)


def tail(log: Path, lines: int) -> str:
    return "\n".join(log.read_text(encoding="utf-8", errors="replace").splitlines()[-lines:]) if log.exists() else ""


def node_command(
    binary: str | Path, name: str, store: str | Path, listen: str, http: str, cluster: str, peers: Mapping[str, str]
) -> list[str]:
    """The command of a Headwater node. Addresses are HOST:PORT, and `peers` has the cluster address of each node."""
    command = [str(binary), "node", "--name", name, "--store-dir", str(store)]
    command += ["--listen", listen, "--http", http, "--cluster-listen", cluster]
    if peers:
        command += ["--peers", ",".join(f"{peer}={address}" for peer, address in peers.items())]
    return command


def run(command: Sequence[object], code: int = 0) -> str:
    """The output of a command that must end with `code`."""
    words = [str(word) for word in command]
    done = subprocess.run(
        words, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=60
    )
    assert done.returncode == code, f"{' '.join(words)}: exit status {done.returncode}\n{done.stdout}"
    return done.stdout
