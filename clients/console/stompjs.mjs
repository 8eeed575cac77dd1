/**
 * stompjs in Chromium, on a page of another origin than the broker's. It is here because the browser's driver is.
 *
 *     stompjs.mjs     under lib/listening.py, with chromium on the path or in CHROMIUM
 */

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer } from 'node:http';
import { fileURLToPath } from 'node:url';

import { chromium } from 'playwright-core';

const LIBRARY = fileURLToPath(new URL('node_modules/@stomp/stompjs/bundles/stomp.umd.js', import.meta.url));
const PATIENCE_MS = 60_000;

/** Runs in the page, and gives it `connect`. */
function prepare(brokerURL) {
  /** Values in order, each of which can be awaited. */
  const mailbox = () => {
    const { readable, writable } = new TransformStream();
    const [reader, writer] = [readable.getReader(), writable.getWriter()];
    return { put: (value) => writer.write(value), next: async () => (await reader.read()).value };
  };
  globalThis.connect = async (options = {}, user = 'guest') => {
    const [events, messages] = [mailbox(), mailbox()];
    const client = new StompJs.Client({
      brokerURL, connectHeaders: { login: user, passcode: user }, reconnectDelay: 0,
      heartbeatIncoming: 0, heartbeatOutgoing: 0, onConnect: events.put, onStompError: events.put, ...options,
    });
    client.activate();
    const greeting = await events.next();
    const subscribe = (destination, headers) => new Promise((resolve) => {
      client.watchForReceipt(destination, resolve);
      client.subscribe(destination, messages.put, { ...headers, receipt: destination });
    });
    return { client, greeting, subscribe, events, messages };
  };
}

/** Each runs in the page, and must return the value beside it. */
const SCENARIOS = {
  newest_version: [async () => {
    const { client, greeting } = await connect();
    return [greeting.headers.version, client.webSocket.protocol];
  }, ['1.2', 'v12.stomp']],

  text: [async () => {
    const { client, subscribe, messages } = await connect();
    await subscribe('/topic/chat.*');
    client.publish({ destination: '/topic/chat.lobby', body: 'caf\u00e9 \u{1f4ee}', headers: { from: 'a:b\n' } });
    const { body, headers } = await messages.next();
    return [body, headers.from, headers.destination];
  }, ['caf\u00e9 \u{1f4ee}', 'a:b\n', '/topic/chat.lobby']],

  binary: [async () => {
    const { client, subscribe, messages } = await connect();
    await subscribe('/queue/binary');
    const binaryBody = Uint8Array.from({ length: 300_000 }, (_, index) => index % 251);
    client.publish({ destination: '/queue/binary', binaryBody });
    const got = (await messages.next()).binaryBody;
    return [got.length, got.every((byte, index) => byte === binaryBody[index])];
  }, [300_000, true]],

  frames_in_pieces: [async () => {
    const { client, subscribe, messages } = await connect({ splitLargeFrames: true, maxWebSocketChunkSize: 7 });
    await subscribe('/queue/pieces');
    client.publish({ destination: '/queue/pieces', body: 'a frame in many messages' });
    return (await messages.next()).body;
  }, 'a frame in many messages'],

  acknowledgements_and_transactions: [async () => {
    const { client, subscribe, messages } = await connect();
    await subscribe('/queue/work', { ack: 'client', 'prefetch-count': '1' });
    for (const [body, end] of [['lost', 'abort'], ['one', 'commit'], ['two', 'commit']]) {
      const transaction = client.begin();
      client.publish({ destination: '/queue/work', body, headers: { transaction: transaction.id } });
      transaction[end]();
    }
    const seen = [];
    for (const answer of ['nack', 'ack', 'ack']) {
      const message = await messages.next();
      seen.push(`${message.body} ${message.headers.redelivered}`);
      message[answer]();
    }
    return seen;
  }, ['one false', 'one true', 'two false']],

  request_and_reply: [async () => {
    const [asking, serving] = [await connect(), await connect()];
    asking.client.onUnhandledMessage = asking.messages.put;
    await serving.subscribe('/queue/requests');
    asking.client.publish({ destination: '/queue/requests', body: 'a', headers: { 'reply-to': '/temp-queue/answers' } });
    const request = await serving.messages.next();
    serving.client.publish({ destination: request.headers['reply-to'], body: request.body.toUpperCase() });
    return (await asking.messages.next()).body;
  }, 'A'],

  heartbeats: [() => new Promise((resolve) => {
    connect({ heartbeatIncoming: 1000, heartbeatToleranceMultiplier: 60, onHeartbeatReceived: () => resolve(true) });
  }), true],

  refusals: [async () => {
    const { client, events } = await connect();
    client.publish({ destination: '/other/a', body: 'm' });
    return [(await events.next()).headers.message, (await connect({}, 'unknown')).greeting.headers.message];
  }, ['Unknown destination', 'Bad CONNECT']],
};

const site = createServer((_, response) => response.end()).listen(0, '127.0.0.1');
await once(site, 'listening');
const browser = await chromium.launch({
  executablePath: process.env.CHROMIUM ?? '/usr/bin/chromium',
  args: ['--disable-quic', '--no-first-run', '--disable-background-networking', '--disable-component-update', '--disable-sync'],
});
try {
  const page = await browser.newPage();
  await page.goto(`http://127.0.0.1:${site.address().port}/`);
  await page.addScriptTag({ path: LIBRARY });
  await page.evaluate(prepare, process.env.STOMP_WEB_SOCKET);
  for (const [name, [scenario, expected]] of Object.entries(SCENARIOS)) {
    const late = once(AbortSignal.timeout(PATIENCE_MS), 'abort').then(() => `nothing within ${PATIENCE_MS} ms`);
    const got = await Promise.race([page.evaluate(scenario), late]);
    assert.deepEqual(got, expected, `${name}: expected ${JSON.stringify(expected)}, got ${JSON.stringify(got)}`);
    console.log(`ok ${name}`);
  }
} catch (error) {
  console.log(`FAIL ${error.stack}`);
  process.exitCode = 1;
} finally {
  await browser.close();
  site.close();
}
