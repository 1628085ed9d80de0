"""The faults of the failover benchmark, and Headwater's limit for each."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import NamedTuple

from faults import FaultyCluster, frozen

Fault = AbstractContextManager[None]


class Roles(NamedTuple):
    """The publisher is connected to `follower`."""

    leader: int
    follower: int
    other: int


@dataclass(frozen=True)
class Row:
    name: str
    title: str
    limit_seconds: float
    fault: Callable[[FaultyCluster, Roles], Fault]
    streams: int = 1
    idle_seconds: float = 0
    has_loop_disks: bool = False
    async_flush: bool = True

    @property
    def ends_at_first_ack(self) -> bool:
        return self.streams > 1 or self.idle_seconds > 0


def kill(cluster: FaultyCluster, roles: Roles) -> Fault:
    return cluster.killed(roles.leader)


def pause(cluster: FaultyCluster, roles: Roles) -> Fault:
    return cluster.paused(roles.leader)


def cut_outgoing(cluster: FaultyCluster, roles: Roles) -> Fault:
    return cluster.cut([(roles.leader, roles.follower), (roles.leader, roles.other)])


def cut_incoming(cluster: FaultyCluster, roles: Roles) -> Fault:
    return cluster.cut([(roles.follower, roles.leader), (roles.other, roles.leader)])


def isolate(cluster: FaultyCluster, roles: Roles) -> Fault:
    leader, follower, other = roles
    return cluster.cut([(leader, follower), (follower, leader), (leader, other), (other, leader)])


def cut_link(cluster: FaultyCluster, roles: Roles) -> Fault:
    return cluster.cut([(roles.leader, roles.follower), (roles.follower, roles.leader)])


def block_dialing(cluster: FaultyCluster, roles: Roles) -> Fault:
    return cluster.undialable(roles.leader)


def hang_leader(cluster: FaultyCluster, roles: Roles) -> Fault:
    return frozen(cluster.store(roles.leader))


def hang_follower(cluster: FaultyCluster, roles: Roles) -> Fault:
    return frozen(cluster.store(roles.follower))


ROWS = (
    Row("kill-busy", "`kill -9` of the leader, busy stream", 1, kill),
    Row("kill-idle", "`kill -9` of the leader, idle stream", 1, kill, idle_seconds=6),
    Row("paused", "Leader paused", 1.5, pause),
    Row("isolated", "Leader isolated", 1.5, isolate),
    Row("one-way-out", "Packets from the leader dropped", 1.5, cut_outgoing),
    Row("one-way-in", "Packets to the leader dropped", 1.5, cut_incoming),
    Row("kill-300", "`kill -9` of the leader of 300 streams", 3, kill, streams=300),
    Row("disk-async", "Hung disk on the leader, async flush on", 5, hang_leader, has_loop_disks=True),
    Row(
        "disk-sync",
        "Hung disk on the leader, async flush off",
        1.5,
        hang_leader,
        has_loop_disks=True,
        async_flush=False,
    ),
    Row("disk-follower", "Hung disk on the publisher's follower", 5, hang_follower, has_loop_disks=True),
    Row("undialable", "Leader cannot be dialed", 1.5, block_dialing),
    Row("link", "Link cut between the leader and the publisher's follower", 1.5, cut_link),
)
