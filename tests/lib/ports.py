"""Free TCP ports on loopback.

A port is reserved by binding an abstract datagram socket that is named after it. tests/cluster/src/ports.rs binds the
same names, so no two test processes get the same port.
"""

import itertools
import os
import socket
import sys
from collections.abc import Iterable

# Below the ephemeral range, so that no outgoing connection takes a node's port while the node is down.
PORTS = range(18_000, 21_000)
DEV_PORTS = range(12_000, 14_000, 16)

_reservations: dict[int, socket.socket] = {}
# Another process starts elsewhere in the range. A released port is reused as late as possible.
_cursor = itertools.count(os.getpid() * 41)


def reserve_port(port: int) -> bool:
    """Whether the port is free. If so, nobody else gets it until it is released or this process exits."""
    reservation = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    try:
        reservation.bind(f"\0headwater-test-port-{port}")
        with socket.socket() as probe:
            probe.bind(("127.0.0.1", port))
    except OSError:
        reservation.close()
        return False
    _reservations[port] = reservation
    return True


def release_ports(ports: Iterable[int]) -> None:
    for port in ports:
        if reservation := _reservations.pop(port, None):
            reservation.close()


def free_port() -> int:
    """Reserves a port. It refuses connections until the caller has something listen on it."""
    for _ in PORTS:
        if reserve_port(port := PORTS[next(_cursor) % len(PORTS)]):
            return port
    sys.exit(f"no free port from {PORTS[0]} to {PORTS[-1]}")


def free_dev_port(nodes: int = 1) -> int:
    """Reserves the three runs of ports that `headwater dev` derives from its first, and returns the first."""
    for step in range(len(DEV_PORTS)):
        first = DEV_PORTS[(os.getpid() + step) % len(DEV_PORTS)]
        if all(reserve_port(first + above + node) for above in (0, 2000, 4000) for node in range(nodes)):
            return first
    sys.exit(f"no free ports for `headwater dev` from {DEV_PORTS[0]} on")
