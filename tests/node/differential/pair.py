"""A nats-server and a Headwater cluster that run programs."""

import json
import os
import re
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from itertools import count
from pathlib import Path

from compare import Recording, Result, compare
from lib.cluster import Cluster
from lib.programs import find_headwater, find_nats_server
from lib.waiting import wait_until
from programs import Program
from session import Session
from shrink import shrink
from tolerated import TOLERANCES

# Only states that never agree take this long.
SETTLE_TIMEOUT = 10.0
# A candidate that merely settles late can mislead the shrinker, so its result is checked with the full timeout.
SHRINK_TIMEOUT = 0.1
REFERENCE_RUNS = 3


class Pair:
    """The reference is always one nats-server: Headwater has one set of rules for every number of replicas."""

    def __init__(self, theirs: Cluster, ours: Cluster) -> None:
        self.theirs, self.ours = theirs, ours
        self.numbers = count()

    @contextmanager
    def session(self, servers: Cluster, number: int) -> Iterator[Session]:
        # Names of one length, because a pull request's `max_bytes` counts them.
        ports, stream = servers.client_ports, f"S{number:07}"
        try:
            with closing(Session(ports[number % len(ports)], stream, len(ports), servers is self.theirs)) as session:
                yield session
        finally:
            servers.check_alive()

    def run(self, program: Program, timeout: float = SETTLE_TIMEOUT, without: str = "") -> Result:
        number = next(self.numbers)
        tolerances = [tolerance for tolerance in TOLERANCES if tolerance.name != without]
        with self.session(self.theirs, number) as theirs, self.session(self.ours, number) as ours:
            return compare(program, theirs, ours, tolerances, timeout)

    def check(self, program: Program, timeout: float = SETTLE_TIMEOUT) -> Result:
        """As `run`, but what Headwater showed only has to match one of several runs on nats-server.

        Some results of nats-server depend on the order of its goroutines. Headwater never gets a second try.
        """
        result = self.run(program, timeout)
        for _ in range(REFERENCE_RUNS - 1):
            if not result.mismatches or len(result.trace) < result.steps or "settled" in result.mismatches:
                break
            recording = Recording(result, len(self.ours.ports))
            with self.session(self.theirs, next(self.numbers)) as theirs:
                again = compare(program[: result.length], theirs, recording, TOLERANCES, timeout)
            if not again.mismatches:
                return again
        return result

    def report(self, program: Program, result: Result, timeout: float = SETTLE_TIMEOUT) -> str:
        """Shrinks a failing program, and describes it."""
        program = program[: result.length]
        operation, kinds = program[-1]["op"], kinds_of(result)

        def fails(candidate: Program) -> bool:
            found = self.run(candidate, SHRINK_TIMEOUT)
            return bool(kinds & kinds_of(found)) and candidate[found.length - 1]["op"] == operation

        shrunk = shrink(program, fails)
        if (confirmed := self.run(shrunk, timeout)).mismatches:
            program, result = shrunk[: confirmed.length], confirmed
        return describe(program, result)


def kinds_of(result: Result) -> set[str]:
    """The mismatching paths without their numbers, which change as a program shrinks."""
    return {re.sub(r"\d+", "", path) for path in result.mismatches}


def describe(program: Program, result: Result) -> str:
    lines = ["these steps, saved to a file, replay with `tests/node/differential/run --replay FILE`:"]
    lines += [f"  {json.dumps(step)}" for step in program]
    lines.append("after the last one:")
    for path, (theirs, ours) in result.mismatches.items():
        lines.append(f"  {path}: nats-server {json.dumps(theirs)}, Headwater {json.dumps(ours)}")
    return "\n".join(lines)


def await_newest_format(cluster: Cluster) -> None:
    """Some rules depend on the format level, which a new cluster raises once its nodes have met."""

    def is_at_newest_level(node: int) -> bool:
        supported = {peer["format_level"] for peer in json.loads(cluster.get(node, "/v1/nodes", 30))["nodes"]}
        return supported == {json.loads(cluster.get(node, "/v1/config", 30))["format_level"]}

    wait_until(60, "the newest format level", lambda: all(map(is_at_newest_level, range(len(cluster.ports)))))


@contextmanager
def start(replicas: int = 1) -> Iterator[Pair]:
    """Starts both, with their stores on tmpfs if it has the space."""
    in_memory = os.access("/dev/shm", os.W_OK) and shutil.disk_usage("/dev/shm").free > 4 << 30
    with ExitStack() as stack:
        scratch = tempfile.TemporaryDirectory(prefix="headwater-differential-", dir="/dev/shm" if in_memory else None)
        directory = Path(stack.enter_context(scratch))
        theirs = stack.enter_context(Cluster("nats-server", find_nats_server(), 1, directory / "theirs"))
        ours = stack.enter_context(Cluster("headwater", find_headwater(), replicas, directory / "ours"))
        theirs.wait_ready()
        ours.wait_ready()
        await_newest_format(ours)
        yield Pair(theirs, ours)
