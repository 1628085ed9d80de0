"""The metrics that exist only after a measured replay, or during a slow recovery."""

import json
import os

import metrics
from common import TIMEOUT
from lib.connection import Conn
from servers import HOST, NotYet, Servers, nats_request, request

PARTS = ("_replica_replay_", "_replica_recovery_work_", "_replica_recovery_remaining_")


def is_replay(metric: metrics.Metric) -> bool:
    return any(part in metric.family for part in PARTS)


def scrape(servers: Servers) -> list[metrics.Metric]:
    """Crashes a node of a cluster of its own twice. The second time, it must copy the stream to a slow disk."""
    faults = servers.directory / "replay-faults"
    ports = servers.start_nodes({"r1": {}, "r2": {}, "r3": {"HEADWATER_DISK_FAULTS": str(faults)}})
    client, http = ports["r1"]["listen"], ports["r3"]["http"]

    def create() -> None:
        config = {"name": "R", "num_replicas": 3, "metadata": {"headwater.max_replay_bytes": str(8 << 20)}}
        if "error" in (reply := nats_request(client, "$JS.API.STREAM.CREATE.R", "Nats-Msg-Id: 0", json.dumps(config))):
            raise NotYet(f"the stream is not created: {reply}")

    def publish(count: int) -> None:
        def one() -> None:
            if '"seq"' not in str(conn.request("R", os.urandom(16 << 10))):
                raise NotYet("the stream takes no message")

        with Conn((HOST, client), timeout=TIMEOUT) as conn:
            for _ in range(count):
                servers.wait(one)

    def with_series(name: str) -> str:
        text = request(http, "GET", "/metrics")[1]
        if f"headwater_replica_{name}" not in text:
            raise NotYet(f"r3 does not report {name}")
        return text

    servers.wait(create)
    servers.wait(lambda: with_series('phase{stream="R",phase="Recovered"} 1'))
    publish(200)
    servers.restart("r3")
    servers.wait(lambda: with_series("replay_estimate_seconds"))
    servers.wait(lambda: with_series('phase{stream="R",phase="Recovered"} 1'))
    found = list(metrics.scraped(with_series("replay_estimate_seconds")))
    servers.stop("r3")
    publish(700)
    faults.write_text("write .incoming delay 1000\n")
    servers.start("r3", *servers.commands["r3"])
    found += metrics.scraped(servers.wait(lambda: with_series("recovery_remaining_seconds")))
    for name in ports:
        servers.stop(name)
    return list({metric.family: metric for metric in found if is_replay(metric)}.values())
