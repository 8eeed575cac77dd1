/** A broker for the checks of the console, on free ports and with an empty data directory, and calls of its HTTP API. */

import { execFile, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtemp, rm, writeFile } from 'node:fs/promises';
import { connect, createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import { setTimeout } from 'node:timers/promises';
import { promisify } from 'node:util';

export async function freePort() {
  const server = createServer().listen(0, '127.0.0.1');
  await once(server, 'listening');
  const { port } = server.address();
  server.close();
  return port;
}

const number = (value, bytes) => Buffer.from(value.toString(16).padStart(2 * bytes, '0'), 'hex');
const text = (value) => Buffer.concat([number(value.length, 2), Buffer.from(value)]);

/** Sends version 0 of a Kafka request about a group, and returns the response. */
async function askKafka(port, group, [key, ...fields]) {
  const socket = connect(port, '127.0.0.1');
  const request = Buffer.concat([number(key, 2), number(0, 6), text(group), text(group), ...fields]);
  socket.write(Buffer.concat([number(request.length, 4), request]));
  const [response] = await once(socket, 'data');
  socket.destroy();
  return response;
}

export class Broker {
  constructor(binary, directory, port, settings) {
    Object.assign(this, { binary, directory, port, settings, url: `http://127.0.0.1:${port}/` });
  }

  /** Starts one, with `settings` from the environment. */
  static async start(binary, settings = {}) {
    const broker = new Broker(binary, await mkdtemp(join(tmpdir(), 'posthouse-console-')), await freePort(), settings);
    await broker.run();
    return broker;
  }

  /** Starts the nodes of a cluster. */
  static async startCluster(binary, count, settings = {}) {
    const directory = await mkdtemp(join(tmpdir(), 'posthouse-console-'));
    const secret = join(directory, 'secret');
    await writeFile(secret, 'a secret that all nodes have', { mode: 0o600 });
    const addresses = await Promise.all(Array.from({ length: count }, async () => `127.0.0.1:${await freePort()}`));
    const nodes = await Promise.all(addresses.map((address) => Broker.start(binary, {
      ...settings, POSTHOUSE__CLUSTER__LISTEN: address, POSTHOUSE__CLUSTER__PEERS: addresses.join(), POSTHOUSE__CLUSTER__SECRET_FILE: secret })));
    await rm(directory, { recursive: true });
    return nodes;
  }

  async run() {
    const options = ['--data-dir', this.directory, '--amqp', '127.0.0.1:0', '--mqtt', '127.0.0.1:0', '--web-mqtt', 'off', '--http', `127.0.0.1:${this.port}`, '--metrics', 'off', '--kafka', '127.0.0.1:0'];
    this.process = spawn(this.binary, ['serve', ...options], {
      stdio: ['ignore', 'pipe', 'ignore'], env: { ...process.env, ...this.settings } });
    const addresses = {};
    for await (const line of createInterface({ input: this.process.stdout })) {
      const [, protocol, address] = /^listening for (.+) on (.+)$/.exec(line) ?? [];
      addresses[protocol] = address;
      this.amqp = `amqp://guest:guest@${addresses['AMQP 0-9-1']}/`;
      this.mqtt = `mqtt://${addresses.MQTT}`;
      this.kafka = addresses.Kafka;
      if (protocol === 'HTTP') return;
    }
    throw new Error('the broker did not start');
  }

  async stop() {
    this.process.kill('SIGTERM');
    await once(this.process, 'exit');
  }

  async remove() {
    await this.stop();
    await rm(this.directory, { recursive: true });
  }

  /** Publishes or consumes by MQTT, with a command such as `pub`. */
  async device(command, ...options) {
    await promisify(execFile)(this.binary, [command, this.mqtt, ...options]);
  }

  /** A device that stays connected by MQTT: its process, once the broker knows it. */
  async connect(client, ...options) {
    const device = spawn(this.binary, ['sub', this.mqtt, '-i', client, '-t', 'x', ...options], { stdio: 'ignore' });
    while (!(await this.#knows(client))) {
      if (device.exitCode !== null) throw new Error(`${client} ended with ${device.exitCode}`);
      await setTimeout(50);
    }
    return device;
  }

  /** Connects by MQTT, and vanishes without a word. */
  async vanish(client) {
    (await this.connect(client)).kill('SIGKILL');
    while (await this.#knows(client)) await setTimeout(50);
  }

  /** Gives a consumer group an offset in a topic and a member, by version 0 of Kafka's requests. */
  async joinGroup(group, topic) {
    const offsetCommit = [8, number(1, 4), text(topic), number(1, 4), number(0, 4), number(0, 8), text('')];
    const join = [11, number(1_800_000, 4), text(''), text('consumer'), number(1, 4), text('range'), number(0, 4)];
    for (const request of [offsetCommit, join]) await this.#askCoordinator(group, request);
  }

  /** Makes the members of a consumer group leave. */
  async emptyGroup(group) {
    const { members } = await this.call('GET', `consumer-groups/%2F/${encodeURIComponent(group)}`);
    const leaveGroup = 13;
    for (const { id } of members) await this.#askCoordinator(group, [leaveGroup, text(id)]);
  }

  async #askCoordinator(group, request) {
    const findCoordinator = [10];
    const found = await askKafka(this.kafka.split(':')[1], group, findCoordinator);
    await askKafka(found.readInt32BE(found.length - 4), group, request);
  }

  async #knows(client) {
    return (await this.call('GET', 'mqtt/connections')).some(({ client_id: id }) => id === client);
  }

  /** Calls the HTTP API, as a tool does. */
  async call(method, path, body) {
    const response = await fetch(`${this.url}api/${path}`, {
      method,
      headers: { authorization: `Basic ${btoa('guest:guest')}`, 'content-type': 'application/json' },
      body: body && JSON.stringify(body),
    });
    const text = await response.text();
    if (!response.ok) throw new Error(`${method} ${path}: ${response.status} ${text}`);
    return text && JSON.parse(text);
  }
}
