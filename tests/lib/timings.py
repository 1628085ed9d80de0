"""Per-case wall and CPU time, appended to the file that TEST_TIMES names."""

import contextlib
import os
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path


def cpu_seconds(pids: Iterable[int] = ()) -> float:
    """CPU time of this process, of `pids`, and of the children that any of them has reaped."""
    ticks = 0
    for pid in {os.getpid(), *pids}:
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
            ticks += sum(map(int, fields[11:15]))  # utime, stime, cutime, cstime
    return ticks / os.sysconf("SC_CLK_TCK")


def record_time(tier: str, test: str, seconds: float, cpu: float | None = None) -> None:
    """`cpu` is None where tests share their servers."""
    if path := os.environ.get("TEST_TIMES"):
        used = "-" if cpu is None else f"{cpu:.2f}"
        with open(path, "a", encoding="utf-8") as times:
            times.write(f"{tier}\t{test}\t{seconds:.2f}\t{used}\n")


@contextlib.contextmanager
def timed(tier: str, case: str, cpu: Callable[[], float] | None = cpu_seconds) -> Iterator[None]:
    """Records the block, whether it passes or fails. `cpu` is None where CPU time cannot be attributed."""
    if not os.environ.get("TEST_TIMES"):
        yield
        return
    begun, before = time.monotonic(), cpu() if cpu else 0.0
    try:
        yield
    finally:
        record_time(tier, case, time.monotonic() - begun, cpu() - before if cpu else None)
