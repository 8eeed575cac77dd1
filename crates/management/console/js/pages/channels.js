/** Channels of all connections, where one sees who has many messages and acknowledges none; or one channel. */

import { link, refine } from '../address.js';
import { get, getList, path } from '../api.js';
import { count, rate } from '../format.js';
import { html, onValue, useMemo } from '../html.js';
import { useLive } from '../live.js';
import { t } from '../text.js';
import { Chart } from '../ui/charts/chart.js';
import { ConnectionLink, QueueLink } from '../ui/widgets/links.js';
import { Empty, Facts, Figures, Head, Pending } from '../ui/widgets/parts.js';
import { SAMPLES, series } from '../ui/charts/series.js';
import { Pages, SortAgain, Table, argumentsColumn, columns, prefetchText, useSteady } from '../ui/widgets/table.js';
import { useVhosts, vhostColumn } from '../ui/vhosts.js';

/** @param {any} channel */
function mode({ confirm, transactional }) {
  return transactional ? t('transactions') : confirm ? t('confirms') : '';
}

/**
 * @param {object} props
 * @param {any[]} props.rows
 * @param {Record<string, string>} [props.query]
 * @param {(row: any) => string} [props.tone]
 * @param {boolean} [props.isShort] Whether all are of one connection.
 */
export function ChannelTable({ rows, query = {}, tone, isShort = false }) {
  const vhosts = useVhosts();
  if (!rows.length) return html`<p class="soft">${t('None')}</p>`;
  const sorted = (/** @type {string} */ field) => (isShort ? {} : { sort: field });
  const rateOf = (/** @type {string} */ name, /** @type {string} */ event, /** @type {string} */ kind) => ({
    name, kind, ...sorted(`message_stats.${event}_details.rate`),
    cell: (/** @type {any} */ { message_stats: events }) => rate(events?.[`${event}_details`]?.rate),
  });
  return html`
    <${Table} label=${t('Channels')} rows=${rows} query=${query} tone=${tone} id="name" columns=${columns([
      isShort && { name: t('Number'), kind: 'number', cell: ({ name, number }) => html`<a href=${link(['channels', name])}>${number}</a>` },
      !isShort && { name: t('Client'), kind: 'name', cell: ({ name, number, connection_details: { client, peer_host: host, peer_port: port } }) => html`
          <a href=${link(['channels', name])}>${client ?? name}</a> <span class="soft small">(${number})</span>
          <div class="soft small">${host}:${port}</div>` },
      !isShort && { name: t('User'), sort: 'user', isText: true, kind: 'wide', cell: (channel) => channel.user },
      !isShort && vhostColumn(vhosts, { isSorted: true }),
      rateOf(t('Published'), 'publish', 'number wide'),
      rateOf(t('Delivered'), 'deliver_get', 'number'),
      !isShort && rateOf(t('Acknowledged'), 'ack', 'number wide'),
      { name: t('Unacknowledged'), ...sorted('messages_unacknowledged'), kind: 'number', cell: (channel) => count(channel.messages_unacknowledged) },
      { name: t('Prefetch'), kind: 'number wide', cell: prefetchText },
      { name: t('Consumers'), ...sorted('consumer_count'), kind: 'number wide', cell: (channel) => count(channel.consumer_count) },
      { name: t('Unconfirmed'), kind: 'number wide', isRare: true, cell: (channel) => (channel.confirm ? count(channel.messages_unconfirmed) : '') },
      { name: t('Mode'), kind: 'wide', isRare: true, cell: mode },
    ])} />`;
}

/** @param {{query: Record<string, string>}} props */
function List({ query }) {
  const { client, page = '1', sort = 'messages_unacknowledged', sort_reverse = 'true' } = query;
  const live = useLive(() => getList('channels', { client, page, sort, sort_reverse }), [query], { keeps: true });
  const { rows, tone, isMixed } = useSteady(live.data?.items ?? [], ({ name }) => name, live.turn);
  return html`
    <${Head} title=${t('Channels')} />
    <div class="row">
      <input type="search" aria-label=${t('Client, user or address')} placeholder=${t('Client, user or address')} value=${client ?? ''}
        onInput=${onValue((value) => refine({ client: value, page: null }))} />
      <${SortAgain} isMixed=${isMixed} />
    </div>
    ${!live.data ? html`<${Pending} of=${live} />` : !rows.length ? html`
      <${Empty} title=${client ? t('No channel is like this.') : t('There are no open channels.')}>
        ${client ? html`<a href="#/channels">${t('See all channels')}</a>` : t('Programs open them on their connections to publish and consume.')}
      <//>` : html`
      <${ChannelTable} rows=${rows} query=${{ sort, sort_reverse }} tone=${tone} />
      <${Pages} of=${live.data} />`}`;
}

/** @param {{channel: any}} props */
function Rates({ channel: { name, message_stats: events } }) {
  const data = useMemo(() => series(`channel ${name}`, [[events, 'publish', 'rate'], [events, 'deliver_get', 'rate'], [events, 'ack', 'rate']]), [events]);
  return html`
    <${Chart} title=${t('Messages per second')} data=${data} lines=${[
      { label: t('published'), tone: 1 }, { label: t('delivered'), tone: 3 }, { label: t('acknowledged'), tone: 2 }]} />`;
}

/** @param {{name: string}} props */
function Channel({ name }) {
  const live = useLive(() => get(path('channels', name), SAMPLES), [name]);
  const channel = live.data;
  const head = html`<${Head} title=${t('Channel {number}', { number: channel?.number ?? '' })} path=${html`<a href="#/channels">${t('Channels')}</a>`} about=${name} />`;
  if (!channel) return html`${head}<${Pending} of=${live} />`;
  const { consumer_details: consumers, connection_details: { name: connection, client } } = channel;
  return html`
    ${head}
    <${Figures} of=${[
      [t('Unacknowledged'), count(channel.messages_unacknowledged)], [t('Unconfirmed'), count(channel.messages_unconfirmed)],
      [t('Prefetch'), prefetchText(channel)], [t('Published'), rate(channel.message_stats.publish_details.rate)],
      [t('Delivered'), rate(channel.message_stats.deliver_get_details.rate)],
    ]} />
    <div class="columns">
      <${Rates} channel=${channel} />
      <div class="stack">
        <section class="stack">
          <h2>${t('Consumers')}</h2>
          ${!consumers.length ? html`<p class="soft">${t('None')}</p>` : html`
            <${Table} label=${t('Consumers')} rows=${consumers} id="consumer_tag" columns=${columns([
              { name: t('Queue'), kind: 'name', cell: ({ queue }) => html`<${QueueLink} ...${queue} />` },
              { name: t('Tag'), cell: (consumer) => html`<span class="small">${consumer.consumer_tag}</span>` },
              { name: t('Prefetch'), kind: 'number', cell: prefetchText },
              argumentsColumn(),
            ])} />`}
        </section>
        <${Facts} of=${[
          [t('Connection'), html`<${ConnectionLink} name=${connection}>${client}<//>`], [t('User'), channel.user], [t('Virtual host'), channel.vhost], [t('Mode'), mode(channel)],
        ]} />
      </div>
    </div>`;
}

/** @param {import('../pages.js').PageProps} props */
export function Channels({ parts: [name], query }) {
  return name === undefined ? html`<${List} query=${query} />` : html`<${Channel} name=${name} />`;
}
