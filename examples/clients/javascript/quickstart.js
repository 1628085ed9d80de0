// Subscribes, pulls, watches a key and reads an object with nats.js.
import { AckPolicy, jetstream } from "@nats-io/jetstream";
import { Kvm } from "@nats-io/kv";
import { Objm } from "@nats-io/obj";
import { connect, createInbox } from "@nats-io/transport-node";

const name = "quickstart-javascript";

function expect(step, got, want) {
  if (got !== want) {
    throw new Error(`${step}: got "${got.slice(0, 40)}", want "${want.slice(0, 40)}"`);
  }
  console.log(`${step}: ok`);
}

const nc = await connect({ servers: process.env.NATS_URL ?? "nats://127.0.0.1:4222" });
const js = jetstream(nc);
const jsm = await js.jetstreamManager();

await jsm.streams.add({ name, subjects: [`${name}.>`], num_replicas: 3 });
await js.publish(`${name}.orders`, "one book");

const info = await jsm.consumers.add(name, { deliver_subject: createInbox(), ack_policy: AckPolicy.Explicit });
const subscriber = await js.consumers.getPushConsumer(name, info.name);
for await (const msg of await subscriber.consume()) {
  expect("subscribe", msg.string(), "one book");
  await msg.ackAck();
  break;
}

await jsm.consumers.add(name, { durable_name: "worker", ack_policy: AckPolicy.Explicit });
const worker = await js.consumers.get(name, "worker");
const msg = await worker.next();
expect("pull", msg.string(), "one book");
await msg.ackAck();

const kv = await new Kvm(js).create(name, { replicas: 3 });
await kv.put("color", "red");
const entries = (await kv.watch({ key: "color" }))[Symbol.asyncIterator]();
expect("watch current", (await entries.next()).value.string(), "red");
await kv.put("color", "blue");
expect("watch update", (await entries.next()).value.string(), "blue");
await entries.return();

const store = await new Objm(js).create(name, { replicas: 3 });
const report = "0123456789".repeat(500_000);
await store.putBlob({ name: "report" }, new TextEncoder().encode(report));
expect("object get", new TextDecoder().decode(await store.getBlob("report")), report);

await jsm.streams.delete(name);
await kv.destroy();
await store.destroy();
await nc.close();
