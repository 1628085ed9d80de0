"""Finds the fsyncs in the node's source, and puts each behind a switch that omits it.

An fsync is named `fsync:CRATE::MODULE::FUNCTION:CALL`. Further calls of one kind in a function end in `:2`, `:3`.
"""

import re
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path, PurePosixPath

# System calls, the methods of `Disk`, `DiskFile` and `File`, the helpers whose callers each need a witness, and the
# option of `object_store`.
CALL = re.compile(
    r"(?<!fn )\b(f?sync|fdatasync|syncfs|sync_file_range|fcntl_fullfsync|full_sync|sync_data|sync_dir|sync_all"
    r"|sync_blocks|sync_names|sync_tree|with_fsync)\("
)
# Flags that make a write durable without any such call.
FLAG = re.compile(r"\b(?:O_|RWF_|MS_|Flags::|OFlags::|ReadWriteFlags::)D?SYNC\b")
FUNCTION = re.compile(r"\bfn (\w+)")
COMMENT_OR_LITERAL = re.compile(r"""//[^\n]*|\br(#*)".*?"\1|"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])'""", re.DOTALL)
TEST_MODULE = re.compile(r"^#\[cfg\((?:all\()?test\b.*\n(?:pub\(\w+\) )?mod \w+ \{\n(?:.*\n)*?\}$", re.MULTILINE)
TEST_DISKS = ("node/storage/src/disk/sim", "node/storage/src/disk/faulty.rs")


@dataclass(frozen=True)
class Fsync:
    name: str
    # The offsets of the call, with its receiver.
    start: int
    end: int
    # The text of the comment that ends on the line before it.
    comment: str


def is_shipped(file: str) -> bool:
    path = PurePosixPath(file)
    is_source = path.parts[0] == "node" and path.suffix == ".rs" and "src" in path.parts
    return is_source and "tests" not in (*path.parts, path.stem) and not file.startswith(TEST_DISKS)


def in_tree(root: Path) -> Iterator[Fsync]:
    for path in sorted((root / "node").rglob("*.rs")):
        yield from in_file(path.relative_to(root).as_posix(), path.read_text())


def flags_in_tree(root: Path) -> Iterator[tuple[str, str]]:
    for path in sorted((root / "node").rglob("*.rs")):
        file = path.relative_to(root).as_posix()
        if is_shipped(file) and FLAG.search(text := path.read_text()):
            yield from ((file, flag) for flag in FLAG.findall(COMMENT_OR_LITERAL.sub(blank, text)))


def in_file(file: str, text: str) -> Iterator[Fsync]:
    if not is_shipped(file) or not CALL.search(text):
        return
    module = "::".join(part for part in PurePosixPath(file).with_suffix("").parts[1:] if part not in ("src", "mod"))
    code = TEST_MODULE.sub(blank, COMMENT_OR_LITERAL.sub(blank, text))
    seen: Counter[str] = Counter()
    for call in CALL.finditer(code):
        start, end = start_of_receiver(code, call.start()), matching(code, call.end() - 1, 1) + 1
        has_receiver, has_arguments = start < call.start(), end > call.end() + 1
        # `wal.sync_all(done)` only asks for an fsync, and `sync` counts only as a closure that makes one.
        if (call[1] in ("sync", "sync_all") and has_arguments) or (call[1] == "sync" and has_receiver):
            continue
        name = f"fsync:{module}::{FUNCTION.findall(code, 0, start)[-1]}:{call[1]}"
        seen[name] += 1
        yield Fsync(name if seen[name] == 1 else f"{name}:{seen[name]}", start, end, comment_before(text, start))


def with_switches(file: str, text: str) -> str:
    """The source in which HEADWATER_MUTANT=NAME makes that fsync succeed without being made."""
    edits = []
    for fsync in in_file(file, text):
        is_on = f'std::env::var_os("HEADWATER_MUTANT").is_some_and(|on| on == "{fsync.name}")'
        if ":with_fsync" in fsync.name:
            edits.append((fsync.end - 1, f" && !{is_on}"))
            continue
        edits += [(fsync.start, f"std::convert::identity(if {is_on} {{ Ok(()) }} else {{ "), (fsync.end, " })")]
    for at, inserted in sorted(edits, reverse=True):
        text = text[:at] + inserted + text[at:]
    return text


def blank(found: re.Match[str]) -> str:
    return re.sub(r"[^\n]", " ", found[0])


def matching(code: str, at: int, step: int) -> int:
    """The offset of the bracket that matches the one at `at`, searching in the direction of `step`."""
    depth = 0
    while depth := depth + (code[at] in "([") - (code[at] in ")]"):
        at += step
    return at


def start_of_receiver(code: str, at: int) -> int:
    """Where the path or the chain of calls begins that ends with the name at `at`."""
    while True:
        if code[at - 1] in ")]":
            at = matching(code, at - 1, -1)
        elif code[at - 1].isalnum() or code[at - 1] in "_.?":
            at -= 1
        elif code.endswith("::", 0, at):
            at -= 2
        elif code[at] == "." and code[at - 1].isspace():
            at = len(code[:at].rstrip())
        else:
            return at


def comment_before(text: str, at: int) -> str:
    lines = text[:at].split("\n")[:-1]
    words: list[str] = []
    while lines and lines[-1].lstrip().startswith("//"):
        words[:0] = lines.pop().split()[1:]
    return " ".join(words)
