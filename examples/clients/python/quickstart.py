"""Subscribes, pulls, watches a key and reads an object with nats-py."""

import asyncio
import os

import nats

NAME = "quickstart-python"


def expect(step: str, got: bytes | None, want: bytes) -> None:
    if got != want:
        raise ValueError(f"{step}: got {got!r:.40}, want {want!r:.40}")
    print(f"{step}: ok")


async def main() -> None:
    async with await nats.connect(os.environ.get("NATS_URL", "nats://127.0.0.1:4222")) as nc:
        js = nc.jetstream()

        await js.add_stream(name=NAME, subjects=[f"{NAME}.>"], num_replicas=3)
        await js.publish(f"{NAME}.orders", b"one book")

        subscription = await js.subscribe(f"{NAME}.>")
        msg = await subscription.next_msg(timeout=5)
        expect("subscribe", msg.data, b"one book")
        await msg.ack_sync(timeout=5)
        await subscription.unsubscribe()

        worker = await js.pull_subscribe(f"{NAME}.>", durable="worker")
        [msg] = await worker.fetch(1)
        expect("pull", msg.data, b"one book")
        await msg.ack_sync(timeout=5)

        kv = await js.create_key_value(bucket=NAME, replicas=3)
        await kv.put("color", b"red")
        watcher = await kv.watch("color")
        # None marks the end of the current values.
        values = (entry.value async for entry in watcher if entry is not None)
        expect("watch current", await anext(values), b"red")
        await kv.put("color", b"blue")
        expect("watch update", await anext(values), b"blue")
        await watcher.stop()

        store = await js.create_object_store(NAME, replicas=3)
        report = b"0123456789" * 500_000
        await store.put("report", report)
        expect("object get", (await store.get("report")).data, report)

        await js.delete_stream(NAME)
        await js.delete_key_value(NAME)
        await js.delete_object_store(NAME)


if __name__ == "__main__":
    asyncio.run(main())
