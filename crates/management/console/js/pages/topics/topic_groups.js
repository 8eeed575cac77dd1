/** The consumer groups that read a topic, or one of its partitions. */

import { link } from '../../address.js';
import { getList, path } from '../../api.js';
import { count } from '../../format.js';
import { html } from '../../html.js';
import { useLive } from '../../live.js';
import { t } from '../../text.js';
import { Pending } from '../../ui/widgets/parts.js';
import { Table, columns } from '../../ui/widgets/table.js';

/** A row for each group, of the API's rows for each group and partition. @param {any[]} rows */
function summed(rows) {
  const groups = new Map();
  for (const row of rows) {
    const { lag = null, lacksLeader = false } = groups.get(row.name) ?? {};
    const sum = row.lag === null ? lag : lag + row.lag;
    groups.set(row.name, { ...row, lag: sum, lacksLeader: lacksLeader || row.end_offset === null });
  }
  return [...groups.values()];
}

/** @param {{vhost: string, topic: string, partition?: number}} props */
export function TopicGroups({ vhost, topic, partition }) {
  const at = path('topics', vhost, topic, 'groups');
  const live = useLive(() => getList(at), [at]);
  if (!live.data) return html`<${Pending} of=${live} />`;
  const isOfOne = partition !== undefined;
  const rows = summed(live.data.filter((/** @type {any} */ row) => !isOfOne || row.partition === partition));
  const next = isOfOne && `${topic}/${partition}`;
  return !rows.length ? html`<p class="soft">${t('No consumer group is here.')}</p>` : html`
    <${Table} label=${t('Consumer groups')} rows=${rows} id="name" columns=${columns([
      { name: t('Consumer group'), kind: 'name', cell: ({ name }) => html`
          <a href=${link(['consumer-groups', vhost, name], { next })}>${name}</a>` },
      { name: t('Members'), kind: 'number', cell: (row) => count(row.member_count) },
      isOfOne && { name: t('Committed offset'), kind: 'number wide', cell: (row) => count(row.offset) || '–' },
      { name: t('Lag'), kind: 'number', cell: (row) => (row.lacksLeader ? t('no leader') : count(row.lag) || '–') },
    ])} />`;
}
