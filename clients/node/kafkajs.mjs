// KafkaJS with its default settings. It runs under lib/listening.py.

import assert from "node:assert/strict";
import process from "node:process";
import kafkajs from "kafkajs";
import { name, run } from "./scenarios.mjs";

const { CompressionTypes, Kafka, Partitioners, logLevel } = kafkajs;
const client = (options = {}) =>
  new Kafka({ brokers: [process.env.KAFKA_ADDRESS], logLevel: logLevel.NOTHING, ...options });
const login = (username, password = username) => ({ sasl: { mechanism: "plain", username, password } });

async function withProducer(kafka, options, scenario) {
  const producer = kafka.producer({ createPartitioner: Partitioners.DefaultPartitioner, ...options });
  await producer.connect();
  try {
    return await scenario(producer);
  } finally {
    await producer.disconnect();
  }
}

// Reads a topic from its start until `isDone` says so of the records and of the offset that the consumer has passed.
async function consume(topic, isDone) {
  const consumer = client(login("guest")).consumer({ groupId: topic, maxWaitTimeInMs: 100 });
  const records = [];
  await consumer.subscribe({ topic, fromBeginning: true });
  await new Promise((resolve, reject) => {
    consumer.on(consumer.events.END_BATCH_PROCESS, ({ payload }) => isDone(records, +payload.lastOffset) && resolve());
    consumer.run({ eachMessage: async ({ message }) => records.push(message) }).catch(reject);
  });
  await consumer.disconnect();
  return records;
}

async function recordsReturnAsTheyWere() {
  const topic = name("records");
  const message = { key: "k", value: "v".repeat(1000), headers: { a: ["1", "2"] }, timestamp: "1234" };
  await withProducer(client(), {}, (producer) => producer.send({ topic, messages: [message] }));
  await withProducer(client(), { idempotent: true }, (producer) =>
    producer.send({ topic, messages: [message, { value: null }], compression: CompressionTypes.GZIP }),
  );
  const records = await consume(topic, (records) => records.length === 3);
  for (const [offset, record] of records.slice(0, 2).entries()) {
    const { key, value, headers, timestamp } = record;
    assert.deepEqual({ key: `${key}`, value: `${value}`, headers: { a: headers.a.map(String) }, timestamp }, message);
    assert.equal(record.offset, `${offset}`);
  }
  assert.deepEqual([records[2].key, records[2].value], [null, null]);
}

async function consumerPassesAbortedRecordsAtTheEnd() {
  const topic = name("aborted");
  await withProducer(client(), { transactionalId: topic }, async (producer) => {
    for (const end of ["commit", "abort"]) {
      const transaction = await producer.transaction();
      await transaction.send({ topic, messages: [{ value: end }, { value: end }] });
      await transaction[end]();
    }
  });
  const records = await consume(topic, (_, passed) => passed === 3);
  assert.deepEqual(records.map(({ value }) => `${value}`), ["commit", "commit"]);
}

async function refusalsHaveTheirErrors() {
  const send = (producer) => producer.send({ topic: name("refused"), messages: [{ value: "v" }] });
  await assert.rejects(withProducer(client(login("guest", "wrong")), {}, send), /Authentication failed/);
  await assert.rejects(withProducer(client(login("powerless")), {}, send), /Not authorized to access topics/);
}

await run([recordsReturnAsTheyWere, consumerPassesAbortedRecordsAtTheEnd, refusalsHaveTheirErrors]);
