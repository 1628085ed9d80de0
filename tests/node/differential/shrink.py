"""Reduces a failing program until no single step, field or list item can be removed."""

from collections.abc import Callable, Iterator
from typing import Any

from programs import Program

# The fields of a step that it can do without. Everything inside `config`, `headers` and `request` is optional too.
OPTIONAL = ("headers", "size", "max_bytes", "with_ack_of")


def shrink(program: Program, fails: Callable[[Program], bool]) -> Program:
    """The smallest program found for which `fails` holds, as it must for `program`."""
    while True:
        smaller = simplify_steps(remove_steps(program, fails), fails)
        if smaller == program:
            return program
        program = smaller


def remove_steps(program: Program, fails: Callable[[Program], bool]) -> Program:
    """Removes runs of steps, long ones first."""
    size = len(program)
    while size := size // 2:
        for start in reversed(range(0, len(program), size)):
            candidate = program[:start] + program[start + size :]
            if candidate and fails(candidate):
                program = candidate
    return program


def simplify_steps(program: Program, fails: Callable[[Program], bool]) -> Program:
    for index in range(len(program)):
        while True:
            candidates = ([*program[:index], step, *program[index + 1 :]] for step in simpler(program[index]))
            found = next(filter(fails, candidates), None)
            if found is None:
                break
            program = found
    return program


def simpler(value: Any) -> Iterator[Any]:
    """Each value that lacks one optional field or one list item. A list keeps at least one item."""
    if isinstance(value, list) and len(value) > 1:
        yield from (value[:index] + value[index + 1 :] for index in range(len(value)))
    if isinstance(value, dict):
        for key, item in value.items():
            if key in OPTIONAL or "op" not in value:
                yield {other: kept for other, kept in value.items() if other != key}
            yield from (value | {key: part} for part in simpler(item))
