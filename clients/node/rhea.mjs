// rhea, a client of AMQP 1.0, by TCP and by WebSocket. It runs under lib/listening.py.

import assert from "node:assert/strict";
import { on, once } from "node:events";
import process from "node:process";
import rhea from "rhea";
import { WebSocket } from "ws";
import { URI, name, run, withChannel } from "./scenarios.mjs";

const { hostname: host, port, username, password } = new URL(URI);
const WEB_SOCKET = process.env.AMQP_WEB_SOCKET;

async function withConnection(scenario, options = {}) {
  const connection = rhea.create_container().connect({ host, port, username, password, reconnect: false, ...options });
  await once(connection, "connection_open");
  await scenario(connection);
  connection.close();
  await once(connection, "connection_close");
}

async function declare(stem, type = "classic") {
  await withChannel((channel) => channel.assertQueue(name(stem), { arguments: { "x-queue-type": type } }));
  return `/queues/${name(stem)}`;
}

// A link, and a function that waits for its next delivery.
function receive(connection, options) {
  const link = connection.open_receiver(options);
  const events = on(link, "message");
  return [link, async () => (await events.next()).value[0]];
}

// Sends as fast as the broker grants credit, until all are accepted.
async function send(connection, address, messages) {
  const link = connection.open_sender(address);
  const outcomes = on(link, "accepted");
  for (const message of messages) {
    while (!link.sendable()) await once(link, "sendable");
    link.send(message);
  }
  for (const _ of messages) await outcomes.next();
}

async function roundTrip(connection, queue) {
  const large = Buffer.alloc(1 << 20, "0123456");
  const bodies = ["text", { a: [1, null] }, rhea.message.data_section(large), ...Array(3000).keys()];
  const [, next] = receive(connection, queue);
  await send(connection, queue, bodies.map((body) => ({ body, durable: true, application_properties: { a: 1.5 } })));
  for (const body of bodies) {
    const { message } = await next();
    assert.deepEqual([message.body, message.application_properties], [body, { a: 1.5 }]);
  }
}

async function messages_arrive_unchanged_and_in_order() {
  const queue = await declare("order");
  await withConnection((connection) => roundTrip(connection, queue));
}

async function the_same_by_web_socket() {
  const queue = await declare("web");
  const details = rhea.websocket_connect(WebSocket)(WEB_SOCKET, ["binary", "AMQPWSB10", "amqp"]);
  await withConnection((connection) => roundTrip(connection, queue), { connection_details: details });
}

async function credit_outcomes_and_drain() {
  const queue = await declare("credit", "quorum");
  await withConnection(async (connection) => {
    await send(connection, queue, [{ body: "one" }, { body: "two" }]);
    const [link, next] = receive(connection, { source: queue, credit_window: 0, autoaccept: false });
    link.add_credit(1);
    (await next()).delivery.accept();
    link.add_credit(1);
    const { message, delivery } = await next();
    assert.equal(message.body, "two");
    delivery.modified({ delivery_failed: true });
    link.add_credit(5);
    assert.equal((await next()).message.delivery_count, 1);
    link.drain_credit();
    await once(link, "receiver_drained");
  });
}

async function amqplib_answers_to_a_dynamic_source() {
  const queue = await declare("requests");
  await withConnection((connection) => withChannel(async (channel) => {
    const [link, next] = receive(connection, { source: { dynamic: true, capabilities: ["temporary-queue"] } });
    await once(link, "receiver_open");
    const body = rhea.message.data_section(Buffer.from("question"));
    await send(connection, queue, [{ body, reply_to: link.source.address, correlation_id: "7" }]);
    const { content, properties: { replyTo, correlationId } } = await channel.get(name("requests"), { noAck: true });
    channel.sendToQueue(replyTo, Buffer.concat([content, Buffer.from("!")]), { correlationId });
    const { message } = await next();
    assert.deepEqual([String(message.body.content), message.correlation_id], ["question!", "7"]);
  }));
}

async function a_refusal_ends_only_the_link() {
  await withConnection(async (connection) => {
    const [{ sender }] = await once(connection.open_sender("/queues/missing"), "sender_error");
    assert.equal(sender.error.condition, "amqp:not-found");
    await send(connection, await declare("afterwards"), [{ body: "m" }]);
  });
}

await run([
  messages_arrive_unchanged_and_in_order,
  // RabbitMQ's free edition lacks it.
  ...(WEB_SOCKET ? [the_same_by_web_socket] : []),
  credit_outcomes_and_drain,
  amqplib_answers_to_a_dynamic_source,
  a_refusal_ends_only_the_link,
]);
