"""Runs a program on two servers in lockstep, and compares the reply and the state after each step."""

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from typing import Any, Protocol

from ledger import Ledger
from lib.connection import Closed, Timeout
from programs import Json, Program

# For each path, such as `stream.messages`: the value on nats-server and on Headwater. An absent one is `None`.
Mismatches = dict[str, tuple[Any, Any]]


class Server(Protocol):
    replicas: int

    def run(self, step: Json) -> Any: ...

    def state(self) -> Json: ...

    def is_settled(self, state: Json) -> bool: ...


@dataclass
class Observation:
    """One step as both servers show it. Each side has the keys of a state, and `reply`."""

    step: Json
    before: Ledger
    after: Ledger
    theirs: Json
    ours: Json
    replicas: int


@dataclass(frozen=True)
class Tolerance:
    """A known difference. docs/reference/compatibility.md declares it under its name."""

    name: str
    # Patterns of the paths that it explains in this observation; none if it does not apply.
    explains: Callable[[Observation], list[str]]
    # A program that fails without it.
    example: Program
    # Whether the servers hold different data from then on, so that the program ends where it applies.
    diverges: bool = False
    # Of Headwater's stream in the example.
    replicas: int = 1


@dataclass
class Result:
    steps: int = 0
    # What no tolerance explains, in the last of these steps.
    mismatches: Mismatches = field(default_factory=dict)
    # The tolerance that ended the program.
    ended_by: str | None = None
    # Each resolved step, with what Headwater showed after it.
    trace: list[tuple[Json, Json]] = field(default_factory=list)
    # How many steps of the program were taken or skipped.
    length: int = 0


class Recording:
    """Plays Headwater's side of a result again."""

    def __init__(self, result: Result, replicas: int) -> None:
        self.replicas = replicas
        self.remaining = iter(result.trace)
        self.shown: Json = {}

    def run(self, step: Json) -> Any:
        _, self.shown = next(self.remaining)
        return self.shown["reply"]

    def state(self) -> Json:
        return {key: value for key, value in self.shown.items() if key != "reply"}

    def is_settled(self, state: Json) -> bool:
        return True


def mismatches(theirs: Any, ours: Any, path: str = "") -> Mismatches:
    if isinstance(theirs, list) and isinstance(ours, list) and len(theirs) == len(ours):
        theirs, ours = dict(enumerate(theirs)), dict(enumerate(ours))
    if not isinstance(theirs, dict) or not isinstance(ours, dict):
        return {} if theirs == ours and type(theirs) is type(ours) else {path: (theirs, ours)}
    found: Mismatches = {}
    for key in theirs | ours:
        found |= mismatches(theirs.get(key), ours.get(key), f"{path}.{key}" if path else str(key))
    return found


def judge(seen: Observation, tolerances: Sequence[Tolerance]) -> tuple[Mismatches, str | None]:
    """The mismatches that no tolerance explains, and the tolerance that ends the program here, if any."""
    found, ended_by = mismatches(seen.theirs, seen.ours), None
    for tolerance in tolerances:
        for pattern in tolerance.explains(seen) if found or tolerance.diverges else []:
            found = {path: values for path, values in found.items() if not fnmatchcase(f"{path}.", f"{pattern}.*")}
            if tolerance.diverges:
                ended_by = ended_by or tolerance.name
    return found, ended_by


def compare(program: Program, theirs: Server, ours: Server, tolerances: Sequence[Tolerance], timeout: float) -> Result:
    """Runs until the first mismatch that no tolerance explains.

    Both servers finish some work after they reply, so their states are polled until they agree, for at most `timeout`
    seconds.
    """
    ledger, result = Ledger(), Result()
    for result.length, unresolved in enumerate(program, 1):
        step = ledger.resolve(unresolved)
        if step is None:
            continue
        result.steps += 1
        replies: list[Any] = []
        try:
            for server in (theirs, ours):
                replies.append(server.run(step))
        except (Timeout, Closed) as error:
            result.mismatches = {"answer": (replies[0], repr(error)) if replies else (repr(error), None)}
            return result
        deadline, pause = time.monotonic() + timeout, 0.0005
        while True:
            is_last_poll = time.monotonic() >= deadline
            states = theirs.state(), ours.state()
            shown = [state | {"reply": reply} for state, reply in zip(states, replies, strict=True)]
            seen = Observation(
                step, ledger, ledger.after(step, replies[1], states[1]), shown[0], shown[1], ours.replicas
            )
            result.mismatches, result.ended_by = judge(seen, tolerances)
            settled = theirs.is_settled(states[0]), ours.is_settled(states[1])
            if not all(settled) and not result.mismatches:
                result.mismatches = {"settled": settled}
            # Replies do not change.
            if is_last_poll or all(path.startswith("reply") and all(settled) for path in result.mismatches):
                break
            time.sleep(pause)
            pause = min(pause * 2, 0.1)
        result.trace.append((step, seen.ours))
        if result.mismatches or result.ended_by:
            break
        ledger = seen.after
    return result
