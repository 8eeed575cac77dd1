/** What someone sees who opens the console of a new broker: where programs connect, and how to see a first message. */

import { html } from '../html.js';
import { has, session } from '../store.js';
import { rich, t } from '../text.js';
import { Facts } from './widgets/parts.js';

/** Listeners for programs: what they are called, and how their addresses begin. @type {Record<string, [string, string]>} */
const PROTOCOLS = {
  amqp: ['AMQP 0-9-1', 'amqp://'], 'amqp/ssl': ['AMQP 0-9-1, TLS', 'amqps://'], mqtt: ['MQTT', 'mqtt://'], 'mqtt/ssl': ['MQTT, TLS', 'mqtts://'],
  openwire: ['OpenWire', 'tcp://'], 'openwire/ssl': ['OpenWire, TLS', 'ssl://'],
};

/** Its addresses have no login, and `pub` and `sub` do not speak it. @param {{protocol: string}} listener */
const isOfActiveMq = ({ protocol }) => protocol.startsWith('openwire');

/** The address of a listener, on the host by which this page was found. @param {{protocol: string, port: number}} listener */
function addressOf({ protocol, port }) {
  const user = session.get()?.user ?? 'guest';
  const password = user === 'guest' ? 'guest' : t('PASSWORD');
  const login = isOfActiveMq({ protocol }) ? '' : `${encodeURIComponent(user)}:${password}@`;
  return `${PROTOCOLS[protocol]?.[1]}${login}${location.hostname}:${port}`;
}

/** @param {{listeners: any[]}} props `listeners`: none for those who may not see them. */
export function FirstSteps({ listeners }) {
  const known = listeners.filter(({ protocol, port }) => PROTOCOLS[protocol] && port);
  const first = known.find((listener) => !isOfActiveMq(listener));
  return html`
    <section class="stack first">
      <h2>${t('This broker is empty.')}</h2>
      ${first && html`
        <div class="columns steps">
          <div class="stack">
            <h3>${t('Connect a program')}</h3>
            <p class="soft">${t('Clients for RabbitMQ and for MQTT work as they are.')}</p>
            <${Facts} of=${known.map((listener) => [PROTOCOLS[listener.protocol]?.[0], html`<code>${addressOf(listener)}</code>`])} />
          </div>
          <div class="stack">
            <h3>${t('See a first message')}</h3>
            <p class="soft">${t('In two shells: the first prints what the second publishes.')}</p>
            <pre>posthouse sub ${addressOf(first)} -t news</pre>
            <pre>posthouse pub ${addressOf(first)} -t news -m Hello</pre>
          </div>
        </div>`}
      <p>${has('administrator')
        ? rich('You can also {create}, or {import} from RabbitMQ.', {
          create: html`<a href="#/queues">${t('create a queue')}</a>`, import: html`<a href="#/definitions">${t('import definitions')}</a>` })
        : rich('You can also {create}.', { create: html`<a href="#/queues">${t('create a queue')}</a>` })}</p>
    </section>`;
}
