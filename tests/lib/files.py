"""Temporary directories, and files that a running node reads."""

import contextlib
import tempfile
from collections.abc import Iterator
from pathlib import Path


@contextlib.contextmanager
def scratch() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="headwater-scratch-") as directory:
        yield Path(directory)


def replace(path: Path, text: str) -> None:
    """Replaces a file atomically, so that no reader sees half of it."""
    path.with_suffix(".new").write_text(text)
    path.with_suffix(".new").replace(path)
