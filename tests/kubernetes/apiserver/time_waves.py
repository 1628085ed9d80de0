#!/usr/bin/env python3
"""Times durability changes of many R3 Streams, from the start of `kubectl apply` until every status is in sync.

It starts a control plane and three nodes of its own, on loopback, and fails if a publish does.
Binaries: HEADWATER_BIN and OPERATOR_BIN, else target/debug. Tools: tests/tools/install all.
"""

import argparse
import sys
import time
from typing import Any

from cases import prepare
from fleet import Fleet, Publisher
from harness import World
from lib.tier import main_guard, say
from lib.timings import cpu_seconds
from lib.waiting import Failed, expect, wait_until

CHANGES: dict[str, dict[str, Any]] = {
    "always to interval": {"syncMode": "interval", "syncInterval": "1s"},
    "interval to always without async flush": {"allowAsyncFlush": False},
}


def cpu_by_program(world: World) -> dict[str, float]:
    """CPU seconds so far."""
    pids = {file.name: [int(file.read_text())] for file in sorted(world.dir.glob("kube/pid/*"))}
    pids |= {"nodes": [node.process.pid for node in world.nodes], "operator": [world.operators[-1].pid]}
    return {name: cpu_seconds(each) - cpu_seconds([]) for name, each in pids.items()}


def measure(world: World, count: int) -> None:
    fleet = Fleet(world, count, 900)
    fleet.apply()
    fleet.finish()
    for name, spec in CHANGES.items():
        with Publisher(world.nodes[0].listen, fleet.names) as publisher:
            begun, writes, cpu = time.monotonic(), fleet.status_writes(), cpu_by_program(world)
            fleet.apply(**spec)
            applied = time.monotonic() - begun
            # Listing a thousand Streams again and again would take CPU from the change.
            wait_until(fleet.seconds, "no Stream is reconciling", lambda: not fleet.reconciling())
            fleet.finish()
            took, writes = time.monotonic() - begun, fleet.status_writes() - writes
            used = ", ".join(f"{program} {now - cpu[program]:.0f}" for program, now in cpu_by_program(world).items())
        wanted = (spec.get("syncMode", "always"), spec.get("allowAsyncFlush", True))
        expect(fleet.on_nodes() == {wanted: 3 * count}, f"not every replica uses {wanted}")
        say(
            f"{count} Streams, {name}: {took:.0f} s, of which kubectl apply took {applied:.0f}; "
            f"{writes} status writes; the slowest publish took {publisher.slowest:.2f} s; CPU seconds: {used}"
        )


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--streams", type=int, nargs="+", default=[100, 1000])
    parser.add_argument("--keep", action="store_true", help="leave the logs")
    args = parser.parse_args()
    world = World(keep=args.keep)
    try:
        expect(not world.missing(), f"missing: {world.missing()}")
        world.start_control_plane()
        world.start_nodes()
        prepare(world)
        for count in sorted(args.streams):
            measure(world, count)
    except Failed as failed:
        say(f"FAILED  {failed}")
        return 1
    finally:
        world.close()
    return 0


if __name__ == "__main__":
    sys.exit(main_guard(main))
