/** The databases that have queues and outboxes. */

import { get } from '../../api.js';
import { count } from '../../format.js';
import { html } from '../../html.js';
import { useLive } from '../../live.js';
import { t } from '../../text.js';
import { Empty, Head, Pending } from '../../ui/widgets/parts.js';
import { Table, columns } from '../../ui/widgets/table.js';

/** @type {Record<string, () => string>} */
const STATES = { running: () => t('running'), loading: () => t('being read'), down: () => t('unavailable') };

/** A lag, which is unknown while a database is down. @param {number | null} ms */
const lag = (ms) => (ms === null ? '' : t('{n} ms', { n: count(ms) }));

/** @param {any} row */
const state = (row) => html`
  <span class=${row.state === 'down' ? 'bad' : ''}>${STATES[row.state]?.() ?? row.state}</span>
  ${row.problem && html`<div class="bad small">${row.problem}</div>`}`;

export function Databases() {
  const live = useLive(() => get('databases'), []);
  const rows = live.data ?? [];
  return html`
    <${Head} title=${t('Databases')} about=${t('A database has the messages of queues with x-database, and publishes the rows of its outbox.')} />
    ${!live.data ? html`<${Pending} of=${live} />` : !rows.length && html`<${Empty} title=${t('There are none yet.')} />`}
    ${rows.length > 0 && html`
      <${Table} label=${t('Databases')} rows=${rows} id=${(/** @type {any} */ row) => row.name} columns=${columns([
        { name: t('Name'), kind: 'name', cell: (row) => html`${row.name}<div class="soft small">${row.url}</div>` },
        { name: t('State'), cell: state },
        { name: t('Node'), kind: 'wide', cell: (row) => row.owner },
        { name: t('Queues'), kind: 'number', cell: (row) => count(row.queues) },
        { name: t('Commit lag'), kind: 'number wide', cell: (row) => lag(row.commit_lag_ms) },
        { name: t('Outbox lag'), kind: 'number', cell: (row) => lag(row.outbox_lag_ms) },
        { name: t('Rows published'), kind: 'number wide', cell: (row) => count(row.outbox_published) },
        { name: t('Rows rejected'), kind: 'number wide', cell: (row) => count(row.outbox_rejected) },
      ])} />`}`;
}
