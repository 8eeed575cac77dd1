/** The consumer groups of Kafka's clients, or one of them: who reads which partition, and how far it has come. */

import { go, link, refine } from '../../address.js';
import { call, get, getList, path } from '../../api.js';
import { count, duration, time } from '../../format.js';
import { html, onValue, useState } from '../../html.js';
import { useLive } from '../../live.js';
import { t } from '../../text.js';
import { VhostChoice, useVhosts, vhostColumn } from '../../ui/vhosts.js';
import { Act, Remove } from '../../ui/widgets/dialog.js';
import { TopicLink } from '../../ui/widgets/links.js';
import { Empty, Facts, Figures, Head, Pending, Tag } from '../../ui/widgets/parts.js';
import { Pages, SortAgain, Table, columns, useSteady } from '../../ui/widgets/table.js';
import { NextRecord, ResetOffsets, isLagging, partitionId } from './offsets.js';

/** From this delay on, a group's page shows its next record. Clients commit every 5 seconds by default. */
const STANDING_S = 10;

/** @param {{state: string}} props */
function State({ state }) {
  if (state === 'Stable') return t('stable');
  return state === 'Empty' ? html`<span class="soft">${t('no members')}</span>` : html`<${Tag} tone="warn">${t('rebalancing')}<//>`;
}

/** @param {number | null} number */
const known = (number) => (number === null ? '–' : count(number));

/** How long the oldest uncommitted record has waited since the coordinator first saw it. @param {any} group */
function delay({ delay_seconds: seconds, is_behind: isBehind }) {
  const text = t('at least {time}', { time: duration(seconds) });
  return seconds ? html`<span class=${isBehind ? 'bad' : ''}>${text}</span>` : '–';
}

/** The lag omits partitions without a leader. @param {any} group */
function lagOf({ lag, partitions_without_leader: omitted }) {
  return html`${count(lag)} ${omitted > 0 && html`<${Tag} tone="warn">${t('no leader')}<//>`}`;
}

/** @param {{query: Record<string, string>}} props */
function List({ query }) {
  const vhosts = useVhosts();
  const { vhost = '', name, page = '1', sort, sort_reverse } = query;
  const at = vhost ? path('consumer-groups', vhost) : 'consumer-groups';
  const live = useLive(() => getList(at, { name, page, sort, sort_reverse }), [query], { keeps: true });
  const { rows, tone, isMixed } = useSteady(live.data?.items ?? [], ({ vhost: host, name: one }) => `${host}/${one}`, live.turn);
  const shown = columns([
    {
      name: t('Name'), sort: 'name', isText: true, kind: 'name',
      cell: (group) => html`<a href=${link(['consumer-groups', group.vhost, group.name])}>${group.name}</a>`,
    },
    vhostColumn(vhosts, { isSorted: true }),
    { name: t('State'), sort: 'state', isText: true, cell: (group) => html`<${State} state=${group.state} />` },
    { name: t('Topics'), kind: 'wide', cell: (group) => group.topics.join(', ') },
    { name: t('Members'), sort: 'member_count', kind: 'number', cell: (group) => count(group.member_count) },
    { name: t('Lag'), sort: 'lag', kind: 'number', cell: lagOf },
    { name: t('Delay'), sort: 'delay_seconds', kind: 'number', cell: delay },
  ]);
  return html`
    <${Head} title=${t('Consumer groups')} />
    <div class="row">
      <input type="search" aria-label=${t('Name contains')} placeholder=${t('Name contains')} value=${name ?? ''}
        onInput=${onValue((value) => refine({ name: value, page: null }))} />
      <${VhostChoice} vhosts=${vhosts} value=${vhost} />
      <${SortAgain} isMixed=${isMixed} />
    </div>
    ${!live.data ? html`<${Pending} of=${live} />` : !rows.length ? html`
      <${Empty} title=${t('No consumer group is here.')}>${t('A group appears when a Kafka client joins it or commits an offset.')}<//>` : html`
      <${Table} label=${t('Consumer groups')} rows=${rows} query=${query} columns=${shown} tone=${tone} isOld=${live.isOld} />
      <${Pages} of=${live.data} />`}`;
}

/** @param {{group: any}} props */
function Partitions({ group: { vhost, partitions, members } }) {
  const names = new Map(members.map((/** @type {any} */ member) => [member.id, member.instance_id ?? member.id]));
  const show = (/** @type {any} */ row) => {
    refine({ next: partitionId(row) });
    scrollTo(0, 0);
  };
  return html`
    <section class="stack">
      <h2>${t('Partitions')}</h2>
      <${Table} label=${t('Partitions')} rows=${partitions} id=${partitionId} columns=${columns([
        { name: t('Topic'), kind: 'name', cell: (row) => html`<${TopicLink} vhost=${vhost} name=${row.topic} />` },
        { name: t('Partition'), kind: 'number', cell: (row) => row.partition },
        { name: t('Committed offset'), kind: 'number wide', cell: (row) => known(row.offset) },
        { name: t('End offset'), kind: 'number wide', cell: (row) => known(row.end_offset) },
        { name: t('Lag'), kind: 'number', cell: (row) => known(row.lag) },
        { name: t('Last commit'), kind: 'wide', cell: (row) => (row.committed_at ? time(row.committed_at) : '–') },
        { name: t('Member'), kind: 'wide', cell: (row) => html`<span class="small">${names.get(row.member) ?? '–'}</span>` },
        { name: '', kind: 'tight', cell: (row) => isLagging(row) && html`
            <button type="button" class="plain" onClick=${() => show(row)}>${t('Next record')}</button>` },
      ])} />
    </section>`;
}

/** @param {{group: any}} props */
function Members({ group: { members, partitions } }) {
  const share = (/** @type {string} */ id) => partitions.filter((/** @type {any} */ row) => row.member === id).length;
  return html`
    <section class="stack">
      <h2>${t('Members')}</h2>
      <${Table} label=${t('Members')} rows=${members} id="id" columns=${columns([
        { name: t('Member'), kind: 'name', cell: (row) => row.id },
        { name: t('Static name'), isRare: true, cell: (row) => row.instance_id ?? '' },
        { name: t('Protocol'), kind: 'wide', cell: (row) => row.type },
        { name: t('Address'), kind: 'wide', cell: (row) => row.host },
        { name: t('Partitions'), kind: 'number', cell: (row) => count(share(row.id)) },
      ])} />
    </section>`;
}

/** @param {{vhost: string, name: string, query: Record<string, string>}} props */
function Group({ vhost, name, query }) {
  const [isResetting, setResetting] = useState(false);
  const at = path('consumer-groups', vhost, name);
  const live = useLive(() => get(at), [at]);
  const group = live.data;
  const remove = async () => {
    await call('DELETE', at);
    go(link(['consumer-groups']));
  };
  const head = html`
    <${Head} title=${name} path=${html`<a href="#/consumer-groups">${t('Consumer groups')}</a>`}>
      ${group && html`
        <${Act} onClick=${() => setResetting(true)}>${t('Reset offsets')}<//>
        <${Remove} kind="danger" title=${t('Delete the consumer group {name}', { name })} label=${t('Delete')} name=${name} onSubmit=${remove}>
          ${t('Its offsets are lost. Its topics stay as they are.')}
          ${group.member_count > 0 && html` <strong>${t('Stop the consumers of this group first.')}</strong>`}
        <//>`}
    <//>`;
  if (!group) return html`${head}<${Pending} of=${live} name=${name} />`;
  // A group that keeps up has a lag now and then, with which the record would come and go.
  const showsNext = Boolean(query.next) || group.is_behind || !group.member_count || group.delay_seconds >= STANDING_S;
  return html`
    ${head}
    <${Figures} of=${[
      [t('State'), html`<${State} state=${group.state} />`], [t('Members'), count(group.member_count)], [t('Lag'), lagOf(group)],
      [t('Delay'), delay(group)],
    ]} />
    ${isResetting && html`<${ResetOffsets} group=${group} onClose=${() => setResetting(false)} />`}
    ${showsNext && group.partitions.some(isLagging) && html`
      <${NextRecord} group=${group} chosen=${query.next} turn=${live.turn} />`}
    ${group.partitions.length > 0 && html`<${Partitions} group=${group} />`}
    ${group.members.length > 0 && html`<${Members} group=${group} />`}
    <${Facts} of=${[
      [t('Virtual host'), group.vhost], [t('Coordinator'), group.node], [t('Assignor'), group.protocol],
      [t('Protocol'), group.type], [t('Rebalances'), count(group.generation)],
    ]} />`;
}

/** @param {import('../../pages.js').PageProps} props */
export function ConsumerGroups({ parts: [vhost, name], query }) {
  return vhost !== undefined && name !== undefined
    ? html`<${Group} vhost=${vhost} name=${name} query=${query} />`
    : html`<${List} query=${vhost === undefined ? query : { vhost, ...query }} />`;
}
