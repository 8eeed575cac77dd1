/** The topics of Kafka's clients, or one of them with its records, partitions, groups and settings. */

import { link, refine } from '../../address.js';
import { get, getList, path } from '../../api.js';
import { bytes, count, duration } from '../../format.js';
import { html, onValue, useState } from '../../html.js';
import { refreshNow, useLive } from '../../live.js';
import { t } from '../../text.js';
import { DeleteTopic } from '../../ui/delete_topic.js';
import { VhostChoice, WayBack, useVhosts, vhostColumn } from '../../ui/vhosts.js';
import { Act } from '../../ui/widgets/dialog.js';
import { ExchangeLink, QueueLink } from '../../ui/widgets/links.js';
import { Empty, Facts, Figures, Head, Pending, Tabs, Tag } from '../../ui/widgets/parts.js';
import { Pages, SortAgain, Table, columns, useSteady } from '../../ui/widgets/table.js';
import { AddPartitions, ChangeSetting, CreateTopic, TrimTopic } from './changes.js';
import { SendRecord } from './record.js';
import { Records } from './records.js';
import { TopicGroups } from './topic_groups.js';

/** @type {Record<string, () => string>} */
const ORIGINS = { default: () => t('default'), broker: () => t('default'), topic: () => t('this topic'), policy: () => t('policy') };

const NoLeader = () => html`<${Tag} tone="warn">${t('no leader')}<//>`;

/** @param {{query: Record<string, string>}} props */
function List({ query }) {
  const vhosts = useVhosts();
  const [isCreating, setCreating] = useState(false);
  const { vhost = '', name, page = '1', sort, sort_reverse } = query;
  const at = vhost ? path('topics', vhost) : 'topics';
  const live = useLive(() => getList(at, { name, page, sort, sort_reverse }), [query], { keeps: true });
  const { rows, tone, isMixed } = useSteady(live.data?.items ?? [], (row) => `${row.vhost}/${row.name}`, live.turn);
  return html`
    <${Head} title=${t('Topics')} about=${t('Super streams as Kafka clients see them.')}>
      <${Act} kind="main" onClick=${() => setCreating(true)}>${t('Create a topic')}<//>
    <//>
    ${isCreating && html`<${CreateTopic} vhosts=${vhosts} vhost=${vhost} onClose=${() => setCreating(false)} />`}
    <div class="row">
      <input type="search" aria-label=${t('Name contains')} placeholder=${t('Name contains')} value=${name ?? ''}
        onInput=${onValue((value) => refine({ name: value, page: null }))} />
      <${VhostChoice} vhosts=${vhosts} value=${vhost} />
      <${SortAgain} isMixed=${isMixed} />
    </div>
    ${!live.data ? html`<${Pending} of=${live} />` : !rows.length ? html`
      <${Empty} title=${t('No topic is here.')}>${t('Create one here or with a Kafka client.')}<//>` : html`
      <${Table} label=${t('Topics')} rows=${rows} query=${query} tone=${tone} isOld=${live.isOld} columns=${columns([
        { name: t('Name'), sort: 'name', isText: true, kind: 'name', cell: (row) => html`
            <a href=${link(['topics', row.vhost, row.name])}>${row.name}</a> ${row.partitions_without_leader > 0 && html`<${NoLeader} />`}` },
        vhostColumn(vhosts, { isSorted: true }),
        { name: t('Cleanup'), sort: 'cleanup_policy', isText: true, kind: 'wide', cell: (row) => row.cleanup_policy },
        { name: t('Partitions'), sort: 'partition_count', kind: 'number', cell: (row) => count(row.partition_count) },
        { name: t('Offsets'), sort: 'offsets', kind: 'number wide', cell: (row) => count(row.offsets) },
        { name: t('Size'), sort: 'bytes', kind: 'number', cell: (row) => bytes(row.bytes) },
      ])} />
      <${Pages} of=${live.data} />`}`;
}

/** @param {{topic: any}} props */
function Partitions({ topic: { vhost, name, partitions } }) {
  return html`
    <section class="stack">
      <${Table} label=${t('Partitions')} rows=${partitions} id="partition" columns=${columns([
        { name: t('Partition'), cell: ({ partition }) => html`
            <a href=${link(['topics', vhost, name], { partition })}>${partition}</a>` },
        { name: t('Stream'), kind: 'name', cell: (row) => html`<${QueueLink} vhost=${vhost} name=${row.stream} />` },
        { name: t('Leader'), cell: (row) => row.leader ?? html`<${NoLeader} />` },
        { name: t('Replicas'), kind: 'wide', cell: (row) => row.replicas.join(', ') },
        { name: t('First offset'), kind: 'number wide', cell: (row) => (row.leader ? count(row.first_offset) : '–') },
        { name: t('End offset'), kind: 'number', cell: (row) => (row.leader ? count(row.end_offset) : '–') },
        { name: t('Size'), kind: 'number', cell: (row) => (row.leader ? bytes(row.bytes) : '–') },
      ])} />
      <${Facts} of=${[
        [t('Virtual host'), vhost], [t('Exchange'), html`<${ExchangeLink} vhost=${vhost} name=${name} />`]]} />
    </section>`;
}

/** A time or a size as people say it; empty for other settings. @param {{name: string, value: string}} setting */
function inWords({ name, value }) {
  const number = Number(value);
  if (!/\.(ms|bytes)$/.test(name)) return '';
  if (number === -1 || number > Number.MAX_SAFE_INTEGER) return t('no limit');
  if (!(number > 0)) return '';
  return name.endsWith('.ms') ? duration(number / 1000) : bytes(number);
}

/** @param {{topic: any}} props */
function Configuration({ topic }) {
  const [edited, setEdited] = useState(null);
  const rows = Object.entries(topic.config).map(([name, setting]) => ({ name, ...setting }))
    .filter((row) => row.has_effect || row.origin === 'topic');
  const close = () => { setEdited(null); refreshNow(); };
  return html`
    <${Table} label=${t('Settings')} rows=${rows} id="name" columns=${columns([
      { name: t('Setting'), kind: 'name', cell: (row) => html`
          ${row.name} ${!row.has_effect && html`<${Tag}>${t('no effect')}<//>`}` },
      { name: t('Value'), kind: 'long', cell: (row) => html`
          ${row.value} ${inWords(row) && html`<${Tag}>${inWords(row)}<//>`}` },
      { name: t('From'), kind: 'wide', cell: (row) => html`
          <span class=${row.origin === 'default' ? 'soft' : ''}>${ORIGINS[row.origin]?.()}</span>` },
      { name: '', kind: 'tight', cell: (row) => html`
          <${Act} kind="plain" label=${t('Change {name}', row)} onClick=${() => setEdited(row)}>${t('Change')}<//>` },
    ])} />
    ${edited && html`<${ChangeSetting} topic=${topic} setting=${edited} onClose=${close} />`}`;
}

/** @param {{topic: any}} props */
function Actions({ topic }) {
  const [open, setOpen] = useState('');
  const close = () => setOpen('');
  const refresh = () => { close(); refreshNow(); };
  return html`
    <${Act} kind="main" onClick=${() => setOpen('send')}>${t('Send a record')}<//>
    <${Act} onClick=${() => setOpen('extend')}>${t('Add partitions')}<//>
    <${Act} kind="danger" onClick=${() => setOpen('trim')}>${t('Trim')}<//>
    <${Act} kind="danger" onClick=${() => setOpen('delete')}>${t('Delete')}<//>
    ${open === 'send' && html`<${SendRecord} topic=${topic} onClose=${close} />`}
    ${open === 'extend' && html`<${AddPartitions} topic=${topic} onClose=${refresh} />`}
    ${open === 'trim' && html`<${TrimTopic} topic=${topic} onClose=${refresh} />`}
    ${open === 'delete' && html`
      <${DeleteTopic} vhost=${topic.vhost} name=${topic.name} next="#/topics" onClose=${close} />`}`;
}

/** @param {{vhost: string, name: string, view: string, query: Record<string, string>}} props */
function Topic({ vhost, name, view, query }) {
  const at = path('topics', vhost, name);
  const live = useLive(() => get(at), [at]);
  const topic = live.data;
  const head = html`
    <${Head} title=${name} path=${html`<${WayBack} list="topics" title=${t('Topics')} vhost=${vhost} />`}>
      ${topic && html`<${Actions} topic=${topic} />`}
    <//>`;
  if (!topic) return html`${head}<${Pending} of=${live} name=${name} />`;
  const tab = (/** @type {string} */ to, /** @type {string} */ text) => (
    { to: link(['topics', vhost, name, ...(to ? [to] : [])]), text, isCurrent: view === to });
  return html`
    ${head}
    <${Figures} of=${[
      [t('Partitions'), html`${count(topic.partition_count)} ${topic.partitions_without_leader > 0 && NoLeader()}`],
      [t('Offsets'), count(topic.offsets)], [t('Size'), bytes(topic.bytes)],
    ]} />
    <${Tabs} label=${t('Views of the topic')} of=${[
      tab('', t('Records')), tab('groups', t('Consumer groups')), tab('partitions', t('Partitions')),
      tab('settings', t('Settings')),
    ]} />
    ${view === 'groups' ? html`<${TopicGroups} vhost=${vhost} topic=${name} />`
      : view === 'partitions' ? html`<${Partitions} topic=${topic} />`
      : view === 'settings' ? html`<${Configuration} topic=${topic} />`
      : html`<${Records} topic=${topic} query=${query} />`}`;
}

/** @param {import('../../pages.js').PageProps} props */
export function Topics({ parts: [vhost, name, view = ''], query }) {
  return vhost !== undefined && name !== undefined
    ? html`<${Topic} vhost=${vhost} name=${name} view=${view} query=${query} />`
    : html`<${List} query=${vhost === undefined ? query : { vhost, ...query }} />`;
}
