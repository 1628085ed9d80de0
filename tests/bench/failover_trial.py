"""Runs one fault against fresh nodes of one server."""

import math
import shutil
import time
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path

from failover_gaps import PROMPT_SECONDS, first_acks, is_steady, longest_gap
from failover_publisher import Publisher
from failover_rows import Roles, Row
from failover_streams import audit, create, gather_leaders, leaders
from faults import FaultyCluster, loop_file_system
from lib.waiting import Failed, expect, poll

LONGEST_FAULT_SECONDS = 20


@dataclass
class Trial:
    # None if nothing was measured, and infinite if acknowledgements had not resumed when the fault ended.
    seconds: float | None = None
    sent: int = 0
    errors: int = 0
    unanswered: int = 0
    # Why the trial failed, whatever its time.
    problem: str = ""
    notes: list[str] = field(default_factory=list)


def run_trial(row: Row, server: str, binary: str, directory: Path, shortest_fault: float) -> Trial:
    """Leaves only the nodes' logs and configuration in `directory`."""
    trial = Trial()
    try:
        with ExitStack() as stack:
            cluster = FaultyCluster(server, binary, directory)
            if row.streams > 1:
                cluster.flags = [["--balance", "none"]] * 3
            for store in map(cluster.store, range(3)):
                stack.callback(shutil.rmtree, store, ignore_errors=True)
                if row.has_loop_disks:
                    stack.enter_context(loop_file_system(store))
            stack.enter_context(cluster).wait_ready()
            _measure(row, cluster, shortest_fault, trial)
    # `Cluster` exits if a node does not start, which must not cost the results of the other rows.
    except (Failed, OSError, SystemExit) as error:
        trial.problem = str(error) or repr(error)
    return trial


def _measure(row: Row, cluster: FaultyCluster, shortest_fault: float, trial: Trial) -> None:
    streams = [f"S{n}" for n in range(row.streams)]
    create(cluster, streams, row.async_flush)
    leader = gather_leaders(cluster, streams)
    roles = Roles(leader, (leader + 1) % 3, (leader + 2) % 3)
    port = cluster.client_ports[roles.follower]
    with Publisher(port, streams) as publisher:
        _warm_up(publisher)
        expect(set(leaders(cluster, streams)) == {leader}, "a leader moved before the fault")
        if row.idle_seconds:
            publisher.is_sending = False
            time.sleep(row.idle_seconds)
        began = time.monotonic()
        with row.fault(cluster, roles):
            _observe(row, publisher, streams, began, shortest_fault, trial)
        # Acknowledgements that the fault held back are audited too.
        time.sleep(PROMPT_SECONDS)
    if publisher.disconnects:
        trial.notes.append(f"the node closed the publisher's connection {publisher.disconnects} times")
    if cluster.dropped == 0:
        trial.notes.append("the fault dropped no packet")
    cluster.check_alive()
    trial.problem = audit(port, streams, publisher.publishes)


def _warm_up(publisher: Publisher) -> None:
    time.sleep(1.5)
    is_warm = poll(lambda: is_steady(publisher.publishes, time.monotonic()), 30, interval=0.1)
    expect(is_warm, "acknowledgements were not steady before the fault")


def _observe(
    row: Row, publisher: Publisher, streams: list[str], began: float, shortest_fault: float, trial: Trial
) -> None:
    """Waits out a fault that has just been applied, and fills in what the publisher saw."""
    applied, publishes = time.monotonic(), publisher.publishes
    publisher.probe(applied)
    publisher.is_sending = True
    time.sleep(max(0.0, began + shortest_fault - time.monotonic()))
    left = began + LONGEST_FAULT_SECONDS - time.monotonic()
    has_recovered = poll(lambda: is_steady(publishes, time.monotonic()), left, interval=0.1)
    ended = time.monotonic()
    publisher.is_sending = False
    # The last publishes get time for their answer.
    time.sleep(PROMPT_SECONDS)
    if row.ends_at_first_ack:
        trial.seconds = max(first_acks(publishes, streams, applied, ended)) - began
    else:
        trial.seconds = longest_gap(publishes, began, ended)
    # A publish that was in flight when the fault began counts too.
    recent = (publish for publish in publishes if publish.sent >= began - PROMPT_SECONDS)
    during = [publish for publish in recent if (publish.answered or math.inf) >= began]
    trial.sent = len(during)
    trial.unanswered = sum(publish.answered is None for publish in during)
    trial.errors = sum(publish.answered is not None and publish.seq is None for publish in during)
    if not has_recovered and math.isfinite(trial.seconds):
        trial.notes.append("acknowledgements were not steady when the fault ended")
