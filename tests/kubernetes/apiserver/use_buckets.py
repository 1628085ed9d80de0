"""Uses the buckets of examples/buckets.yaml through nats-py. The argument is the client port."""

import asyncio
import sys

import nats
from lib.kube import TIMEOUT
from lib.waiting import expect


async def main(port: int) -> None:
    client = await nats.connect(f"nats://127.0.0.1:{port}")
    context = client.jetstream(timeout=TIMEOUT)
    sessions, invoices = await context.key_value("sessions"), await context.object_store("invoices")
    await sessions.update("ann", b"two", await sessions.create("ann", b"one"))
    await sessions.put("bob", b"gone")
    await sessions.purge("bob")
    history = [entry.value for entry in await sessions.history("ann")]
    expect(history == [b"one", b"two"], f"history: {history}")
    data = bytes(range(256)) * 1200
    await invoices.put("may", data)
    expect((await invoices.get("may")).data == data, "the object differs")
    await client.close()


asyncio.run(main(int(sys.argv[1])))
