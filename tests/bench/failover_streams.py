"""Creates the streams of the failover benchmark, places their leaders, and checks what they hold."""

import base64
import json
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any

from failover_publisher import Publish, body
from lib.cluster import Cluster
from lib.connection import Conn
from lib.waiting import expect, poll, wait_until

NO_MESSAGE = 10037
RETRIED = (OSError,)


def api(port: int, requests: Sequence[tuple[str, object]], window: int = 16, timeout: float = 3) -> list[Any]:
    """The replies to JetStream API requests, `window` of which are sent at a time. A missing reply is an error."""
    replies: list[Any] = [{"error": {"description": "no answer"}}] * len(requests)
    with Conn(("127.0.0.1", port)) as conn:
        for first in range(0, len(requests), window):
            waiting = {}
            for n, (subject, request) in enumerate(requests[first : first + window], first):
                waiting[reply := conn.new_reply()] = n
                conn.pub(f"$JS.API.{subject}", "" if request is None else json.dumps(request), reply)
            try:
                while waiting:
                    op = conn.op(timeout)
                    if op[0] in ("MSG", "HMSG") and op[1] in waiting:
                        replies[waiting.pop(op[1])] = json.loads(op[-1] or '{"error": {"code": 503}}')
            except TimeoutError:
                break
    return replies


def create(cluster: Cluster, streams: Sequence[str], async_flush: bool = True, max_bytes: int = -1) -> None:
    """Creates R3 streams that acknowledge after fsync. A stream's subject is its name."""
    config: dict[str, object] = {"storage": "file", "num_replicas": 3, "max_bytes": max_bytes, "discard": "old"}
    if cluster.kind == "headwater":
        config["metadata"] = {"headwater.sync_mode": "always", "headwater.allow_async_flush": json.dumps(async_flush)}
    missing = list(streams)

    def are_created() -> bool:
        requests = [(f"STREAM.CREATE.{name}", {"name": name, "subjects": [name], **config}) for name in missing]
        replies = api(cluster.client_ports[0], requests)
        errors = {name: reply["error"] for name, reply in zip(missing, replies, strict=True) if "error" in reply}
        missing[:] = errors
        expect(not errors, next(iter(errors.items()), None))
        return True

    wait_until(120, "the streams are created", are_created, retry=RETRIED)


def leaders(cluster: Cluster, streams: Sequence[str]) -> list[int]:
    """The index of each stream's leader. Fails if a stream has none."""
    replies = api(cluster.client_ports[0], [(f"STREAM.INFO.{name}", None) for name in streams])
    names = [reply.get("cluster", {}).get("leader") for reply in replies]
    expect(all(names), f"{sum(not name for name in names)} streams have no leader")
    return [int(name[1:]) - 1 for name in names]


def gather_leaders(cluster: Cluster, streams: Sequence[str], target: int | None = None) -> int:
    """Moves the leadership of all streams to one node, by default the first stream's leader, and returns its index."""
    first = wait_until(60, "every stream has a leader", lambda: leaders(cluster, streams), retry=RETRIED)[0]
    node = first if target is None else target
    placement = {"placement": {"preferred": f"n{node + 1}"}}

    def are_gathered() -> bool:
        elsewhere = [name for name, leader in zip(streams, leaders(cluster, streams), strict=True) if leader != node]
        api(cluster.client_ports[0], [(f"STREAM.LEADER.STEPDOWN.{name}", placement) for name in elsewhere])
        expect(not elsewhere, f"{len(elsewhere)} have another leader")
        return True

    wait_until(120, f"n{node + 1} leads every stream", are_gathered, retry=RETRIED)
    return node


def read_all(port: int, streams: Sequence[str]) -> dict[tuple[str, int], bytes]:
    """The payload at each stream and sequence."""
    places: list[tuple[str, int]] = []
    for name, info in zip(streams, api(port, [(f"STREAM.INFO.{name}", None) for name in streams]), strict=True):
        expect("state" in info, f"cannot read the state of {name}: {info}")
        places += [(name, seq) for seq in range(1, info["state"]["last_seq"] + 1)]
    replies = api(port, [(f"STREAM.MSG.GET.{name}", {"seq": seq}) for name, seq in places], window=64)
    stored = {}
    for place, reply in zip(places, replies, strict=True):
        if "message" in reply:
            stored[place] = base64.b64decode(reply["message"].get("data", ""))
        else:
            expect(reply["error"].get("err_code") == NO_MESSAGE, f"cannot read {place}: {reply['error']}")
    return stored


def discrepancy(publishes: Sequence[Publish], stored: Mapping[tuple[str, int], bytes]) -> str:
    """Returns "" if every acknowledged message is at its sequence and no message is stored twice."""
    lost = sum(
        publish.seq is not None and stored.get((publish.stream, publish.seq)) != body(number)
        for number, publish in enumerate(publishes)
    )
    repeated = sum(count > 1 for count in Counter(stored.values()).values())
    if lost or repeated:
        return f"{lost} acknowledged messages are not at their sequence, and {repeated} messages are stored twice"
    return ""


def audit(port: int, streams: Sequence[str], publishes: Sequence[Publish]) -> str:
    """The `discrepancy` that lasts for 10 s. A former leader that has just come back may answer from its old state."""

    def read() -> dict[tuple[str, int], bytes]:
        return wait_until(60, "the streams can be read", lambda: read_all(port, streams), 0.25, RETRIED)

    return poll(lambda: discrepancy(publishes, read()), 10, lambda problem: not problem, 0.5)
