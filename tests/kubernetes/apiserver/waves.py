"""Durability changes of many Streams move pod by pod."""

from cases import IS_LONG, case, shard
from fleet import STREAMS, Fleet, Publisher
from harness import World
from lib.kube import TIMEOUT, kubectl
from lib.waiting import expect, wait_until

# A wave needs ten streams that change at once.
COUNT = 30 if IS_LONG else 20


def waves_so_far(world: World) -> int:
    return str(world.operators[-1].tail(100_000)).count("steps taken together")


def many_streams_change_together_through_a_pause_and_a_failover(world: World) -> None:
    """many Streams change durability in waves without a publish error, around a paused one and through a failover"""
    fleet = Fleet(world, COUNT, 3 * TIMEOUT)
    fleet.apply()
    fleet.finish()
    paused = fleet.names[-1]
    with Publisher(world.nodes[0].listen, fleet.names):
        kubectl("annotate", STREAMS, paused, "headwater.dev/paused=true")
        before = fleet.status_writes()
        fleet.apply(syncMode="interval", syncInterval="1s")
        fleet.finish(paused)
        expect(waves_so_far(world), "each Stream moved by itself")
        # By itself, a Stream has a status for each of its six steps and one at the end.
        writes = fleet.status_writes() - before
        expect(COUNT <= writes < 6 * COUNT, f"{writes} status writes")
        used = fleet.on_nodes()
        expect(used == {("interval", True): 3 * (COUNT - 1), ("always", True): 3}, f"the replicas use {used}")

        kubectl("annotate", STREAMS, paused, "headwater.dev/paused-")
        fleet.finish()
        rounds = waves_so_far(world)
        fleet.apply(allowAsyncFlush=False)
        wait_until(TIMEOUT, "the next wave has begun", lambda: waves_so_far(world) > rounds)
        world.operators[-1].stop()
        world.operator = world.start_operator()
        fleet.finish()
        used = fleet.on_nodes()
        expect(used == {("always", False): 3 * COUNT}, f"the replicas use {used}")
    kubectl("delete", STREAMS, "--selector=fleet=yes", "--wait=false")
    wait_until(3 * TIMEOUT, "the Streams are gone", lambda: not fleet.objects())


shard("fleet")
case(many_streams_change_together_through_a_pause_and_a_failover)
