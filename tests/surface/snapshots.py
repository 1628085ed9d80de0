"""The checked-in surface, which may only grow."""

from pathlib import Path

DIRECTORY = Path(__file__).resolve().parent / "snapshot"


def recorded() -> set[str]:
    return {line for path in DIRECTORY.glob("*.txt") for line in path.read_text().splitlines()}


def record(name: str, lines: set[str]) -> None:
    """Adds the lines that no snapshot file has yet."""
    if added := lines - recorded():
        path = DIRECTORY / f"{name}.txt"
        kept = path.read_text().splitlines() if path.exists() else []
        path.write_text("".join(f"{line}\n" for line in sorted(added.union(kept))))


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
