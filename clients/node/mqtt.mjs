// mqtt.js, which most browsers and Node-RED speak MQTT with, by TCP and by WebSocket.

import assert from "node:assert/strict";
import { once } from "node:events";
import process from "node:process";
import mqtt from "mqtt";
import { name, run, until } from "./scenarios.mjs";

const { MQTT_ADDRESS: ADDRESS, MQTT_WEB_SOCKET: WEB_SOCKET } = process.env;
const URLS = [`mqtt://${ADDRESS}`, WEB_SOCKET];
const LOGIN = { username: "guest", password: "guest", reconnectPeriod: 0 };

// A client that keeps what arrives.
async function connect(url, options = {}) {
  const client = await mqtt.connectAsync(url, { ...LOGIN, clientId: name("client"), ...options }, false);
  client.arrived = [];
  client.on("message", (topic, payload, packet) => client.arrived.push({ topic, body: payload.toString(), packet }));
  return client;
}

async function everyQosInEveryVersion() {
  for (const url of URLS) {
    for (const [protocolVersion, protocolId] of [[3, "MQIsdp"], [4, "MQTT"], [5, "MQTT"]]) {
      const client = await connect(url, { protocolVersion, protocolId });
      const granted = await client.subscribeAsync("js/#", { qos: 2 });
      assert.equal(granted[0].qos, 2);
      const sent = Array.from({ length: 30 }, (_, number) => ({ topic: `js/${number % 4}`, body: `${number}`, qos: number % 3 }));
      await Promise.all(sent.map(({ topic, body, qos }) => client.publishAsync(topic, body, { qos })));
      await until(() => client.arrived.length === sent.length, `messages of version ${protocolVersion} by ${url}`);
      const got = client.arrived.map(({ topic, body, packet: { qos } }) => ({ topic, body, qos }));
      const byNumber = (one, other) => one.body - other.body;
      assert.deepEqual(got.sort(byNumber), sent);
      await client.endAsync();
    }
  }
}

async function sessionsGoOn() {
  const [url] = URLS;
  const options = { clientId: name("sleeper"), clean: false, protocolVersion: 5, properties: { sessionExpiryInterval: 60 } };
  const sleeper = await connect(url, options);
  await sleeper.subscribeAsync("session", { qos: 1 });
  await sleeper.endAsync();
  const other = await connect(url);
  for (const body of ["1", "2", "3"]) await other.publishAsync("session", body, { qos: 1 });
  // Its messages may come before the promise of the connection is kept.
  const client = mqtt.connect(url, { ...LOGIN, ...options });
  const arrived = [];
  client.on("message", (_, payload) => arrived.push(payload.toString()));
  const [{ sessionPresent }] = await once(client, "connect");
  assert.ok(sessionPresent);
  await until(() => arrived.length === 3, "messages that were missed");
  assert.deepEqual(arrived, ["1", "2", "3"]);
  await Promise.all([client.endAsync(), other.endAsync()]);
}

async function propertiesAndAliases() {
  const [url] = URLS;
  const client = await connect(url, { protocolVersion: 5, autoAssignTopicAlias: true, properties: { topicAliasMaximum: 4 } });
  await client.subscribeAsync("requests/+", { qos: 1, properties: { subscriptionIdentifier: 7 } });
  const properties = { contentType: "text/plain", responseTopic: "answers/1", correlationData: Buffer.from([0, 255]), userProperties: { unit: ["C", "K"] } };
  for (let number = 0; number < 3; number += 1) await client.publishAsync("requests/a", `${number}`, { qos: 1, properties: { ...properties } });
  await until(() => client.arrived.length === 3, "three requests");
  for (const { topic, packet } of client.arrived) {
    assert.equal(topic, "requests/a");
    const { contentType, responseTopic, correlationData, userProperties, subscriptionIdentifier } = packet.properties;
    assert.deepEqual({ contentType, responseTopic, correlationData, userProperties: { ...userProperties } }, properties);
    assert.equal(subscriptionIdentifier, 7);
  }
  await client.endAsync();
}

async function manySubscriptionsAreRenewedInOnePacket() {
  const client = await connect(URLS[0], { protocolVersion: 4, reconnectPeriod: 10 });
  const topics = Array.from({ length: 1200 }, (_, number) => `many/${number}`);
  for (let at = 0; at < topics.length; at += 100) await client.subscribeAsync(topics.slice(at, at + 100));
  const renewed = new Promise((resolve) => client.on("packetreceive", ({ cmd, granted }) => cmd === "suback" && resolve(granted.length)));
  client.stream.destroy();
  assert.equal(await renewed, topics.length);
  await client.endAsync();
}

async function refusals() {
  await assert.rejects(connect(URLS[0], { protocolVersion: 5, password: "wrong" }), /Bad User Name or Password/i);
  await assert.rejects(connect(URLS[1], { protocolVersion: 4, password: "wrong" }), /Bad username or password/i);
}

await run([everyQosInEveryVersion, sessionsGoOn, propertiesAndAliases, manySubscriptionsAreRenewedInOnePacket, refusals]);
