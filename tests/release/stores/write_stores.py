"""Writes a fixture with a released binary: write_stores.py BINARY FORMAT_LEVEL FILE.tar.xz

The archive holds three stores, and a ledger of what the client sent and had acknowledged. The first half of the work
ends in a clean stop, which writes checkpoints. The second half ends in `kill -9`, so it must be replayed.
"""

import asyncio
import json
import random
import signal
import sys
import tarfile
import tempfile
from pathlib import Path
from typing import Any

import nats
import nodes
from nats.aio.client import Client
from nats.js import JetStreamContext

# A fixture must not expire.
CENTURY = 100 * 365 * 86400
MESSAGES = 60
INTERVAL = {"headwater.sync_mode": "interval", "headwater.sync_interval": "30s"}
STREAMS: dict[str, dict[str, Any]] = {
    "R1": {"num_replicas": 1},
    "R3": {"num_replicas": 3},
    "R1-interval": {"num_replicas": 1, "metadata": INTERVAL},
    "R3-interval": {"num_replicas": 3, "metadata": INTERVAL},
    "R3-sync-flush": {"num_replicas": 3, "metadata": {"headwater.allow_async_flush": "false"}},
}


async def create(js: JetStreamContext, name: str) -> dict[str, Any]:
    config = {"subjects": [f"{name}.>"], "allow_direct": True, "duplicate_window": CENTURY, **STREAMS[name]}
    await js.add_stream(name=name, **config)
    await js.add_consumer(name, durable_name="worker", filter_subject=f"{name}.orders.*", ack_wait=CENTURY)
    return {"config": config, "messages": {}, "last_seq": 0, "delivered": 0, "unacknowledged": {}}


async def work(client: Client, name: str, ledger: dict[str, Any]) -> None:
    """Publishes, deletes, purges one subject, and consumes with gaps in the acknowledgements."""
    js = client.jetstream(timeout=nodes.TIMEOUT)
    messages, first = ledger["messages"], ledger["last_seq"] + 1
    for seq in range(first, first + MESSAGES):
        subject = f"{name}.scratch" if seq % 10 == 0 else f"{name}.orders.{seq % 7}"
        # Format level 2 compresses the last of these.
        payload = [b"", random.Random(seq).randbytes(200), f'{{"order":{seq},"city":"Zürich"}}'.encode() * 99][seq % 3]
        headers = {"Nats-Msg-Id": f"id-{seq}", "Trace": f"t {seq}"} if seq % 2 else {}
        ledger["last_seq"] = (await js.publish(subject, payload, headers=dict(headers) or None)).seq
        messages[ledger["last_seq"]] = {"subject": subject, "payload": payload.hex(), "headers": headers}
    for seq in (first, first + 32):
        # Erasing writes a checkpoint, which would leave the second half nothing to replay.
        body = json.dumps({"seq": seq, "no_erase": first > 1}).encode()
        await client.request(f"$JS.API.STREAM.MSG.DELETE.{name}", body, nodes.TIMEOUT)
        del messages[seq]
    await js.purge_stream(name, subject=f"{name}.scratch")
    ledger["messages"] = {seq: kept for seq, kept in messages.items() if kept["subject"] != f"{name}.scratch"}
    worker = await js.pull_subscribe_bind("worker", name)
    for number, message in enumerate(await worker.fetch(20)):
        ledger["delivered"] = message.metadata.sequence.stream
        if number % 4 == 2:
            ledger["unacknowledged"][ledger["delivered"]] = message.reply
        else:
            await message.ack_sync(nodes.TIMEOUT)


async def write(binary: str, level: int, root: Path) -> None:
    ledgers: dict[str, Any] = {}
    for stop in (signal.SIGTERM, signal.SIGKILL):
        async with nodes.running(binary, root, level, stop), await nats.connect(nodes.URLS[0]) as client:
            js = client.jetstream(timeout=nodes.TIMEOUT)
            await js.add_stream(name="DELETED", num_replicas=3)
            await js.publish("DELETED", b"gone")
            await js.delete_stream("DELETED")
            # R3 comes last, so that no periodic checkpoint precedes the kill.
            for name in sorted(STREAMS, key=lambda name: name == "R3"):
                ledgers[name] = ledgers.get(name) or await create(js, name)
                await work(client, name, ledgers[name])
            await nodes.until("all replicas are current", nodes.has_settled)
            marks = [replica["watermarks"] for replica in nodes.replicas() if replica["stream"] == "R3"]
    if [0 < mark["persisted"] < mark["applied"] for mark in marks] != [True] * 3:
        sys.exit(f"R3 needs a checkpoint and a WAL to replay on every node, but has {marks}")
    (root / "ledger.json").write_text(json.dumps({"format_level": level, "streams": ledgers}))


def main() -> None:
    if len(sys.argv) != 4:
        sys.exit(__doc__)
    binary, level, file = sys.argv[1:]
    with tempfile.TemporaryDirectory() as root:
        asyncio.run(write(binary, int(level), Path(root)))
        with tarfile.open(file, "x:xz") as archive:
            for name in ("ledger.json", *nodes.HOSTS):
                archive.add(Path(root, name), name)


if __name__ == "__main__":
    main()
