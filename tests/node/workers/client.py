"""Runs three workloads with nats-py until it is killed. The program in go/ does the same with nats.go.

client.py NAME DIRECTORY URLS

The client judges nothing. It appends what it does and sees to DIRECTORY/NAME.ledger, one JSON object per line.
The test moves it on by creating a file in DIRECTORY for each stage:

target     create the dead-letter stream
quiet      stop publishing
release    acknowledge the messages of the key `stuck`
read       copy the dead-letter stream to the ledger
"""

import asyncio
import contextlib
import itertools
import json
import random
import sys
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any

import nats
from nats.aio.client import Client
from nats.aio.msg import Msg
from nats.js import JetStreamContext
from nats.js.api import ConsumerConfig, RetentionPolicy
from nats.js.errors import KeyNotFoundError
from nats.js.kv import KeyValue

NAME, DIRECTORY, URLS = sys.argv[1], Path(sys.argv[2]), sys.argv[3].split(",")
LEDGER = (DIRECTORY / f"{NAME}.ledger").open("w", buffering=1)
ERRORS = (nats.errors.Error, OSError)


def record(event: str, **values: object) -> None:
    LEDGER.write(json.dumps({"event": event, **values}) + "\n")


def reached(stage: str) -> bool:
    return (DIRECTORY / stage).exists()


async def wait_for(stage: str) -> None:
    while not reached(stage):
        await asyncio.sleep(0.02)


async def ignore(_: Exception) -> None:
    """Replaces the SDK's handler, which logs a traceback for every lost connection."""


async def retry[T](request: Callable[[], Awaitable[T]]) -> T:
    """Repeats a request until it succeeds, and prints each error for the report of a failed test."""
    while True:
        try:
            return await request()
        except ERRORS as error:
            print(repr(error), flush=True)
            await asyncio.sleep(0.05)


async def create_stream(js: JetStreamContext, name: str, **config: Any) -> None:
    await retry(lambda: js.add_stream(name=name, num_replicas=3, **config))


async def create_consumer(js: JetStreamContext, stream: str, name: str, **config: Any) -> None:
    await retry(lambda: js.add_consumer(stream, ConsumerConfig(durable_name=name, ack_wait=2, **config)))


async def publish(js: JetStreamContext, subject: str, payload: str) -> int:
    """Uses the payload as the message id, so that a retry stores nothing twice."""
    headers = {"Nats-Msg-Id": payload, "Trace": payload}
    return (await retry(lambda: js.publish(subject, payload.encode(), headers=headers))).seq


async def work(js: JetStreamContext, stream: str, handle: Callable[[Msg], Awaitable[None]]) -> None:
    subscription = await js.pull_subscribe_bind("workers", stream)
    while True:
        try:
            for message in await subscription.fetch(1, timeout=1):
                await handle(message)
        except ERRORS:
            await asyncio.sleep(0.05)


async def start_order(tasks: asyncio.TaskGroup, nodes: list[JetStreamContext]) -> None:
    """Nine workers share bursts of four messages per key. They nak the first key until the stage `release`."""
    stream = f"{NAME}_ORDER"
    await create_stream(nodes[0], stream, subjects=[f"{stream}.>"])
    await create_consumer(nodes[0], stream, "workers", metadata={"headwater.order_key": "2"})

    async def produce() -> None:
        for burst in itertools.takewhile(lambda _: not reached("quiet"), itertools.count()):
            key = f"k{random.randrange(12)}" if burst else "stuck"
            for step in range(4):
                seq = await publish(nodes[0], f"{stream}.{key}.{step}", f"{burst}-{step}")
                record("order published", key=key, seq=seq)
            await asyncio.sleep(0.06)
        record("order quiet")

    async def handle(worker: int, message: Msg) -> None:
        key, sequence = message.subject.split(".")[1], message.metadata.sequence
        record("order received", worker=worker, key=key, seq=sequence.stream, delivery=sequence.consumer)
        await asyncio.sleep(random.uniform(0.01, 0.04))
        if (key == "stuck" and not reached("release")) or random.randrange(20) == 0:
            record("order nak", worker=worker)
            await message.nak(0.1)
        else:
            record("order ack", worker=worker, seq=sequence.stream)
            await message.ack_sync()

    tasks.create_task(produce())
    for worker in range(9):
        tasks.create_task(work(nodes[worker % 3], stream, partial(handle, worker)))


async def start_jobs(tasks: asyncio.TaskGroup, connections: list[Client], nodes: list[JetStreamContext]) -> None:
    """A job is acknowledged, terminated, naked until `max_deliver`, or evicted by the next one on its subject."""
    stream, target = f"{NAME}_JOBS", f"{NAME}_DEAD"
    metadata = {"headwater.dead_letter_stream": target}
    retention = RetentionPolicy.WORK_QUEUE
    await create_stream(nodes[1], stream, subjects=[f"{stream}.>"], retention=retention, max_msgs_per_subject=1)
    await create_consumer(nodes[1], stream, "workers", filter_subject=f"{stream}.*.*", max_deliver=3, metadata=metadata)
    await create_consumer(nodes[1], stream, "idle", filter_subject=f"{stream}.evict", metadata=metadata)

    async def produce() -> None:
        for n in itertools.takewhile(lambda _: not reached("quiet"), itertools.count()):
            kind, payload = ("ack", "term", "fail", "evict")[n % 4], f"job-{n}"
            subject = f"{stream}.evict" if kind == "evict" else f"{stream}.{kind}.{n}"
            seq = await publish(nodes[1], subject, payload)
            record("job published", kind=kind, subject=subject, payload=payload, seq=seq)
            await asyncio.sleep(0.02)
        record("job quiet")

    async def handle(connection: Client, message: Msg) -> None:
        kind, meta, confirmed = message.subject.split(".")[1], message.metadata, False
        with contextlib.suppress(*ERRORS):
            if kind == "ack":
                await message.ack_sync()
                confirmed = True
            elif kind == "term":
                # The SDK's `term` takes no reason.
                await connection.publish(message.reply, b"+TERM cannot parse " + message.data)
            else:
                await message.nak()
        record("job handled", seq=meta.sequence.stream, count=meta.num_delivered, confirmed=confirmed)

    async def collect() -> None:
        await wait_for("target")
        await create_stream(nodes[2], target, duplicate_window=0.1, metadata={"headwater.dead_letters_from": stream})
        await wait_for("read")
        for seq in range((await retry(lambda: nodes[2].stream_info(target))).state.last_seq):
            letter = await retry(partial(nodes[2].get_msg, target, seq + 1))
            record("letter", subject=letter.subject, payload=(letter.data or b"").decode(), headers=letter.headers)
        record("letters read")

    tasks.create_task(produce())
    tasks.create_task(collect())
    for connection, js in zip(connections, nodes, strict=True):
        tasks.create_task(work(js, stream, partial(handle, connection)))


class PinnedBucket:
    """The bucket through one node. The SDK's own reconnect would move to another."""

    def __init__(self, url: str) -> None:
        self.url = url
        self.connection: Client | None = None
        self.bucket: KeyValue | None = None

    async def open(self) -> KeyValue:
        if not self.connection or not self.connection.is_connected:
            self.connection = await nats.connect(self.url, allow_reconnect=False, error_cb=ignore)
            self.bucket = None
        self.bucket = self.bucket or await self.connection.jetstream(timeout=1).key_value(NAME)
        return self.bucket


async def start_reads(tasks: asyncio.TaskGroup, js: JetStreamContext) -> None:
    """Each key is written twice. Each write goes through one node, and is then read through the other two."""
    # The SDK's bucket configuration has no metadata.
    await retry(lambda: js.create_key_value(bucket=NAME, replicas=3, direct=True))
    config = (await retry(lambda: js.stream_info(f"KV_{NAME}"))).config
    await retry(lambda: js.update_stream(config, metadata={"headwater.linearizable_reads": "true"}))
    buckets = [PinnedBucket(url) for url in URLS]

    async def read(node: int, key: str) -> tuple[int | None, str] | None:
        try:
            entry = await (await buckets[node].open()).get(key)
        except KeyNotFoundError:
            return None
        return entry.revision, (entry.value or b"").decode()

    async def write_and_read() -> None:
        for n in itertools.takewhile(lambda _: not reached("quiet"), itertools.count()):
            await asyncio.sleep(0.01)
            key, value, writer = f"k{n // 2}", str(n), n % 3
            try:
                revision = await (await buckets[writer].open()).put(key, value.encode())
            except ERRORS:
                continue
            for node in (writer + 1) % 3, (writer + 2) % 3:
                with contextlib.suppress(*ERRORS):
                    record("get", node=node, key=key, written=(revision, value), read=await read(node, key))

    tasks.create_task(write_and_read())


async def main() -> None:
    connections = [
        await nats.connect(url, max_reconnect_attempts=-1, reconnect_time_wait=0.05, error_cb=ignore) for url in URLS
    ]
    nodes = [connection.jetstream(timeout=1) for connection in connections]
    async with asyncio.TaskGroup() as tasks:
        await start_order(tasks, nodes)
        await start_jobs(tasks, connections, nodes)
        await start_reads(tasks, nodes[0])
        record("started")


if __name__ == "__main__":
    asyncio.run(main())
