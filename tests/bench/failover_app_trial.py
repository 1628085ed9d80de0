"""Runs one fault against fresh nodes of one server, under the nats.go programs in load/failover."""

import json
import math
import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from failover_app_rows import PROGRAMS, AppFault
from failover_rows import Roles
from failover_streams import gather_leaders, leaders
from faults import FaultyCluster
from lib.processes import tail
from lib.waiting import Failed, expect

# nats.go takes 30 s to give up on a pull of `Consume`.
LONGEST_FAULT_SECONDS = 40


@dataclass
class Outcome:
    """What one program saw in one trial. load/failover/record.go describes the fields."""

    # None if nothing was measured, and infinite if the program had not resumed when the fault ended.
    pause: float | None = None
    errors: dict[str, int] = field(default_factory=dict)
    notices: dict[str, int] = field(default_factory=dict)
    delay: float | None = None
    repeated: int | None = None
    problem: str = ""


def run_app_trial(
    fault: AppFault, server: str, binary: str, programs: Path, directory: Path, shortest_fault: float
) -> dict[str, Outcome]:
    """The outcome of each program. Leaves only logs and the nodes' configuration in `directory`."""
    try:
        with ExitStack() as stack:
            cluster = FaultyCluster(server, binary, directory)
            if not fault.is_planned:
                cluster.flags = [["--balance", "none"]] * 3
            for store in map(cluster.store, range(3)):
                stack.callback(shutil.rmtree, store, ignore_errors=True)
            stack.enter_context(cluster).wait_ready()
            return _measure(fault, cluster, programs, shortest_fault)
    # `Cluster` exits if a node does not start, which must not cost the results of the other rows.
    except (Failed, OSError, SystemExit, subprocess.TimeoutExpired) as error:
        return {program: Outcome(problem=str(error) or repr(error)) for program in PROGRAMS}


def _measure(fault: AppFault, cluster: FaultyCluster, programs: Path, shortest_fault: float) -> dict[str, Outcome]:
    roles = Roles(leader=0, follower=1, other=2)
    urls = cluster.urls if fault.is_planned else cluster.urls.split(",")[roles.follower]
    with _running(programs, cluster, urls) as ask:
        streams = ask("create")
        if fault.is_planned:
            ask("start")
        else:
            gather_leaders(cluster, streams, roles.leader)
            ask(f"start n{roles.leader + 1}")
            expect(set(leaders(cluster, streams)) == {roles.leader}, "a leader moved before the fault")
        ask("begin")
        with fault.fault(cluster, roles):
            ask(f"await {shortest_fault} {LONGEST_FAULT_SECONDS}")
        expect(cluster.dropped != 0, "the fault dropped no packet")
        report = ask("report")
    cluster.check_alive()
    for fields in report.values():
        if fields.pop("stalled"):
            fields["pause"] = math.inf
    return {program: Outcome(**report[program]) for program in PROGRAMS}


@contextmanager
def _running(programs: Path, cluster: FaultyCluster, urls: str) -> Iterator[Callable[[str], Any]]:
    """Yields a function that sends the programs a command and returns their answer."""
    metadata = {"headwater.sync_mode": "always"} if cluster.kind == "headwater" else {}
    command = [str(programs), "-servers", urls, "-metadata", json.dumps(metadata)]
    log = cluster.directory / "programs.log"
    with (
        log.open("wb") as errors,
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors, text=True) as child,
    ):

        def ask(line: str) -> Any:
            assert child.stdin and child.stdout
            print(line, file=child.stdin, flush=True)
            answer = child.stdout.readline()
            expect(answer, f"the programs ended during `{line}`: {tail(log, 30)}")
            return json.loads(answer)

        try:
            yield ask
        finally:
            child.kill()
