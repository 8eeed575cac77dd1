/** Streams: which there are, and how far their readers have got. */

import { refine } from '../../address.js';
import { call, get, getList, path } from '../../api.js';
import { bytes, count, rate } from '../../format.js';
import { html } from '../../html.js';
import { useLive } from '../../live.js';
import { rich, t } from '../../text.js';
import { Check, Remove } from '../../ui/widgets/dialog.js';
import { ClientLink, QueueLink } from '../../ui/widgets/links.js';
import { Empty, Figures, Head, Pending } from '../../ui/widgets/parts.js';
import { Pages, SortAgain, Table, columns, useSteady } from '../../ui/widgets/table.js';
import { useVhosts, vhostColumn } from '../../ui/vhosts.js';
import { TopicGroups } from '../topics/topic_groups.js';

/** The argument by which a consumer has its place stored. */
const NAME = 'x-stream-consumer-name';

/**
 * Who reads a stream: connected consumers, and names whose place is stored.
 * @param {any[]} consumers
 * @param {{name: string, tracking_value: number}[]} stored
 */
function readersOf(consumers, stored) {
  const placeOf = (/** @type {string | undefined} */ name) => stored.find((row) => row.name === name)?.tracking_value;
  const connected = consumers.map(({ arguments: { [NAME]: name }, consumer_tag: tag, channel_details: channel, next_offset: next }) => (
    { id: `${channel.name}/${tag}`, name: name ?? tag, channel, next, stored: placeOf(name) }));
  const names = connected.map(({ name }) => name);
  const others = stored.filter(({ name }) => !names.includes(name));
  return [...connected, ...others.map(({ name, tracking_value: next }) => ({ id: name, name, channel: null, next, stored: next }))];
}

/** Who reads a stream and how far behind, and publishers that number their messages. @param {{vhost: string, name: string, partitionOf?: object}} props */
export function Readers({ vhost, name, partitionOf }) {
  const queue = path('queues', vhost, name);
  const at = `${queue}/tracking`;
  const live = useLive(async () => {
    const [offsets, { consumer_details: consumers }] = await Promise.all([get(at), get(queue, { columns: 'consumer_details' })]);
    return { ...offsets, consumers };
  }, [at]);
  if (!live.data) return html`<${Pending} of=${live} />`;
  const { first_offset: first, next_offset: next, tracking, consumers } = live.data;
  const of = (/** @type {string} */ type) => tracking.filter((/** @type {any} */ row) => row.type === type);
  const readers = readersOf(consumers, of('offset'));
  const publishers = of('writer');
  const forget = (/** @type {string} */ reader) => async () => {
    await call('DELETE', `${at}/${path(reader)}`);
    live.reload();
  };
  return html`
    <${Figures} of=${[[t('First message'), count(first)], [t('Next message'), count(next)], [t('Stored'), count(next - first)]]} />
    ${partitionOf && html`
      <section class="stack">
        <h2>${t('Consumer groups')}</h2>
        <${TopicGroups} vhost=${vhost} ...${partitionOf} />
      </section>`}
    <section class="stack">
      <h2>${t('Readers')}</h2>
      ${!readers.length ? html`
        <p class="soft">${rich('No consumers, and no stored offsets. A consumer has its offset stored with the argument {argument}.', { argument: html`<code>${NAME}</code>` })}</p>` : html`
        <${Table} label=${t('Readers')} rows=${readers} id="id" columns=${columns([
          { name: t('Name'), kind: 'name', cell: (row) => row.name },
          { name: t('Client'), kind: 'wide', cell: ({ channel }) => (channel
              ? html`<${ClientLink} ...${channel} connection=${channel.connection_name} />`
              : html`<span class="soft">${t('not connected')}</span>`) },
          { name: t('Next offset'), kind: 'number', cell: (row) => count(row.next) },
          // A Kafka client fetches ahead of what it has processed, which only its group's lag tells.
          { name: partitionOf ? t('Not fetched') : t('Behind'), kind: 'number', cell: (row) => (row.next === undefined ? '–' : count(Math.max(0, next - Math.max(row.next, first)))) },
          { name: t('Stored offset'), kind: 'number wide', cell: (row) => count(row.stored) || '–' },
          { name: '', kind: 'tight', cell: (row) => row.stored !== undefined && html`
              <${Remove} action=${t('Forget offset')} title=${t('Forget the offset of {name}', { name: row.name })} name=${row.name} onSubmit=${forget(row.name)}>
                ${t('Its next consumer starts where its arguments say.')}
              <//>` },
        ])} />`}
    </section>
    ${publishers.length > 0 && html`
      <section class="stack">
        <h2>${t('Publishers')}</h2>
        <${Table} label=${t('Publishers')} rows=${publishers} id="name" columns=${columns([
          { name: t('Name'), kind: 'name', cell: (row) => row.name },
          { name: t('Last number'), kind: 'number', cell: (row) => count(row.tracking_value) },
        ])} />
      </section>`}`;
}

/** A column of bytes. @param {string} name @param {string} field */
function size(name, field) {
  return { name, sort: field, kind: 'number wide', cell: (/** @type {any} */ row) => bytes(row[field]) };
}

/** @param {import('../../pages.js').PageProps} props */
export function Streams({ query }) {
  const { page = '1', sort, sort_reverse, partitions } = query;
  const vhosts = useVhosts();
  const live = useLive(() => getList('queues', { only: 'stream', role: !partitions && 'queue', page, sort, sort_reverse }), [query], { keeps: true });
  const { rows, tone, isMixed } = useSteady(live.data?.items ?? [], ({ vhost, name }) => `${vhost}/${name}`, live.turn);
  const isTiered = rows.some((row) => row.tiered_bytes || row.upload_lag_bytes);
  return html`
    <${Head} title=${t('Streams')} about=${t('Logs that any number of consumers read, each from its own place.')}>
      <${SortAgain} isMixed=${isMixed} />
    <//>
    <div class="row">
      <${Check} label=${t('Include partitions of topics')} checked=${Boolean(partitions)}
        onChange=${(/** @type {boolean} */ isOn) => refine({ partitions: isOn, page: null })} />
    </div>
    ${!live.data ? html`<${Pending} of=${live} />` : !rows.length ? html`
      <${Empty} title=${t('There are no streams.')}>${rich('Declare a queue with the argument {argument}.', { argument: html`<code>x-queue-type: stream</code>` })}<//>` : html`
      <${Table} label=${t('Streams')} rows=${rows} query=${query} tone=${tone} isOld=${live.isOld} columns=${columns([
        { name: t('Name'), sort: 'name', isText: true, kind: 'name', cell: (row) => html`<${QueueLink} ...${row} view="readers" />` },
        vhostColumn(vhosts),
        { name: t('Messages'), sort: 'messages', kind: 'number', cell: (row) => count(row.messages) },
        { name: t('In'), sort: 'message_stats.publish_details.rate', kind: 'number', cell: (row) => rate(row.message_stats.publish_details.rate) },
        { name: t('Consumers'), sort: 'consumers', kind: 'number wide', cell: (row) => count(row.consumers) },
        size(t('Local size'), 'local_bytes'),
        isTiered && size(t('Tiered'), 'tiered_bytes'),
        isTiered && size(t('Upload lag'), 'upload_lag_bytes'),
        { name: t('Memory'), sort: 'memory', kind: 'number wide', cell: (row) => bytes(row.memory) },
      ])} />
      <${Pages} of=${live.data} />`}`;
}
