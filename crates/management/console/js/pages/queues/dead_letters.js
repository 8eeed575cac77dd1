/** Dead letters of the whole broker: in which queues they are, why they died, and the way back. */

import { refine } from '../../address.js';
import { get, path } from '../../api.js';
import { age, count } from '../../format.js';
import { html, onValue, useState } from '../../html.js';
import { refreshNow, useLive } from '../../live.js';
import { rich, t, word } from '../../text.js';
import { Act } from '../../ui/widgets/dialog.js';
import { QueueLink } from '../../ui/widgets/links.js';
import { Empty, Head, Pending, Tag } from '../../ui/widgets/parts.js';
import { Redrive } from '../../ui/messages/redrive.js';
import { Pages, Table, columns } from '../../ui/widgets/table.js';
import { VhostChoice, useVhosts, vhostColumn } from '../../ui/vhosts.js';

/** @typedef {{reason: string, queue: string, messages: number, again: number}} Reason `again`: messages that had died so before. */

/** Why the first messages of a queue died. @param {any} row */
function reasons({ vhost, reasons: all, examined, messages }) {
  const isAll = examined >= messages;
  const text = (/** @type {Reason} */ { reason, queue, messages: n }) => {
    const values = { reason: word(reason), queue: html`<${QueueLink} vhost=${vhost} name=${queue} />` };
    return isAll || all.length > 1 ? rich('{n} {reason} in {queue}', { n, ...values }) : rich('{reason} in {queue}', values);
  };
  const again = (/** @type {Reason} */ { again: n }) => n > 0 && html` <${Tag} tone="warn">${t('{n} not for the first time', { n })}<//>`;
  return html`${all.map((/** @type {Reason} */ one) => html`<div>${text(one)}${again(one)}</div>`)}
    ${!isAll && html`<div class="soft small">${t('the first {n} were looked at', { n: examined })}</div>`}`;
}

/** @param {import('../../pages.js').PageProps} props */
export function DeadLetters({ query }) {
  const vhosts = useVhosts();
  const [chosen, setChosen] = useState(/** @type {any} */ (null));
  const { vhost = '', queue = '', page = '1' } = query;
  // The broker looks into every queue for this, so it is asked for it once and when the user wants.
  const live = useLive(() => get(vhost ? path('dead-letters', vhost) : 'dead-letters', {
    page, name: queue, sort: 'messages', sort_reverse: true }), [vhost, queue, page], { once: true, keeps: true });
  const rows = live.data?.items ?? [];
  const close = () => { setChosen(null); refreshNow(); };
  return html`
    <${Head} title=${t('Dead letters')} about=${t('Messages that were rejected, expired or dropped, and were put into another queue.')} />
    <div class="row">
      <input type="search" aria-label=${t('Name contains')} placeholder=${t('Name contains')} value=${queue}
        onInput=${onValue((value) => refine({ queue: value, page: null }))} />
      <${VhostChoice} vhosts=${vhosts} value=${vhost} />
    </div>
    ${!live.data ? html`<${Pending} of=${live} />` : !rows.length ? html`
      <${Empty} title=${queue || vhost ? t('There are no dead letters in queues like this.') : t('There are no dead letters.')}>
        ${queue || vhost ? html`<a href="#/dead-letters">${t('See all dead letters')}</a>` : rich('A queue keeps them if it has a {exchange}, by an argument or a policy.', { exchange: html`<code>dead-letter-exchange</code>` })}
      <//>` : html`
      <${Table} label=${t('Dead letters')} rows=${rows} query=${query} isOld=${live.isOld} columns=${columns([
        { name: t('In queue'), kind: 'name', cell: (row) => html`<${QueueLink} ...${row} view="messages" />` },
        vhostColumn(vhosts),
        { name: t('Messages'), kind: 'number', cell: (row) => count(row.messages) },
        { name: t('Why'), cell: reasons },
        { name: t('Oldest'), kind: 'number wide', cell: (row) => age(row.oldest_received_at) },
        { name: '', kind: 'tight', cell: (row) => html`<${Act} onClick=${() => setChosen(row)}>${t('Send back …')}<//>` },
      ])} />
      <${Pages} of=${live.data} />`}
    ${chosen && html`
      <${Redrive} vhost=${chosen.vhost} queue=${chosen.name} origins=${chosen.reasons.map((/** @type {Reason} */ { queue: from }) => from)}
        again=${chosen.reasons.reduce((/** @type {number} */ sum, /** @type {Reason} */ one) => sum + one.again, 0)} onClose=${close} />`}`;
}
