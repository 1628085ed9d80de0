"""Waits for subscriptions to spread through a nats-server cluster.

nats-server answers JetStream requests over the system account's route, and announces subscriptions over another. So a
client can hold the reply to a create request, or a delivery, before its server knows the subjects of the new stream or
consumer. A publish, pull, ack or direct get then gets "no responders", or is dropped if it has no reply subject.
"""

import contextlib
import itertools
import uuid
from collections.abc import Mapping, Sequence
from functools import partial

from .cluster import Cluster
from .connection import Conn
from .waiting import wait_until


def flush_routes(conns: Sequence[Conn]) -> None:
    """Waits until every server knows the subscription changes that the others have made so far in one account.

    `conns` has an otherwise unused connection to each server. Nobody may subscribe to `>`.
    """
    # A route keeps its order, so a server that knows a new marker knows what came before it.
    markers = {conn: f"_ROUTED.{uuid.uuid4().hex}" for conn in conns}
    sids = {conn: conn.sub(marker) for conn, marker in markers.items()}
    for sender, receiver in itertools.permutations(conns, 2):
        wait_until(30, "a subscription reaches every server", partial(_is_routed, sender, markers[receiver]), 0.002)
    for conn, sid in sids.items():
        conn.send(f"UNSUB {sid}\r\n")


def flush_cluster(cluster: Cluster, login: Mapping[str, object] | None = None) -> None:
    """`flush_routes` on new connections."""
    with contextlib.ExitStack() as stack:
        flush_routes([stack.enter_context(Conn(("127.0.0.1", port), login)) for port in cluster.client_ports])


def _is_routed(conn: Conn, subject: str) -> bool:
    reply = conn.new_reply()
    conn.pub(subject, reply=reply)
    # "No responders" comes before the PONG.
    return all(op[1] != reply for op in conn.flush())
