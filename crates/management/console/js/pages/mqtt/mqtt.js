/** MQTT: clients and their sessions, topics with retained messages, subscriptions, and why clients were disconnected. */

import { link, refine } from '../../address.js';
import { call, get, path, search } from '../../api.js';
import { bytes, count, duration } from '../../format.js';
import { html, onValue, useState } from '../../html.js';
import { refreshNow, useLive } from '../../live.js';
import { has, notify } from '../../store.js';
import { t } from '../../text.js';
import { Act, Confirm } from '../../ui/widgets/dialog.js';
import { SessionLink } from '../../ui/widgets/links.js';
import { Empty, Head, Pending, Tabs } from '../../ui/widgets/parts.js';
import { ColumnChoice, Pages, SortAgain, Table, columns, useSteady } from '../../ui/widgets/table.js';
import { VhostChoice, useVhosts } from '../../ui/vhosts.js';
import { MqttClient } from './mqtt_client.js';
import { Bridges, Disconnects, Subscriptions } from './mqtt_lists.js';
import { Topics } from './mqtt_topics.js';

/** How long a client has been away, in seconds. @type {() => [string, string][]} */
const ABSENCES = () => [
  ['', t('connected or not')], ['0', t('absent')], ['3600', t('absent for an hour')], ['86400', t('absent for a day')], ['604800', t('absent for a week')],
];

/** @param {any} session */
function state({ connected, absent_seconds: absent }) {
  if (connected) return t('connected');
  return html`<span class="soft">${absent === null ? t('absent') : t('absent for {time}', { time: duration(absent) })}</span>`;
}

/** @param {{vhost: string, chosen: Record<string, string | undefined>, sessions: number, onClose: () => void}} props */
function Delete({ vhost, chosen, sessions, onClose }) {
  const submit = async () => {
    const { sessions: n } = await call('DELETE', path('mqtt', 'sessions', vhost) + search(chosen));
    notify(t('{n} session was deleted.|{n} sessions were deleted.', { n }));
  };
  return html`
    <${Confirm} title=${t('Delete {n} session|Delete {n} sessions', { n: sessions })} action=${t('Delete')} name=${String(sessions)} onSubmit=${submit} onClose=${onClose}>
      ${t('Their messages and subscriptions are lost. Clients that return begin anew.')}
    <//>`;
}

/** @param {{vhost: string, query: Record<string, string>}} props */
function Clients({ vhost, query }) {
  const { client = '', absent_for: absence = '', min_messages: least = '', page = '1', sort, sort_reverse } = query;
  const [isDeleting, setDeleting] = useState(false);
  const chosen = { client, absent_for: absence, min_messages: least };
  // The broker looks at every session for some of this, so it is asked for it once and when the user wants.
  const live = useLive(() => get(path('mqtt', 'sessions', vhost), { ...chosen, page, sort, sort_reverse }), [vhost, query], { once: true, keeps: true });
  const { rows, tone, isMixed } = useSteady(live.data?.items ?? [], ({ client_id: id }) => id, live.turn);
  // If an identifier matches exactly, the broker deletes only that session.
  const isNamed = rows.some((row) => row.client_id === client);
  const isFiltered = Boolean(client || absence || least);
  const shown = columns([
    { name: t('Client'), sort: 'client_id', isText: true, isFixed: true, kind: 'name', cell: (row) => html`<${SessionLink} vhost=${vhost} client=${row.client_id} />` },
    { name: t('State'), sort: 'absent_seconds', cell: state },
    { name: t('Address'), kind: 'wide', isRare: true, cell: (row) => row.connection.split(' -> ')[0] },
    { name: t('Subscriptions'), sort: 'subscriptions', kind: 'number wide', cell: (row) => count(row.subscriptions) },
    { name: t('Messages'), sort: 'messages', kind: 'number', cell: (row) => count(row.messages) },
    { name: t('Size'), sort: 'bytes', kind: 'number wide', cell: (row) => bytes(row.bytes) },
    { name: t('Dropped'), sort: 'messages_dropped', kind: 'number wide', cell: (row) => (row.messages_dropped ? html`<span class="warn">${count(row.messages_dropped)}</span>` : '–') },
    { name: t('Ends in'), sort: 'expires_in_seconds', kind: 'number wide', cell: (row) => (row.expires_in_seconds === null ? '–' : duration(row.expires_in_seconds)) },
  ]);
  return html`
    <div class="row">
      <input type="search" aria-label=${t('Client identifier')} placeholder=${t('Client identifier')} value=${client}
        onInput=${onValue((value) => refine({ client: value, page: null }))} />
      <select aria-label=${t('State')} onChange=${onValue((value) => refine({ absent_for: value, page: null }))}>
        ${ABSENCES().map(([value, text]) => html`<option key=${value} value=${value} selected=${value === absence}>${text}</option>`)}
      </select>
      <div class="chips">
        <button type="button" aria-pressed=${Boolean(least)} onClick=${() => refine({ min_messages: least ? null : 1, page: null })}>${t('with messages')}</button>
      </div>
      ${absence !== '' && live.data?.total_count > 0 && html`<${Act} kind="danger" onClick=${() => setDeleting(true)}>${t('Delete these …')}<//>`}
      <${SortAgain} isMixed=${isMixed} />
      <${ColumnChoice} id="mqtt" columns=${shown} />
    </div>
    ${!live.data ? html`<${Pending} of=${live} />` : !rows.length ? html`
      <${Empty} title=${isFiltered ? t('No client is like this.') : t('There are no MQTT clients.')}>
        ${isFiltered ? html`<a href=${link(['mqtt'], { vhost })}>${t('See all clients')}</a>` : t('Devices connect to port 1883 with any client for MQTT 3.1 to 5.0.')}
      <//>` : html`
      <${Table} label=${t('Clients')} rows=${rows} query=${query} remember="mqtt" id="client_id" columns=${shown} tone=${tone} isOld=${live.isOld} />
      <${Pages} of=${live.data} />`}
    ${isDeleting && html`
      <${Delete} vhost=${vhost} chosen=${chosen} sessions=${isNamed ? 1 : live.data.total_count} onClose=${() => { setDeleting(false); refreshNow(); }} />`}`;
}

/** @typedef {{vhost: string, query: Record<string, string>}} ViewProps */

/** @type {Record<string, (props: ViewProps) => any>} */
const VIEWS = { '': Clients, topics: Topics, subscriptions: Subscriptions, disconnects: Disconnects, bridges: Bridges };

/** @param {import('../../pages.js').PageProps} props */
export function Mqtt({ parts: [view = '', host, client], query }) {
  const vhosts = useVhosts();
  if (view === 'clients' && host !== undefined && client !== undefined) return html`<${MqttClient} vhost=${host} client=${client} />`;
  const vhost = query.vhost || (vhosts.includes('/') ? '/' : vhosts[0] ?? '/');
  const tab = (/** @type {string} */ at, /** @type {string} */ text) => ({ to: link(['mqtt', ...(at ? [at] : [])], { vhost: query.vhost }), text, isCurrent: view === at });
  const View = VIEWS[view] ?? Clients;
  return html`
    <${Head} title="MQTT" about=${t('Devices, and what waits for them while they are away.')}><${VhostChoice} vhosts=${vhosts} value=${vhost} /><//>
    <${Tabs} label="MQTT" of=${[
      tab('', t('Clients')), tab('topics', t('Retained messages')), tab('subscriptions', t('Subscriptions')), tab('disconnects', t('Disconnected')),
      ...(has('monitoring') ? [tab('bridges', t('Bridges'))] : []),
    ]} />
    <${View} key=${view} vhost=${vhost} query=${query} />`;
}
