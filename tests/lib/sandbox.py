"""Confines the run to namespaces of its own: loopback only, and no process or store outlives it."""

import fcntl
import os
import shutil
import signal
import socket
import struct
import subprocess
import sys
from pathlib import Path

SIOCGIFFLAGS, SIOCSIFFLAGS, IFF_UP = 0x8913, 0x8914, 1
IFREQ = struct.Struct("16sH22x")
REEXECUTED = "TESTS_SANDBOXED"


def enter() -> None:
    """Re-executes this program in new network, PID and mount namespaces, and returns only there."""
    if REEXECUTED not in os.environ:
        _reexecute()
    with socket.socket() as sock:
        for _, name in socket.if_nameindex():
            _, flags = IFREQ.unpack(fcntl.ioctl(sock, SIOCGIFFLAGS, IFREQ.pack(name.encode(), 0)))
            if flags & IFF_UP:
                sys.exit(f"sandbox: {name} is up, so this is not a new network namespace; unset {REEXECUTED}")
        fcntl.ioctl(sock, SIOCSIFFLAGS, IFREQ.pack(b"lo", IFF_UP))
    # PID 1 ignores signals that it has no handler for. When it exits, the kernel kills the other processes.
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda received, _: os._exit(128 + received))


def mount_tmpfs(directory: Path) -> None:
    directory.mkdir()
    mount = ["mount", "-t", "tmpfs", "tmpfs", str(directory)]
    # Each node preallocates 128 MiB of WAL. Huge pages, where the kernel has them, halve the CPU time of a start.
    if subprocess.run([*mount, "-o", "huge=within_size"], stderr=subprocess.DEVNULL).returncode:
        subprocess.run(mount, check=True)


def unmount(directory: Path) -> None:
    subprocess.run(["umount", directory], check=True)
    directory.rmdir()


def _reexecute() -> None:
    if not shutil.which("unshare"):
        sys.exit("sandbox: unshare (util-linux) is needed to keep the tests off the network")
    unshare = ["unshare", "--net", "--pid", "--mount-proc", "--kill-child"]
    if os.geteuid() != 0:
        unshare.append("--map-root-user")
    probe = subprocess.run([*unshare, "true"], stderr=subprocess.PIPE, text=True)
    if probe.returncode:
        sys.exit(f"sandbox: root or unprivileged user namespaces are needed: {probe.stderr.strip()}")
    os.execvpe("unshare", [*unshare, sys.executable, *sys.argv], os.environ | {REEXECUTED: "1"})
