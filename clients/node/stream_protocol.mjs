// RabbitMQ's JavaScript client of the stream protocol, and amqplib on the same streams. It runs under lib/listening.py.

import assert from "node:assert/strict";
import process from "node:process";
import rabbit from "rabbitmq-stream-js-client";
import { run, until, withChannel } from "./scenarios.mjs";

const { Offset } = rabbit;
const [hostname, port] = process.env.STREAM_ADDRESS.split(":");
const GZIP = 1;

const connect = (username = "guest", options = {}) =>
  rabbit.connect({ hostname, port: Number(port), username, password: username, vhost: "/", ...options });
const numbers = (from, to) => Array.from({ length: to - from }, (_, index) => String(from + index));
const contents = (messages) => messages.map((message) => message.content.toString());

async function withStream(stream, scenario) {
  const client = await connect();
  await client.createStream({ stream, arguments: { "max-length-bytes": 1e9 } });
  await scenario(client);
  await client.close();
}

// Returns the first messages of a new consumer, and the consumer.
async function consume(client, options, count) {
  const messages = [];
  const consumer = await client.declareConsumer({ offset: Offset.first(), ...options }, (it) => void messages.push(it));
  await until(() => messages.length >= count, `${count} messages have arrived`);
  return [messages, consumer];
}

const confirmsAndOffsets = () =>
  withStream("plain", async (client) => {
    const [publisher, confirmed] = [await client.declarePublisher({ stream: "plain", publisherRef: "w" }), []];
    publisher.on("publish_confirm", (_, ids) => confirmed.push(...ids));
    for (const text of numbers(0, 500)) await publisher.send(Buffer.from(text));
    await until(() => confirmed.length === 500, "all are confirmed");
    // The library repeats its last publishing id for a sub-entry, so that needs a publisher without a name.
    const packing = await client.declarePublisher({ stream: "plain" });
    await packing.sendSubEntries(numbers(500, 510).map((text) => ({ content: Buffer.from(text) })), GZIP);
    assert.equal(await publisher.getLastPublishingId(), 500n);
    const options = { stream: "plain", consumerRef: "app", offset: Offset.offset(5n) };
    const [messages, consumer] = await consume(client, options, 505);
    assert.deepEqual(contents(messages), numbers(5, 510));
    assert.deepEqual(messages.map((message) => String(message.offset)), numbers(5, 510));
    await consumer.storeOffset(509n);
    assert.equal(await consumer.queryOffset(), 509n);
    assert.equal((await client.streamStatsRequest("plain")).committedChunkId, 509n);
  });

const filters = () =>
  withStream("filtered", async (client) => {
    const publisher = await client.declarePublisher({ stream: "filtered" }, (it) => it.applicationProperties?.colour);
    for (const colour of ["red", "blue", undefined, "red"]) {
      await publisher.send(Buffer.from(colour ?? "none"), colour && { applicationProperties: { colour } });
    }
    const filter = { values: ["red"], matchUnfiltered: true, postFilterFunc: () => true };
    const [messages] = await consume(client, { stream: "filtered", filter }, 3);
    assert.deepEqual(contents(messages), ["red", "none", "red"]);
    assert.deepEqual([messages[2].offset, messages[2].applicationProperties], [3n, { colour: "red" }]);
  });

const messagesOfAmqp = () =>
  withStream("mixed", async (client) => {
    await withChannel(async (channel) => {
      channel.sendToQueue("mixed", Buffer.from("bare"));
      channel.sendToQueue("mixed", Buffer.from("rich"), { persistent: true, messageId: "id", headers: { k: "v" } });
      await channel.waitForConfirms();
    });
    const [messages] = await consume(client, { stream: "mixed" }, 2);
    assert.deepEqual(contents(messages), ["bare", "rich"]);
    assert.deepEqual([messages[1].messageProperties.messageId, messages[1].applicationProperties], ["id", { k: "v" }]);
  });

async function superStream() {
  const [client, received] = [await connect(), []];
  await client.createSuperStream({ streamName: "orders" }, undefined, 3);
  const partitions = await client.queryPartitions({ superStream: "orders" });
  assert.deepEqual(partitions, ["orders-0", "orders-1", "orders-2"]);
  assert.deepEqual(await client.routeQuery({ routingKey: "1", superStream: "orders" }), ["orders-1"]);
  const publisher = await client.declareSuperStreamPublisher({ superStream: "orders" }, String);
  for (const text of numbers(0, 30)) await publisher.send(Buffer.from(text), {});
  await client.declareSuperStreamConsumer({ superStream: "orders" }, (message) => void received.push(message));
  await until(() => received.length >= 30, "all have arrived");
  assert.deepEqual(contents(received).sort(), numbers(0, 30).sort());
  await client.close();
}

async function refusals() {
  const client = await connect("powerless");
  await assert.rejects(client.createStream({ stream: "forbidden" }), /code 16/);
  await assert.rejects(client.declarePublisher({ stream: "plain" }), /not found on any node/);
  await client.close();
}

// The library would end the program if the broker sent Close.
async function closedByOperator() {
  let isClosed = false;
  await connect("guest", { connectionName: "doomed", listeners: { connection_closed: () => (isClosed = true) } });
  const call = (method, path) =>
    fetch(`http://${process.env.HTTP_ADDRESS}/api/stream/connections/%2f${path}`, {
      method,
      headers: { authorization: `Basic ${btoa("guest:guest")}` },
    });
  const doomed = (await (await call("GET", "")).json()).find((row) => row.user_provided_name === "doomed");
  assert.equal((await call("DELETE", `/${encodeURIComponent(doomed.name)}`)).status, 204);
  await until(() => isClosed, "the connection has ended");
}

await run([confirmsAndOffsets, filters, messagesOfAmqp, superStream, refusals, closedByOperator]);
// The timer of the last connection's heartbeats still runs.
process.exit(0);
