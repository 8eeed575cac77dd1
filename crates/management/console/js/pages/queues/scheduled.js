/** Messages that the broker delivers later: when each is due, and the way to cancel it. */

import { refine } from '../../address.js';
import { call, get, path, search } from '../../api.js';
import { bytes, duration, time } from '../../format.js';
import { html, onValue, useEffect, useState } from '../../html.js';
import { useLive } from '../../live.js';
import { has } from '../../store.js';
import { rich, t } from '../../text.js';
import { Act, Dialog } from '../../ui/widgets/dialog.js';
import { ExchangeLink } from '../../ui/widgets/links.js';
import { Empty, Head, Pending, tableText } from '../../ui/widgets/parts.js';
import { Table, columns } from '../../ui/widgets/table.js';
import { FilterHint, asFilter } from '../../ui/messages/transfer.js';
import { VhostChoice, useVhosts } from '../../ui/vhosts.js';

const SHOWN = 100;

/** @param {{vhost: string, message: any, onClose: () => void}} props */
function Cancel({ vhost, message, onClose }) {
  const submit = () => call('DELETE', path('scheduled', vhost, message.id) + search({ due_at: message.due_at }));
  return html`
    <${Dialog} title=${t('Cancel the message')} action=${t('Cancel it')} cancel=${t('Keep it')} isDanger onSubmit=${submit} onClose=${onClose}>
      <p>${message.rule ? t('No further copies are delivered.') : t('It is lost, and never delivered.')}</p>
    <//>`;
}

/**
 * The scheduled messages of a virtual host, or those that would enter one of its queues.
 * @param {{vhost: string, queue?: string, query: Record<string, string>, children?: import('../../html.js').Children}} props
 */
export function ScheduledMessages({ vhost, queue, query, children }) {
  const [filter, setFilter] = useState(query.filter ?? '');
  const [cancelled, setCancelled] = useState(/** @type {any} */ (null));
  useEffect(() => setFilter(query.filter ?? ''), [query.filter]);
  const wanted = { filter: query.filter ? [query.filter] : [], queue };
  const live = useLive(() => get(path('scheduled', vhost), { ...wanted, count: SHOWN }), [vhost, queue, query.filter], { once: true, keeps: true });
  const submit = (/** @type {SubmitEvent} */ event) => {
    event.preventDefault();
    refine({ filter: asFilter(filter) });
  };
  const rows = live.data ?? [];
  const anyRecurs = rows.some((/** @type {any} */ row) => row.rule);
  return html`
    <form class="row" onSubmit=${submit}>
      <input type="search" style=${{ flex: '0 1 320px' }} aria-label=${t('Filter')} placeholder=${t('Text, header, key or property')} value=${filter}
        onInput=${onValue(setFilter)} />
      <button type="submit">${t('Filter')}</button>
      ${children}
    </form>
    <p class="soft small hint">${FilterHint()}</p>
    ${!live.data ? html`<${Pending} of=${live} />` : !rows.length ? html`
      <${Empty} title=${query.filter ? t('No message matches.') : queue ? t('Nothing is scheduled for this queue.') : t('Nothing is scheduled in virtual host {vhost}.', { vhost })}>
        ${rich('A message with the header {header} waits for so many milliseconds.', { header: html`<code>x-delay</code>` })}
      <//>` : html`
      <${Table} label=${t('Scheduled')} rows=${rows} isOld=${live.isOld} id="id" columns=${columns([
        { name: t('Due'), cell: (row) => html`${time(row.due_at)} <span class="soft small">${t('in {time}', { time: duration(Math.max(0, row.due_at - Date.now()) / 1000) })}</span>` },
        anyRecurs && { name: t('Rule'), cell: (row) => row.rule ? html`<code>${row.rule}</code> <span class="soft small">${row.user}</span>` : '–' },
        anyRecurs && { name: t('Remaining'), kind: 'number', cell: (row) => row.remaining ?? '∞' },
        { name: t('Exchange'), cell: (row) => html`<${ExchangeLink} vhost=${vhost} name=${row.exchange} />` },
        { name: t('Routing key'), cell: (row) => html`<code>${row.routing_key}</code>` },
        { name: t('Headers'), kind: 'wide', cell: (row) => html`<span class="small">${tableText(row.properties.headers)}</span>` },
        { name: t('Size'), kind: 'number wide', cell: (row) => bytes(row.payload_bytes) },
        has('administrator') && { name: '', kind: 'tight', cell: (row) => html`<${Act} kind="plain" onClick=${() => setCancelled(row)}>${t('Cancel')}<//>` },
      ])} />
      ${rows.length === SHOWN && html`<p class="soft">${t('The first {n}. A filter shows others.', { n: SHOWN })}</p>`}`}
    ${cancelled && html`<${Cancel} vhost=${vhost} message=${cancelled} onClose=${() => { setCancelled(null); live.reload(); }} />`}`;
}

/** @param {import('../../pages.js').PageProps} props */
export function Scheduled({ query }) {
  const vhosts = useVhosts();
  const vhost = query.vhost || vhosts[0] || '/';
  return html`
    <${Head} title=${t('Scheduled')} about=${t('Messages that are delivered at their time.')} />
    <${ScheduledMessages} vhost=${vhost} query=${query}><${VhostChoice} vhosts=${vhosts} value=${vhost} /><//>`;
}
