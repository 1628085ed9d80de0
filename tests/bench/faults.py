"""Dropped packets and hung disks, in namespaces and on file systems that belong to this process. Needs root."""

import ctypes
import fcntl
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from lib.cluster import Cluster
from lib.processes import run
from lib.waiting import expect, wait_until

CLONE_NEWNS, CLONE_NEWNET = 0x20000, 0x40000000
PROGRAMS = ("ip", "iptables", "iptables-restore", "setpriv", "mount", "umount", "mkfs.ext4", "fsfreeze")
FIRST_GROUP = 61_000
DISK_BYTES = 2 << 30

_own_network: str | None = None


def _network() -> str:
    return os.readlink("/proc/thread-self/ns/net")


def enter_namespaces() -> None:
    """Moves this process into new network and mount namespaces, which end with it. Call it before any thread starts.

    `lib.sandbox` does not fit: its PID namespace would kill the process that thaws a file system.
    """
    global _own_network
    if missing := [program for program in PROGRAMS if not shutil.which(program)]:
        sys.exit(f"not installed: {', '.join(missing)}")
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET | CLONE_NEWNS):
        sys.exit(f"cannot create namespaces, which needs root: {os.strerror(ctypes.get_errno())}")
    _own_network = _network()
    run(["mount", "--make-rslave", "/"])
    run(["ip", "link", "set", "lo", "up"])


def _set_firewall(rules: Iterable[str]) -> None:
    """Replaces all rules in one step."""
    expect(_network() == _own_network, "refusing to change the firewall of a namespace that this process did not make")
    table = "\n".join(["*filter", *rules, "COMMIT", ""])
    done = subprocess.run(["iptables-restore"], input=table, stderr=subprocess.PIPE, text=True, timeout=30)
    expect(done.returncode == 0, f"iptables-restore: {done.stderr}")


class FaultyCluster(Cluster):
    """Three nodes that fsync before they acknowledge, and whose packets to each other can be dropped.

    All nodes use loopback, so an address does not say who opened a connection. Each node therefore runs in a group of
    its own, and the firewall marks a connection with the number of the node that opened it.
    """

    def __init__(self, kind: str, binary: str, directory: Path) -> None:
        self._marks = [
            f"-A OUTPUT -p tcp --syn -m owner --gid-owner {FIRST_GROUP + i} -j CONNMARK --set-mark {i + 1}"
            for i in range(3)
        ]
        _set_firewall(self._marks)
        super().__init__(kind, binary, 3, directory, sync_always=True)
        # How many packets the last fault dropped. None if there was no such fault.
        self.dropped: int | None = None

    def _command(self, i: int, home: Path, client: int, http: int, cluster: int) -> list[str]:
        wrapper = ["setpriv", f"--regid={FIRST_GROUP + i}", "--clear-groups", "--pdeathsig=KILL"]
        return wrapper + super()._command(i, home, client, http, cluster)

    def store(self, i: int) -> Path:
        return self.directory / f"n{i + 1}" / "store"

    @contextmanager
    def killed(self, i: int) -> Iterator[None]:
        """The node stays down afterwards."""
        self.kill(i)
        yield

    @contextmanager
    def paused(self, i: int) -> Iterator[None]:
        try:
            self.process(i).send_signal(signal.SIGSTOP)
            yield
        finally:
            self.process(i).send_signal(signal.SIGCONT)

    @contextmanager
    def restarted_in_turn(self) -> Iterator[None]:
        """Stops each node with SIGTERM, starts it, and waits until it is healthy. All that is over on entry."""
        for i in range(3):
            self.kill(i, signal.SIGTERM)
            self.start(i)
            wait_until(60, f"n{i + 1} is healthy", partial(self.get, i, "/healthz"), retry=(OSError,))
        yield

    @contextmanager
    def cut(self, links: Iterable[tuple[int, int]]) -> Iterator[None]:
        """Drops the packets of each (sender, receiver), whichever of the two opened the connection."""
        matches = []
        for sender, receiver in links:
            matches.append(f"--dport {self.ports[receiver][2]} -m connmark --mark {sender + 1}")
            matches.append(f"--sport {self.ports[sender][2]} -m connmark --mark {receiver + 1}")
        with self._dropping(matches):
            yield

    @contextmanager
    def undialable(self, i: int) -> Iterator[None]:
        """Drops the packets of the old and new connections that other nodes open to this one."""
        with self._dropping(f"{end} {self.ports[i][2]}" for end in ("--dport", "--sport")):
            yield

    @contextmanager
    def _dropping(self, matches: Iterable[str]) -> Iterator[None]:
        try:
            # A drop in OUTPUT would be reported to the sender's TCP, which a broken network does not do.
            _set_firewall([*self._marks, *(f"-A INPUT -p tcp {match} -j DROP" for match in matches)])
            yield
            rules = run(["iptables", "--list", "INPUT", "--verbose", "--exact", "--numeric"]).splitlines()
            self.dropped = sum(int(rule.split()[0]) for rule in rules if " DROP " in rule)
        finally:
            _set_firewall(self._marks)


def _image(directory: Path) -> Path:
    return directory.resolve().with_suffix(".img")


@contextmanager
def loop_file_system(directory: Path, size: int = DISK_BYTES) -> Iterator[None]:
    """Mounts a new ext4 image on `directory`. The kernel releases the loop device when it is unmounted."""
    directory.mkdir(parents=True)
    image = _image(directory)
    try:
        with image.open("xb") as file:
            file.truncate(size)
        # Lazy initialization would write in the background during the measurement.
        run(["mkfs.ext4", "-q", "-F", "-E", "lazy_itable_init=0,lazy_journal_init=0", image])
        # The cluster tests hold this lock while they detach a loop device and take it again.
        with open("/dev/loop-control", "rb") as control:
            fcntl.flock(control, fcntl.LOCK_EX)
            run(["mount", "-o", "loop", image, directory])
        yield
    finally:
        if directory.is_mount():
            run(["umount", "--lazy", directory])
        image.unlink(missing_ok=True)


@contextmanager
def frozen(directory: Path) -> Iterator[None]:
    """Blocks every write to a `loop_file_system`."""
    # Given any other directory, fsfreeze would freeze the file system that contains it.
    device = directory.stat().st_dev
    backing = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/loop/backing_file")
    is_own = backing.exists() and backing.read_text().strip() == str(_image(directory))
    expect(is_own, f"refusing to freeze {directory}, which is not on its own image")
    # A process that is blocked on a frozen file system cannot be killed. This shell thaws it when its input closes,
    # which also happens if the benchmark is killed.
    script = 'trap "" HUP INT TERM PIPE; fsfreeze --freeze "$1" || exit; echo frozen; read _; fsfreeze --unfreeze "$1"'
    command = ["sh", "-c", script, "sh", str(directory)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True) as shell:
        assert shell.stdout
        expect(shell.stdout.readline(), f"cannot freeze {directory}")
        yield
    expect(shell.returncode == 0, f"cannot thaw {directory}")
