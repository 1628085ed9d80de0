"""The checked-in surface, which may only grow."""

from collections.abc import Collection
from pathlib import Path

DIRECTORY = Path(__file__).resolve().parent / "snapshot"


def recorded(without: Collection[str] = ()) -> set[str]:
    paths = [path for path in DIRECTORY.glob("*.txt") if path.stem not in without]
    return {line for path in paths for line in path.read_text().splitlines()}


def record(name: str, lines: set[str]) -> None:
    """Adds lines to a snapshot file, and leaves out those that another release has."""
    path = DIRECTORY / f"{name}.txt"
    kept = path.read_text().splitlines() if path.exists() else []
    released = recorded(without={name, "unreleased"})
    path.write_text("".join(f"{line}\n" for line in sorted(lines.union(kept) - released)))


def requirement(line: str) -> tuple[str, set[str]]:
    """Splits `SUBJECT requires (A B)`. Any other line is a subject that requires nothing."""
    subject, _, names = line.partition(" requires (")
    return subject, set(names.rstrip(")").split())


def breaks(before: set[str], now: set[str]) -> list[str]:
    """Describes each line that no longer holds. Requiring fewer fields or flags is compatible."""
    current = dict(map(requirement, now))
    found = []
    for line in sorted(before - now):
        subject, required = requirement(line)
        if subject not in current:
            found.append(f"disappeared: {line}")
        elif added := current[subject] - required:
            found.append(f"newly required: {subject}: {' '.join(sorted(added))}")
    return found
