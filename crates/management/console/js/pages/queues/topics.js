/** The topics of Kafka's clients, or one of them with its partitions and its configuration. */

import { link, refine } from '../../address.js';
import { get, path } from '../../api.js';
import { bytes, count } from '../../format.js';
import { html, onValue, useState } from '../../html.js';
import { useLive } from '../../live.js';
import { t } from '../../text.js';
import { DeleteTopic } from '../../ui/delete_topic.js';
import { VhostChoice, useVhosts, vhostColumn } from '../../ui/vhosts.js';
import { Act } from '../../ui/widgets/dialog.js';
import { ExchangeLink, QueueLink } from '../../ui/widgets/links.js';
import { Empty, Facts, Figures, Head, Pending, Tag } from '../../ui/widgets/parts.js';
import { Pages, SortAgain, Table, columns, useSteady } from '../../ui/widgets/table.js';

/** @type {Record<string, () => string>} */
const ORIGINS = { default: () => t('default'), broker: () => t('default'), topic: () => t('argument'), policy: () => t('policy') };

const NoLeader = () => html`<${Tag} tone="warn">${t('no leader')}<//>`;

/** @param {{query: Record<string, string>}} props */
function List({ query }) {
  const vhosts = useVhosts();
  const { vhost = '', name, page = '1', sort, sort_reverse } = query;
  const at = vhost ? path('topics', vhost) : 'topics';
  const live = useLive(() => get(at, { name, page, sort, sort_reverse }), [query], { keeps: true });
  const { rows, tone, isMixed } = useSteady(live.data?.items ?? [], (row) => `${row.vhost}/${row.name}`, live.turn);
  return html`
    <${Head} title=${t('Topics')} about=${t('Super streams as Kafka clients see them.')} />
    <div class="row">
      <input type="search" aria-label=${t('Name contains')} placeholder=${t('Name contains')} value=${name ?? ''}
        onInput=${onValue((value) => refine({ name: value, page: null }))} />
      <${VhostChoice} vhosts=${vhosts} value=${vhost} />
      <${SortAgain} isMixed=${isMixed} />
    </div>
    ${!live.data ? html`<${Pending} of=${live} />` : !rows.length ? html`
      <${Empty} title=${t('No topic is here.')}>${t('Create one with a Kafka client, or add a super stream.')}<//>` : html`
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
function Partitions({ topic: { vhost, partitions } }) {
  return html`
    <section class="stack">
      <h2>${t('Partitions')}</h2>
      <${Table} label=${t('Partitions')} rows=${partitions} id="partition" columns=${columns([
        { name: t('Partition'), kind: 'name', cell: (row) => html`<${QueueLink} vhost=${vhost} name=${row.stream} />` },
        { name: t('Leader'), cell: (row) => row.leader ?? html`<${NoLeader} />` },
        { name: t('Replicas'), kind: 'wide', cell: (row) => row.replicas.join(', ') },
        { name: t('First offset'), kind: 'number wide', cell: (row) => (row.leader ? count(row.first_offset) : '–') },
        { name: t('End offset'), kind: 'number', cell: (row) => (row.leader ? count(row.end_offset) : '–') },
        { name: t('Size'), kind: 'number', cell: (row) => (row.leader ? bytes(row.bytes) : '–') },
      ])} />
    </section>`;
}

/** @param {{topic: any}} props */
function Configuration({ topic: { config } }) {
  const rows = Object.entries(config).map(([name, setting]) => ({ name, ...setting }));
  return html`
    <section class="stack">
      <h2>${t('Settings')}</h2>
      <${Table} label=${t('Settings')} rows=${rows} id="name" columns=${columns([
        { name: t('Setting'), kind: 'name', cell: (row) => row.name },
        { name: t('Value'), cell: (row) => row.value },
        { name: t('From'), kind: 'wide', cell: (row) => html`<span class=${row.origin === 'default' ? 'soft' : ''}>${ORIGINS[row.origin]?.()}</span>` },
      ])} />
    </section>`;
}

/** @param {{vhost: string, name: string}} props */
function Topic({ vhost, name }) {
  const at = path('topics', vhost, name);
  const live = useLive(() => get(at), [at]);
  const topic = live.data;
  const [isDeleting, setDeleting] = useState(false);
  const head = html`
    <${Head} title=${name} path=${html`<a href="#/topics">${t('Topics')}</a>`}>
      ${topic && html`<${Act} kind="danger" onClick=${() => setDeleting(true)}>${t('Delete')}<//>`}
    <//>`;
  if (!topic) return html`${head}<${Pending} of=${live} name=${name} />`;
  return html`
    ${head}
    <${Figures} of=${[[t('Partitions'), count(topic.partition_count)], [t('Offsets'), count(topic.offsets)], [t('Size'), bytes(topic.bytes)]]} />
    <${Partitions} topic=${topic} />
    <${Configuration} topic=${topic} />
    ${isDeleting && html`<${DeleteTopic} vhost=${vhost} name=${name} next="#/topics" onClose=${() => setDeleting(false)} />`}
    <${Facts} of=${[[t('Virtual host'), vhost], [t('Exchange'), html`<${ExchangeLink} vhost=${vhost} name=${name} />`]]} />`;
}

/** @param {import('../../pages.js').PageProps} props */
export function Topics({ parts: [vhost, name], query }) {
  return vhost !== undefined && name !== undefined
    ? html`<${Topic} vhost=${vhost} name=${name} />`
    : html`<${List} query=${vhost === undefined ? query : { vhost, ...query }} />`;
}
