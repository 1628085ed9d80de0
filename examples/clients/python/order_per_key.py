"""Four workers share one consumer, and each customer's events are still handled in order."""

import asyncio
import os
import random

import nats
from nats.js import JetStreamContext
from nats.js.api import AckPolicy, ConsumerConfig

STREAM = "CUSTOMERS"


async def work(js: JetStreamContext, worker: int) -> None:
    subscription = await js.pull_subscribe_bind("workers", STREAM)
    while True:
        try:
            [msg] = await subscription.fetch(1, timeout=1)
        except TimeoutError:
            if (await subscription.consumer_info()).num_pending == 0:
                return
            continue
        await asyncio.sleep(random.uniform(0, 0.1))  # The work takes a varying time.
        _, customer, event = msg.subject.split(".")
        print(f"worker {worker}: {customer} {event}")
        await msg.ack_sync(timeout=5)  # The ack releases the customer's next event.


async def main() -> None:
    async with await nats.connect(os.environ.get("NATS_URL", "nats://127.0.0.1:4222")) as nc:
        js = nc.jetstream()
        await js.add_stream(name=STREAM, subjects=["customers.>"], num_replicas=3)
        # The key is the second token of customers.CUSTOMER.EVENT.
        metadata = {"headwater.order_key": "2"}
        config = ConsumerConfig(durable_name="workers", ack_policy=AckPolicy.EXPLICIT, metadata=metadata)
        await js.add_consumer(STREAM, config)

        for customer in "ada", "bob", "cy":
            for event in "created", "paid", "shipped":
                await js.publish(f"customers.{customer}.{event}")

        await asyncio.gather(*(work(js, worker) for worker in range(1, 5)))
        await js.delete_stream(STREAM)


if __name__ == "__main__":
    asyncio.run(main())
