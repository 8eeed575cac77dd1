/** A broker for the checks of the console, on free ports and with an empty data directory, and calls of its HTTP API. */

import { execFile, spawn } from 'node:child_process';
import { randomInt } from 'node:crypto';
import { once } from 'node:events';
import { mkdtemp, rm, writeFile } from 'node:fs/promises';
import { connect, createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import { finished } from 'node:stream/promises';
import { setTimeout } from 'node:timers/promises';
import { promisify } from 'node:util';

/** Above 10080, the highest port that browsers refuse, and below the ports that the system hands out. */
const PORTS = [10_081, 32_768];
const PORT_ATTEMPTS = 1_000;
/** How many characters of its log explain why a broker did not start. */
const LOG_TAIL = 2_000;

/** Returns a server that listens on the address, or null if the address is in use. */
async function occupy(address) {
  const server = createServer().listen(address);
  try {
    await once(server, 'listening');
    return server;
  } catch (problem) {
    if (problem.code === 'EADDRINUSE') return null;
    throw problem;
  }
}

/**
 * Returns a port of the loopback interface that stays free until this program ends.
 *
 * A name in the abstract namespace of Unix sockets reserves the port, as in `free_ports` of ../lib/brokers.py.
 */
export async function freePort() {
  for (let attempt = 0; attempt < PORT_ATTEMPTS; attempt += 1) {
    const port = randomInt(...PORTS);
    const reservation = await occupy({ path: `\0posthouse-test-port-${port}` });
    reservation?.unref();
    const probe = reservation && await occupy({ host: '127.0.0.1', port });
    if (probe) {
      await once(probe.close(), 'close');
      return port;
    }
  }
  throw new Error(`found no free port in ${PORT_ATTEMPTS} attempts`);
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
    const [broker] = await Broker.#startTogether(binary, [settings]);
    return broker;
  }

  /** Starts the nodes of a cluster. */
  static async startCluster(binary, count, settings = {}) {
    const directory = await mkdtemp(join(tmpdir(), 'posthouse-console-'));
    const secret = join(directory, 'secret');
    try {
      await writeFile(secret, 'a secret that all nodes have', { mode: 0o600 });
      const addresses = await Promise.all(Array.from({ length: count }, async () => `127.0.0.1:${await freePort()}`));
      return await Broker.#startTogether(binary, addresses.map((address) => ({
        ...settings, POSTHOUSE__CLUSTER__LISTEN: address, POSTHOUSE__CLUSTER__PEERS: addresses.join(), POSTHOUSE__CLUSTER__SECRET_FILE: secret })));
    } finally {
      await rm(directory, { recursive: true });
    }
  }

  /** Starts a broker for each set of settings. If one fails, all are removed, as they would keep this program alive. */
  static async #startTogether(binary, settingsOfEach) {
    const brokers = await Promise.all(settingsOfEach.map(async (settings) => (
      new Broker(binary, await mkdtemp(join(tmpdir(), 'posthouse-console-')), await freePort(), settings))));
    try {
      await Promise.all(brokers.map((broker) => broker.run()));
      return brokers;
    } catch (problem) {
      await Promise.all(brokers.map((broker) => broker.remove()));
      throw problem;
    }
  }

  async run() {
    const options = ['--data-dir', this.directory, '--amqp', '127.0.0.1:0', '--mqtt', '127.0.0.1:0', '--web-mqtt', 'off', '--http', `127.0.0.1:${this.port}`, '--metrics', 'off', '--kafka', '127.0.0.1:0'];
    this.process = spawn(this.binary, ['serve', ...options], {
      stdio: ['ignore', 'pipe', 'pipe'], env: { ...process.env, ...this.settings } });
    let log = '';
    const errors = this.process.stderr.setEncoding('utf8').on('data', (more) => { log = (log + more).slice(-LOG_TAIL); });
    const addresses = {};
    for await (const line of createInterface({ input: this.process.stdout })) {
      const [, protocol, address] = /^listening for (.+) on (.+)$/.exec(line) ?? [];
      addresses[protocol] = address;
      this.amqp = `amqp://guest:guest@${addresses['AMQP 0-9-1']}/`;
      this.mqtt = `mqtt://${addresses.MQTT}`;
      this.kafka = addresses.Kafka;
      if (protocol === 'HTTP') return;
    }
    await finished(errors);
    throw new Error(`the broker did not start; its log ends:\n${log}`);
  }

  async stop() {
    // No signal is sent to a process that has already exited.
    if (this.process.kill('SIGTERM')) await once(this.process, 'exit');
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
