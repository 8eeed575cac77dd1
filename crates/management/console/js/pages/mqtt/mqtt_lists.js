/** Subscriptions of MQTT clients, why clients were disconnected, and bridges to other brokers. */

import { link, refine } from '../../address.js';
import { get, path } from '../../api.js';
import { age, count, duration, moment, time } from '../../format.js';
import { html, onValue } from '../../html.js';
import { useLive } from '../../live.js';
import { t } from '../../text.js';
import { QueueLink, SessionLink } from '../../ui/widgets/links.js';
import { Empty, Pending, Tag } from '../../ui/widgets/parts.js';
import { Pages, Table, columns } from '../../ui/widgets/table.js';

const SHOWN = 200;

/** The broker's words for a client that has said that it leaves, which needs nobody's attention. */
export const BY_ITSELF = 'the client disconnected';

/** Says that a client is disconnected again and again; nothing of the first time. @param {any} end */
export const again = ({ unexpected: n, unexpected_since: since }) => (
  n > 1 && html`<${Tag} tone="warn">${t('{n} times since {time}', { n, time: moment(since) })}<//>`);

/** The group of a shared subscription, in the name of its queue. @param {string} queue */
const groupOf = (queue) => /^mqtt-subscription-\$share\/([^/]+)\//.exec(queue)?.[1] ?? '';

/** @param {{name: string, label: string, value: string}} props */
function Search({ name, label, value }) {
  return html`<input type="search" aria-label=${label} placeholder=${label} value=${value} onInput=${onValue((text) => refine({ [name]: text, page: null }))} />`;
}

/** @param {import('./mqtt.js').ViewProps} props */
export function Subscriptions({ vhost, query: { topic = '', client = '' } }) {
  const live = useLive(() => get(path('mqtt', 'subscriptions', vhost), { topic, client, count: SHOWN }), [vhost, topic, client], { once: true, keeps: true });
  const rows = live.data ?? [];
  return html`
    <div class="row">
      <${Search} name="topic" label=${t('Who gets this topic?')} value=${topic} />
      <${Search} name="client" label=${t('Client identifier')} value=${client} />
    </div>
    ${!live.data ? html`<${Pending} of=${live} />` : !rows.length ? html`
      <${Empty} title=${topic ? t('Nobody gets messages of this topic.') : t('There are no subscriptions.')} />` : html`
      <${Table} label=${t('Subscriptions')} rows=${rows} isOld=${live.isOld} id=${(/** @type {any} */ row) => `${row.queue} ${row.filter}`} columns=${columns([
        { name: t('Topic filter'), kind: 'name', cell: (row) => html`<code>${row.filter}</code>` },
        { name: t('Client'), kind: 'name', cell: (row) => (row.client_id ? html`<${SessionLink} vhost=${vhost} client=${row.client_id} />` : html`<span class="soft">${t('group {name}', { name: groupOf(row.queue) })}</span>`) },
        { name: 'QoS', kind: 'number', cell: (row) => row.qos },
        { name: t('Queue'), kind: 'wide', cell: (row) => html`<span class="small"><${QueueLink} vhost=${vhost} name=${row.queue} /></span>` },
      ])} />
      ${rows.length === SHOWN && html`<p class="soft">${t('The first {n}. A filter shows others.', { n: SHOWN })}</p>`}`}`;
}

/** @param {import('./mqtt.js').ViewProps} props */
export function Disconnects({ query }) {
  const { client = '', unexpected = '', page = '1', sort, sort_reverse } = query;
  const live = useLive(() => get('mqtt/disconnects', { client, unexpected, page, sort, sort_reverse }), [query], { once: true, keeps: true });
  const rows = live.data?.items ?? [];
  return html`
    <div class="row">
      <${Search} name="client" label=${t('Client identifier')} value=${client} />
      <div class="chips" role="group" aria-label=${t('Which clients')}>
        ${[['', t('all')], ['true', t('unexpected')]].map(([value, text]) => html`
          <button type="button" key=${value} aria-pressed=${value === unexpected} onClick=${() => refine({ unexpected: value, page: null })}>${text}</button>`)}
      </div>
    </div>
    ${!live.data ? html`<${Pending} of=${live} />` : !rows.length ? html`
      <${Empty} title=${client || unexpected ? t('No client is like this.') : t('No client was disconnected within the last hour.')}>
        ${t('Logins that were refused are among the events.')}
      <//>` : html`
      <${Table} label=${t('Disconnected')} rows=${rows} query=${query} isOld=${live.isOld} id=${(/** @type {any} */ row) => `${row.vhost} ${row.client_id}`} columns=${columns([
        { name: t('Client'), kind: 'name', cell: (row) => html`
            <${SessionLink} vhost=${row.vhost} client=${row.client_id} /><div class="soft small">${row.user} · ${row.peer_host}:${row.peer_port}</div>` },
        { name: t('Why'), kind: 'long', cell: (row) => (row.reason === BY_ITSELF ? html`<span class="soft">${t('by itself')}</span>` : row.reason) },
        { name: t('Again and again'), kind: 'tight', sort: 'unexpected', cell: again },
        { name: t('When'), kind: 'tight', sort: 'disconnected_at', cell: (row) => html`<span title=${time(row.disconnected_at)}>${t('{time} ago', { time: age(row.disconnected_at) })}</span>` },
        { name: t('Connected for'), kind: 'number wide', cell: (row) => duration((row.disconnected_at - row.connected_at) / 1000) },
        { name: t('Protocol'), kind: 'wide', cell: (row) => row.protocol },
      ])} />
      <${Pages} of=${live.data} />`}`;
}

export function Bridges() {
  const live = useLive(() => get('mqtt/bridges'), []);
  if (!live.data) return html`<${Pending} of=${live} />`;
  if (!live.data.length) {
    return html`<${Empty} title=${t('There are no bridges.')}>${t('A bridge forwards topics to another MQTT broker. The configuration says which.')}<//>`;
  }
  return html`
    <${Table} label=${t('Bridges')} rows=${live.data} id="name" columns=${columns([
      { name: t('Name'), kind: 'name', cell: (row) => html`${row.name}<div class="soft small">${row.address}</div>` },
      { name: t('State'), cell: (row) => html`
          ${row.state === 'running' ? t('running') : html`<${Tag} tone="bad">${t('no link')}<//>`} <span class="soft small">${t('for {time}', { time: age(row.since) })}</span>
          <div class="small">${row.problem}</div>` },
      { name: t('Waiting'), kind: 'number', cell: (row) => html`<a href=${link(['mqtt', 'clients', row.vhost, row.client_id])}>${count(row.messages)}</a>` },
      { name: t('Sent'), kind: 'number wide', cell: (row) => count(row.sent) },
      { name: t('Received'), kind: 'number wide', cell: (row) => count(row.received) },
      { name: t('Refused'), kind: 'number wide', cell: (row) => count(row.refused) },
      { name: t('Dropped'), kind: 'number wide', cell: (row) => count(row.messages_dropped) },
    ])} />`;
}
