"""The faults and the nats.go programs of the failover benchmark's second table, and Headwater's limit."""

from collections.abc import Callable
from dataclasses import dataclass

from failover_rows import Fault, Roles, isolate, kill, pause
from faults import FaultyCluster

LIMIT_SECONDS = 1.5
# load/failover/programs.go has the same names.
PROGRAMS = {
    "consume": "`Consume` on a durable consumer",
    "fetch": "A loop of `Fetch(10)`",
    "ordered": "An ordered consumer",
    "watch": "A key-value watcher",
    "publish-plain": "One publish at a time",
    "publish-id": "One publish at a time, with a message id",
    "get": "One key-value get at a time",
    "object": "Reads of a 4 MiB object",
}


@dataclass(frozen=True)
class AppFault:
    name: str
    title: str
    fault: Callable[[FaultyCluster, Roles], Fault]
    # A planned fault hits every node, so clients know all of them and leaders are not placed. It must cause no error.
    is_planned: bool = False


@dataclass(frozen=True)
class AppRow:
    """All programs run in each trial of a fault. A row shows and judges one of them."""

    fault: AppFault
    program: str

    @property
    def name(self) -> str:
        return f"{self.fault.name}-{self.program}"


def restart(cluster: FaultyCluster, _: Roles) -> Fault:
    return cluster.restarted_in_turn()


APP_FAULTS = (
    AppFault("apps-kill", "`kill -9` of the leader", kill),
    AppFault("apps-paused", "Leader paused", pause),
    AppFault("apps-isolated", "Leader isolated", isolate),
    AppFault("apps-restart", "Rolling restart", restart, is_planned=True),
)
APP_ROWS = tuple(AppRow(fault, program) for fault in APP_FAULTS for program in PROGRAMS)
