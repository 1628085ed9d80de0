// What a web application does with nats.js. Each function returns what it saw.
import { jetstream, jetstreamManager } from "@nats-io/jetstream";
import { wsconnect } from "@nats-io/nats-core";

globalThis.application = async (options) => {
  const nc = await wsconnect(options);
  nc.subscribe("echo", { callback: (_, msg) => msg.respond(msg.data) });
  const large = JSON.stringify(Array.from({ length: 100_000 }, (_, n) => n));
  const echoed = (await nc.request("echo", large, { timeout: 30_000 })).string() === large;

  await (await jetstreamManager(nc)).streams.add({ name: "PAGE" });
  const js = jetstream(nc, { timeout: 30_000 });
  // The library sends these in one frame, which is larger than max_payload.
  await Promise.all(Array.from({ length: 200 }, (_, n) => js.publish("PAGE", `${n}`.padEnd(10_000))));
  const read = [];
  for await (const msg of await (await js.consumers.get("PAGE")).fetch({ max_messages: 200 })) {
    read.push(Number(msg.string()));
  }
  await nc.drain();
  return { echoed, read };
};

globalThis.closeOf = (url, text) =>
  new Promise((resolve) => {
    const socket = new WebSocket(url);
    socket.onopen = () => socket.send(text);
    socket.onclose = ({ code, reason, wasClean }) => resolve({ code, reason, wasClean, uses: socket.extensions });
  });
