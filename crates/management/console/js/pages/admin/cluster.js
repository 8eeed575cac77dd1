/** The cluster: its nodes, and the replicas that each has of the replication groups. */

import { link } from '../../address.js';
import { get } from '../../api.js';
import { bytes, count, duration } from '../../format.js';
import { html } from '../../html.js';
import { useLive } from '../../live.js';
import { has } from '../../store.js';
import { t } from '../../text.js';
import { alarmOf } from '../../ui/alarms.js';
import { Empty, Head, Pending, Tag } from '../../ui/widgets/parts.js';
import { Table, columns } from '../../ui/widgets/table.js';
import { Decommission, Moves } from './moves.js';

/** Entries that a follower may lack before it counts as catching up: under load it always lacks a few. */
const LAG = 100;

/** @param {{node: any}} props */
function NodeState({ node }) {
  if (!node.running) return html`<${Tag} tone="bad">${t('down')}<//>`;
  if (node.being_drained) return html`<${Tag} tone="warn">${t('drained')}<//>`;
  return alarmOf(node) ? html`<${Tag} tone="bad">${alarmOf(node)}<//>` : t('serves clients');
}

/** @param {{replica: any, leader: any}} props */
function ReplicaState({ replica, leader }) {
  if (!replica) return '';
  if (['noproc', 'failed'].includes(replica.state)) return html`<${Tag} tone="bad">${t('down')}<//>`;
  if (replica.state === 'unknown') return html`<${Tag} tone="warn">${t('no answer')}<//>`;
  if (replica.state === 'leader') return html`<${Tag}>${t('leader')}<//>`;
  if (replica.state === 'learner') return html`<${Tag} tone="warn">${t('joining')}<//>`;
  const lag = (leader?.applied_index ?? 0) - (replica.applied_index ?? Infinity);
  return lag > LAG ? html`<${Tag} tone="warn">${t('{entries} entries behind', { entries: count(lag) })}<//>` : t('follower');
}

/** @param {{nodes: any[], replicas: any[]}} props */
function Groups({ nodes, replicas }) {
  const groups = [...new Set(replicas.map((replica) => replica.group))].map((group) => {
    const own = replicas.filter((replica) => replica.group === group);
    return { group, replicas: own, leader: own.find((replica) => replica.state === 'leader') };
  });
  return html`
    <section class="stack">
      <h2>${t('Replication groups')}</h2>
      <p class="soft">${t('Each quorum queue and stream belongs to one group, which confirms and delivers while it has a leader.')}</p>
      <${Table} label=${t('Replication groups')} rows=${groups} id=${(/** @type {any} */ row) => String(row.group)} columns=${columns([
        { name: t('Replication group'), cell: (row) => html`${row.group} ${!row.leader && html`<${Tag} tone="bad">${t('no leader')}<//>`}` },
        ...nodes.map((node) => ({
          name: node.name,
          cell: (/** @type {any} */ row) => html`
            <${ReplicaState} leader=${row.leader} replica=${row.replicas.find((/** @type {any} */ replica) => replica.node === node.name)} />`,
        })),
        { name: t('Elections'), kind: 'number', cell: (row) => row.leader && count(row.leader.term) },
      ])} />
    </section>`;
}

export function Cluster() {
  const live = useLive(async () => {
    const [nodes, replicas, moves] = await Promise.all([get('nodes'), get('replicas'), get('moves')]);
    return { nodes, replicas, moves };
  }, []);
  const head = html`<${Head} title=${t('Cluster')} about=${t('Nodes, and the replicas that they have.')} />`;
  if (!live.data) return html`${head}<${Pending} of=${live} />`;
  const { nodes, replicas, moves } = live.data;
  const led = (/** @type {any} */ node) => replicas.filter((/** @type {any} */ replica) => replica.node === node.name && replica.state === 'leader').length;
  const zone = (/** @type {any} */ node) =>
    replicas.find((/** @type {any} */ replica) => replica.node === node.name)?.zone;
  return html`
    ${head}
    <${Table} label=${t('Nodes')} rows=${nodes} id=${(/** @type {any} */ node) => node.name} columns=${columns([
      { name: t('Node'), cell: (node) => html`<a href=${link(['nodes', node.name])}>${node.name}</a>` },
      nodes.some(zone) && { name: t('Zone'), cell: zone },
      { name: t('State'), cell: (node) => html`<${NodeState} node=${node} />` },
      { name: t('Groups led'), kind: 'number', cell: (node) => count(led(node)) },
      { name: t('Memory'), kind: 'number', cell: (node) => node.mem_used && bytes(node.mem_used) },
      { name: t('Disk free'), kind: 'number', cell: (node) => node.disk_free ? bytes(node.disk_free) : '' },
      { name: t('Running for'), kind: 'number', cell: (node) => node.uptime && duration(node.uptime / 1000) },
      has('administrator') && nodes.length > 3 && {
        name: t('Actions'),
        cell: (node) => node.running && html`<${Decommission} name=${node.name} />`,
      },
    ])} />
    ${replicas.length > 0 && html`<${Moves} moves=${moves} />`}
    ${replicas.length > 0 ? html`<${Groups} nodes=${nodes} replicas=${replicas} />` : html`<${Empty} title=${t('This broker is in no cluster')} />`}`;
}
