/** Who is connected, or one connection: what it does, and what holds it up. */

import { go, link, refine } from '../address.js';
import { get, getList, path, send } from '../api.js';
import { bytes, count, duration, time } from '../format.js';
import { html, onValue, useMemo, useState } from '../html.js';
import { refreshNow, useLive } from '../live.js';
import { notify } from '../store.js';
import { t, word } from '../text.js';
import { Act, Dialog, Field } from '../ui/widgets/dialog.js';
import { ConnectionLink, SessionLink } from '../ui/widgets/links.js';
import { Empty, Facts, Figures, Head, Pending, Tag, valueText } from '../ui/widgets/parts.js';
import { Chart } from '../ui/charts/chart.js';
import { series } from '../ui/charts/series.js';
import { ColumnChoice, Pages, SortAgain, Table, columns, useSteady } from '../ui/widgets/table.js';
import { useVhosts, vhostColumn } from '../ui/vhosts.js';
import { ChannelTable } from './channels.js';

const STATES = ['running', 'flow', 'blocked', 'throttled'];

/** What a client calls itself. @param {any} connection */
function clientName({ user_provided_name: given, client_properties: properties, peer_host: host }) {
  return given || properties?.client_id || properties?.container_id || properties?.product || host;
}

/** What the page of a connection shows by itself. */
const SHOWN = ['connection_name', 'client_id', 'product', 'version'];

/** What a client says of itself. Its capabilities are a table that says for each whether it has it. @param {unknown} value */
function propertyText(value) {
  const of = Object.entries(value && typeof value === 'object' ? value : {});
  if (!of.length || of.some(([, has]) => typeof has !== 'boolean')) return valueText(value);
  return of.flatMap(([name, has]) => (has ? [name] : [])).join(', ');
}

/** Why it is not read from, in words. @param {any} connection */
function reason({ state, throttled_by: quotas }) {
  switch (state) {
    case 'flow': return t('slowed: a queue or the disk is slower than it publishes');
    case 'blocked': return t('blocked: it publishes while the broker is short of memory or disk');
    case 'blocking': return t('would be blocked if it published');
    case 'throttled': return t('throttled: it used up {quotas}', { quotas: quotas || t('a quota') });
    default: return '';
  }
}

/** @param {{connection: any}} props */
function State({ connection }) {
  const { state } = connection;
  if (state === 'running') return html`<span class="soft">${t('running')}</span>`;
  return html`<span title=${reason(connection)}><${Tag} tone=${state === 'blocked' ? 'bad' : 'warn'}>${word(state)}<//></span>`;
}

/** @param {{query: Record<string, string>}} props */
function List({ query }) {
  const { client, state = '', page = '1', sort, sort_reverse } = query;
  const vhosts = useVhosts();
  const live = useLive(() => getList('connections', { client, state, page, sort, sort_reverse }), [query], { keeps: true });
  const { rows, tone, isMixed } = useSteady(live.data?.items ?? [], ({ name }) => name, live.turn);
  const shown = columns([
    { name: t('Client'), isFixed: true, kind: 'name', cell: (connection) => html`
        <${ConnectionLink} name=${connection.name}>${clientName(connection)}<//>
        <div class="soft small">${connection.peer_host}:${connection.peer_port}</div>` },
    { name: t('User'), sort: 'user', isText: true, cell: (connection) => connection.user },
    vhostColumn(vhosts, { isSorted: true }),
    { name: t('Protocol'), sort: 'protocol', isText: true, kind: 'wide', cell: ({ protocol, ssl }) => html`${protocol} ${ssl && html`<${Tag}>TLS<//>`}` },
    { name: t('State'), sort: 'state', isText: true, cell: (connection) => html`<${State} connection=${connection} />` },
    { name: t('Channels'), sort: 'channels', kind: 'number wide', cell: (connection) => count(connection.channels) },
    { name: t('Received'), sort: 'recv_oct_details.rate', kind: 'number wide', cell: (connection) => `${bytes(connection.recv_oct_details.rate)}/s` },
    { name: t('Sent'), sort: 'send_oct_details.rate', kind: 'number wide', cell: (connection) => `${bytes(connection.send_oct_details.rate)}/s` },
    { name: t('Since'), sort: 'connected_at', kind: 'number wide', cell: (connection) => duration((Date.now() - connection.connected_at) / 1000) },
  ]);
  return html`
    <${Head} title=${t('Connections')} />
    <div class="row">
      <input type="search" aria-label=${t('Client, user or address')} placeholder=${t('Client, user or address')} value=${client ?? ''}
        onInput=${onValue((value) => refine({ client: value, page: null }))} />
      <select aria-label=${t('State')} onChange=${onValue((value) => refine({ state: value, page: null }))}>
        <option value="" selected=${!state}>${t('any state')}</option>
        ${STATES.map((known) => html`<option value=${known} selected=${known === state}>${word(known)}</option>`)}
      </select>
      <${SortAgain} isMixed=${isMixed} />
      <${ColumnChoice} id="connections" columns=${shown} />
    </div>
    ${!live.data ? html`<${Pending} of=${live} />` : !rows.length ? html`
      <${Empty} title=${client || state ? t('No connection is like this.') : t('There are no connections.')}>
        ${client || state ? html`<a href="#/connections">${t('See all connections')}</a>` : t('Programs connect to port 5672 with any client for AMQP 0-9-1 or 1.0.')}
      <//>` : html`
      <${Table} label=${t('Connections')} rows=${rows} query=${query} remember="connections" id="name" columns=${shown} tone=${tone} isOld=${live.isOld} />
      <${Pages} of=${live.data} />`}`;
}

/** @param {{name: string, client: string, onDone: () => void, onClose: () => void}} props */
export function Close({ name, client, onDone, onClose }) {
  const [text, setText] = useState('');
  const submit = async () => {
    // A header has no other characters; the client gets the text as it is written here.
    await send('DELETE', path('connections', name), { headers: text ? { 'x-reason': text } : {} });
    notify(t('The connection of {client} is closed.', { client }));
    onDone();
    refreshNow();
  };
  return html`
    <${Dialog} title=${t('Close the connection of {client}', { client })} action=${t('Close it')} isDanger onSubmit=${submit} onClose=${onClose}>
      <p>${t('Its unacknowledged messages return to their queues. Most clients connect again by themselves.')}</p>
      <p>${t('Its exclusive queues, and auto-delete queues without other consumers, are lost with their messages.')}</p>
      <${Field} label=${t('Reason for the client')} value=${text} onInput=${setText} pattern="[ -~]*" autofocus hint=${t('In English letters. It is in the client\'s log.')} />
    <//>`;
}

/** Samples of the bytes that pass. */
const TRAFFIC = { data_rates_age: 60, data_rates_incr: 5 };

/** @param {{connection: any}} props */
function Traffic({ connection }) {
  const data = useMemo(() => series(`connection ${connection.name}`, [[connection, 'recv_oct', 'rate'], [connection, 'send_oct', 'rate']]), [connection]);
  return html`
    <${Chart} title=${t('Traffic per second')} data=${data} unit="bytes" lines=${[
      { label: t('received'), tone: 1 }, { label: t('sent'), tone: 3 }]} />`;
}

/** @param {{name: string}} props */
function Connection({ name }) {
  const [isClosing, setClosing] = useState(false);
  const live = useLive(async () => {
    const at = path('connections', name);
    const [connection, channels] = await Promise.all([get(at, TRAFFIC), get(`${at}/channels`)]);
    return { connection, channels };
  }, [name]);
  const { connection, channels } = live.data ?? {};
  const head = html`
    <${Head} title=${connection ? clientName(connection) : name} path=${html`<a href="#/connections">${t('Connections')}</a>`} about=${name}>
      ${connection && html`<${Act} kind="danger" onClick=${() => setClosing(true)}>${t('Close')}<//>`}
    <//>`;
  if (!connection) return html`${head}<${Pending} of=${live} name=${name} />`;
  const why = reason(connection);
  const { client_properties: properties } = connection;
  return html`
    ${head}
    ${why && html`<p class="state ${connection.state === 'blocked' ? 'bad' : 'warn'}">${why}</p>`}
    <${Figures} of=${[
      [t('Received'), `${bytes(connection.recv_oct_details.rate)}/s`], [t('Sent'), `${bytes(connection.send_oct_details.rate)}/s`],
      [t('Channels'), count(connection.channels)], [t('Connected for'), duration((Date.now() - connection.connected_at) / 1000)],
    ]} />
    <div class="columns">
      <div class="stack">
        <${Traffic} connection=${connection} />
        <section class="stack">
          <h2>${t('Channels')}</h2>
          <${ChannelTable} rows=${channels} isShort />
        </section>
      </div>
      <section class="stack">
        <h2>${t('Client')}</h2>
        <${Facts} of=${[
          [t('User'), connection.user],
          [t('Node'), connection.node],
          [t('Virtual host'), html`<a href=${link(['queues'], { vhost: connection.vhost })}>${connection.vhost}</a>`],
          [t('MQTT session'), connection.client_id && html`<${SessionLink} vhost=${connection.vhost} client=${connection.client_id} />`],
          [t('Program'), [properties?.product, properties?.version].filter(Boolean).join(' ')],
          [t('Protocol'), connection.protocol], [t('Login'), connection.auth_mechanism], [t('Since'), time(connection.connected_at)],
          [t('Heartbeat'), connection.timeout ? duration(connection.timeout) : t('none')],
          [t('TLS'), connection.ssl ? `${connection.ssl_protocol} ${connection.ssl_cipher}` : t('no')],
          [t('Certificate'), connection.peer_cert_subject],
          ...Object.entries(properties ?? {}).filter(([field]) => !SHOWN.includes(field)).map(([field, value]) => [field, propertyText(value)]),
        ]} />
      </section>
    </div>
    ${isClosing && html`<${Close} name=${name} client=${clientName(connection)} onDone=${() => go('#/connections')} onClose=${() => setClosing(false)} />`}`;
}

/** @param {import('../pages.js').PageProps} props */
export function Connections({ parts: [name], query }) {
  return name === undefined ? html`<${List} query=${query} />` : html`<${Connection} name=${name} />`;
}
