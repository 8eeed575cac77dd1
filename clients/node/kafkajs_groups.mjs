// Consumer groups and transactions with KafkaJS. It runs under lib/listening.py.

import assert from "node:assert/strict";
import process from "node:process";
import { setTimeout as pause } from "node:timers/promises";
import kafkajs from "kafkajs";
import { name, run, withChannel } from "./scenarios.mjs";

const { Kafka, Partitioners, logLevel } = kafkajs;
const client = (options = {}) =>
  new Kafka({ brokers: [process.env.KAFKA_ADDRESS], logLevel: logLevel.NOTHING, retry: { retries: 20 }, ...options });
const kafka = client();

async function newTopic(stem) {
  const topic = name(stem);
  await withChannel(async (channel) => {
    await channel.assertExchange(topic, "direct", { arguments: { "x-super-stream": true } });
    for (const number of [0, 1]) {
      await channel.assertQueue(`${topic}-${number}`, { arguments: { "x-queue-type": "stream" } });
      await channel.bindQueue(`${topic}-${number}`, topic, `${number}`, { "x-stream-partition-order": number });
    }
  });
  return topic;
}

// The program's timeout ends a wait that is in vain.
async function until(condition) {
  while (!(await condition())) await pause(10);
}

// A member of the group that has its topic's name, with its partitions and the values that it has read.
async function join(topic) {
  const consumer = kafka.consumer({ groupId: topic, heartbeatInterval: 100, maxWaitTimeInMs: 100 });
  const member = { consumer, partitions: [], values: [] };
  consumer.on(consumer.events.GROUP_JOIN, ({ payload }) => (member.partitions = payload.memberAssignment[topic] ?? []));
  await consumer.subscribe({ topic, fromBeginning: true });
  await consumer.run({ eachMessage: async ({ message }) => member.values.push(String(message.value)) });
  return member;
}

async function connected(actor) {
  await actor.connect();
  return actor;
}

const producing = (options) => connected(kafka.producer({ createPartitioner: Partitioners.DefaultPartitioner, ...options }));
const both = (topic, value) => ({ topic, messages: [0, 1].map((partition) => ({ partition, value })) });

async function membersSharePartitionsAndContinue() {
  const [topic, producer, admin] = [await newTopic("shared"), await producing(), await connected(kafka.admin())];
  const members = [await join(topic), await join(topic)];
  await until(() => members.every(({ partitions }) => partitions.length === 1));
  await producer.send(both(topic, "first"));
  await until(async () => (await admin.fetchOffsets({ groupId: topic }))[0]?.partitions.length === 2);
  assert.deepEqual(members.map(({ values }) => values), [["first"], ["first"]]);
  assert.equal((await admin.describeGroups([topic])).groups[0].members.length, 2);
  await Promise.all(members.map(({ consumer }) => consumer.disconnect()));

  await producer.send(both(topic, "second"));
  const next = await join(topic);
  await until(() => next.values.length >= 2);
  assert.deepEqual(next.values, ["second", "second"]);
  await next.consumer.disconnect();
  assert.ok((await admin.listGroups()).groups.some(({ groupId }) => groupId === topic));
  await admin.deleteGroups([topic]);
  assert.deepEqual(await admin.fetchOffsets({ groupId: topic }), []);
  await Promise.all([producer.disconnect(), admin.disconnect()]);
}

async function transactionsCommitAndAbort() {
  const [topic, admin] = [await newTopic("transactional"), await connected(kafka.admin())];
  const producer = await producing({ transactionalId: topic, idempotent: true, maxInFlightRequests: 1 });
  for (const [offset, end] of ["abort", "commit", "abort"].entries()) {
    const transaction = await producer.transaction();
    await transaction.send(both(topic, end));
    await transaction.sendOffsets({ consumerGroupId: "copy", topics: [{ topic, partitions: [{ partition: 0, offset: `${offset}` }] }] });
    await transaction[end]();
  }
  const member = await join(topic);
  await until(() => member.values.length >= 2);
  assert.deepEqual(member.values, ["commit", "commit"]);
  assert.equal((await admin.fetchOffsets({ groupId: "copy" }))[0].partitions[0].offset, "1");
  await Promise.all([member.consumer, producer, admin].map((actor) => actor.disconnect()));
}

async function userWithoutPermissionsSeesNoGroup() {
  const sasl = { mechanism: "plain", username: "powerless", password: "powerless" };
  const admin = await connected(client({ sasl, retry: { retries: 0 } }).admin());
  assert.deepEqual((await admin.listGroups()).groups, []);
  await assert.rejects(admin.describeGroups(["forbidden"]), /Failed to find group coordinator/);
  await admin.disconnect();
}

await run([membersSharePartitionsAndContinue, transactionsCommitAndAbort, userWithoutPermissionsSeesNoGroup]);
