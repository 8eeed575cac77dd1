/** What has happened in the broker: who connected, logged in, and created, changed or deleted something; and the last lines of its log. */

import { refine } from '../../address.js';
import { follow, get } from '../../api.js';
import { writeJson } from '../../exact.js';
import { moment, time } from '../../format.js';
import { html, onValue, useEffect, useRef, useState } from '../../html.js';
import { useLive } from '../../live.js';
import { session } from '../../store.js';
import { t } from '../../text.js';
import { exchangeName } from '../../ui/widgets/links.js';
import { Empty, Facts, Failure, Head, Pending, Tabs, tableText, valueText } from '../../ui/widgets/parts.js';
import { Table, columns } from '../../ui/widgets/table.js';

/** Events that are shown, events that can be searched, and lines of the log. */
const SHOWN_MAX = 200;
const KEPT_MAX = 10_000;
const LINES_MAX = 500;

/** Events that come together are drawn together. */
const DRAW_MS = 100;

/** Fields that are shown apart. */
const APART = ['name', 'user_who_performed_action', 'user', 'timestamp_in_ms', 'vhost'];

/** Events of clients that come and go, which are most. Sessions of MQTT clients are queues with bindings. */
const OF_CLIENTS = /^(connection|channel|consumer|user\.authentication)\./;
const OF_SESSIONS = /^mqtt-subscription-/;

/**
 * @typedef {object} BrokerEvent
 * @property {string} id
 * @property {string} event
 * @property {number} at
 * @property {Record<string, any>} fields
 * @property {string} client What the client calls itself.
 * @property {string} text What a filter looks at.
 */

/** What clients call themselves, by the number of their connection. */
class Clients {
  #names = /** @type {Map<string, string>} */ (new Map());

  /** The name of the client that caused an event, which is in the event of its connection only. @param {BrokerEvent} event */
  nameOf({ event, fields: { client_properties: client, channel, pid = channel } }) {
    const [connection = ''] = String(pid ?? '').split('.');
    if (event === 'connection.created') this.#names.set(connection, client?.connection_name ?? client?.client_id ?? '');
    const name = this.#names.get(connection) ?? '';
    if (event === 'connection.closed') this.#names.delete(connection);
    return name;
  }
}

/** @param {{wanted: string, node: string}} props */
function Log({ wanted, node }) {
  const live = useLive(() => get('logs', { count: LINES_MAX, node }), [node]);
  if (!live.data) return html`<${Pending} of=${live} />`;
  const lines = live.data.filter((/** @type {string} */ line) => line.toLowerCase().includes(wanted.toLowerCase()));
  // The latest is what one looks for.
  return html`<pre class="log" tabindex="0" aria-label=${t('Log')}>${lines.reverse().join('\n')}</pre>`;
}

/**
 * All events that the broker remembers, oldest first, and those that follow. None is missed while there is no connection.
 * @returns {{events: BrokerEvent[], error: Error | undefined}}
 */
function useEvents() {
  const events = useRef(/** @type {BrokerEvent[]} */ ([]));
  const [, draw] = useState('');
  const [error, setError] = useState(/** @type {Error | undefined} */ (undefined));
  useEffect(() => {
    const ending = new AbortController();
    let drawing = 0;
    const clients = new Clients();
    const take = (/** @type {any} */ event, /** @type {string} */ id) => {
      const client = clients.nameOf(event);
      events.current.push({ ...event, id, client, text: writeJson({ client, ...event }).toLowerCase() });
      if (events.current.length > KEPT_MAX) events.current.splice(0, KEPT_MAX / 10);
      drawing ||= setTimeout(() => {
        drawing = 0;
        draw(id);
      }, DRAW_MS);
    };
    const fail = (/** @type {Error} */ problem) => ending.signal.aborted || setError(problem);
    follow((last) => `events?after=${last || 0}`, take, ending.signal).catch(fail);
    return () => {
      ending.abort();
      clearTimeout(drawing);
    };
  }, []);
  return { events: events.current, error };
}

/** In one line, and under each other when the user opens it. @param {{event: BrokerEvent}} props */
function Details({ event: { fields } }) {
  const [isOpen, setOpen] = useState(false);
  const others = Object.entries(fields).filter(([name]) => !APART.includes(name));
  if (!others.length) return null;
  return html`
    <details class="more small" onToggle=${(/** @type {any} */ event) => setOpen(event.target.open)}>
      <summary>${tableText(Object.fromEntries(others))}</summary>
      ${isOpen && html`<${Facts} of=${others.map(([name, value]) => [name, valueText(value)])} />`}
    </details>`;
}

/** Its key, which may be broken between words. @param {BrokerEvent} event */
const key = ({ event }) => html`<code>${event.split('.').map((word, at) => html`${at > 0 && html`<wbr />.`}${word}`)}</code>`;

/** Whether a client has caused it by coming or going. @param {BrokerEvent} event */
const isOfClients = ({ event, fields: { name, destination_name: to } }) => OF_CLIENTS.test(event) || OF_SESSIONS.test(to ?? name ?? '');

/** What it is about. Connections have long names, of which the client's part says enough. @param {BrokerEvent} event */
function subject({ event, fields }) {
  const { name, vhost, client_properties: client, source_name: source, destination_name: to, routing_key: key, queue, user } = fields;
  const host = html`<span class="soft small">${vhost}</span>`;
  if (event.startsWith('binding.')) return html`${exchangeName(source)} → ${to} ${host}<div class="soft small">${key}</div>`;
  const [address] = (name ?? queue ?? user ?? '').split(' -> ');
  const given = client?.connection_name ?? client?.client_id;
  return html`${given ?? address} ${host}${given && html`<div class="soft small">${address}</div>`}`;
}

/** Who has done it; nobody where the broker acts by itself. @param {BrokerEvent} event */
const actor = ({ event, client, fields: { user_who_performed_action: actor, user } }) => html`
  ${actor && actor !== 'rmq-internal' ? actor : user ?? ''}
  ${client && !event.startsWith('connection.') && html`<div class="soft small">${client}</div>`}`;

/** @param {{wanted: string, only: string}} props */
function Happening({ wanted, only }) {
  const { events, error } = useEvents();
  // As it is written within JSON.
  const text = writeJson(wanted.toLowerCase()).slice(1, -1);
  const isWanted = (/** @type {BrokerEvent} */ event) => (!only || (only === 'clients') === isOfClients(event)) && event.text.includes(text);
  const found = events.filter(isWanted);
  const shown = found.slice(-SHOWN_MAX).reverse();
  return html`
    <${Failure} error=${error} />
    ${!shown.length ? !error && html`
      <${Empty} title=${events.length ? t('No event matches.') : t('Nothing has happened yet.')}>
        ${!events.length && t('Logins, connections, and everything that is created, changed or deleted appear here.')}
      <//>` : html`
      <${Table} label=${t('Events')} rows=${shown} id="id" columns=${columns([
        { name: t('Time'), kind: 'tight', cell: (event) => html`<span title=${time(event.at)}>${moment(event.at)}</span>` },
        { name: t('Event'), kind: 'key', cell: key },
        { name: t('What'), kind: 'long', cell: subject },
        { name: t('Who'), cell: actor },
        { name: t('Details'), kind: 'wide rest', cell: (event) => html`<${Details} event=${event} />` },
      ])} />
      ${found.length > SHOWN_MAX && html`<p class="soft">${t('The latest {n}. A filter shows others.', { n: SHOWN_MAX })}</p>`}`}`;
}

/** @type {() => [string, string][]} */
const KINDS = () => [['', t('all')], ['changes', t('changes')], ['clients', t('clients')]];

/** @param {import('../../pages.js').PageProps} props */
export function Events({ parts: [view = ''], query: { filter: wanted = '', only = '', node = session.get()?.node ?? '' } }) {
  return html`
    <${Head} title=${t('Events')} about=${view ? `${node}: ${t('The last lines of the log, the latest first.')}` : t('Who came and went, and who changed what, the latest first.')} />
    <${Tabs} label=${t('Events')} of=${[
      { to: '#/events', text: t('Events'), isCurrent: !view }, { to: '#/events/log', text: t('Log'), isCurrent: view === 'log' }]} />
    <div class="row">
      <input type="search" aria-label=${t('Filter')} placeholder=${t('Filter')} value=${wanted} onInput=${onValue((value) => refine({ filter: value }))} />
      ${!view && html`
        <div class="chips" role="group" aria-label=${t('Which events')}>
          ${KINDS().map(([value, text]) => html`
            <button type="button" key=${value} aria-pressed=${value === only} onClick=${() => refine({ only: value })}>${text}</button>`)}
        </div>`}
    </div>
    ${view ? html`<${Log} wanted=${wanted} node=${node} />` : html`<${Happening} wanted=${wanted} only=${only} />`}`;
}
