"""Gives each server a disk as slow as an entry-level cloud volume. Needs root."""

import os
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

BYTES_PER_SECOND = 125 << 20
WRITES_PER_SECOND = 3000
CGROUPS = Path("/sys/fs/cgroup")


def disk_of(directory: Path) -> str:
    """The whole disk's number, because a partition has no limit of its own."""
    device = directory.stat().st_dev
    known = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}").resolve(strict=True)
    return ((known.parent if (known / "partition").exists() else known) / "dev").read_text().strip()


def limit(group: Path, disk: str, bytes_per_second: int) -> None:
    if (group / "io.max").exists():
        (group / "io.max").write_text(f"{disk} wbps={bytes_per_second} wiops={WRITES_PER_SECOND}")
    else:
        (group / "blkio.throttle.write_bps_device").write_text(f"{disk} {bytes_per_second}")
        (group / "blkio.throttle.write_iops_device").write_text(f"{disk} {WRITES_PER_SECOND}")


@contextmanager
def throttled(pids: list[int], directory: Path, bytes_per_second: int = BYTES_PER_SECOND) -> Iterator[None]:
    """Limits what each of these processes writes to the disk that holds `directory`."""
    root = CGROUPS / "blkio" if (CGROUPS / "blkio").is_dir() else CGROUPS
    if root == CGROUPS:
        (root / "cgroup.subtree_control").write_text("+io")
    groups = {pid: root / f"headwater-bench-{pid}" for pid in pids}
    try:
        for pid, group in groups.items():
            group.mkdir()
            limit(group, disk_of(directory), bytes_per_second)
            (group / "cgroup.procs").write_text(str(pid))
        yield
    finally:
        for pid, group in groups.items():
            with suppress(ProcessLookupError):
                (root / "cgroup.procs").write_text(str(pid))
            # A group is busy for a moment after its last thread has left.
            time.sleep(0.05)
            with suppress(OSError):
                group.rmdir()
