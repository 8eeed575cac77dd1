/** Messages that the broker delivers later: when each is due, and the way to cancel it. */

import { refine } from '../../address.js';
import { call, get, path, search } from '../../api.js';
import { bytes, duration, time } from '../../format.js';
import { html, onValue, useEffect, useState } from '../../html.js';
import { useLive } from '../../live.js';
import { has } from '../../store.js';
import { rich, t } from '../../text.js';
import { Act, Check, Dialog, Field } from '../../ui/widgets/dialog.js';
import { ExchangeLink } from '../../ui/widgets/links.js';
import { Empty, Head, Pending, tableText } from '../../ui/widgets/parts.js';
import { Table, columns } from '../../ui/widgets/table.js';
import { whyParked } from '../../ui/messages/parked.js';
import { FilterHint, asFilter } from '../../ui/messages/transfer.js';
import { VhostChoice, useVhosts } from '../../ui/vhosts.js';

const SHOWN = 100;

/** @param {any} row */
const canResume = (row) => ['user_deleted', 'forbidden'].includes(row.parked);

/** @param {{vhost: string, message: any, onClose: () => void}} props */
function Cancel({ vhost, message, onClose }) {
  const submit = () => call('DELETE', path('scheduled', vhost, message.id) + search({ due_at: message.due_at }));
  return html`
    <${Dialog} title=${t('Cancel the message')} action=${t('Cancel it')} cancel=${t('Keep it')} isDanger onSubmit=${submit} onClose=${onClose}>
      <p>${message.rule ? t('No further copies are delivered.') : t('It is lost, and never delivered.')}</p>
    <//>`;
}

/** @param {{vhost: string, message: any, onClose: () => void}} props */
function Resume({ vhost, message, onClose }) {
  const [to, setTo] = useState(/** @type {string} */ (message.user));
  const submit = () => call('POST', path('scheduled', vhost, message.id, 'resume'), { to });
  return html`
    <${Dialog} title=${t('Resume the message')} action=${t('Resume')} onSubmit=${submit} onClose=${onClose}>
      <${Field} label=${t('The user who publishes its copies')} required value=${to} onInput=${setTo} />
    <//>`;
}

/**
 * The scheduled messages of a virtual host, or those that would enter one of its queues.
 * @param {{vhost: string, queue?: string, query: Record<string, string>, children?: import('../../html.js').Children}} props
 */
export function ScheduledMessages({ vhost, queue, query, children }) {
  const [filter, setFilter] = useState(query.filter ?? '');
  const [cancelled, setCancelled] = useState(/** @type {any} */ (null));
  const [resumed, setResumed] = useState(/** @type {any} */ (null));
  useEffect(() => setFilter(query.filter ?? ''), [query.filter]);
  const wanted = { filter: query.filter ? [query.filter] : [], queue, parked: query.parked };
  const live = useLive(() => get(path('scheduled', vhost), { ...wanted, count: SHOWN }), [vhost, queue, query.filter, query.parked], { once: true, keeps: true });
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
      <${Check} label=${t('Parked')} checked=${Boolean(query.parked)} onChange=${() => refine({ parked: query.parked ? '' : 'true' })} />
      ${children}
    </form>
    <p class="soft small hint">${FilterHint()} ${!has('monitoring') && t('Only your own messages are listed.')}</p>
    ${!live.data ? html`<${Pending} of=${live} />` : !rows.length ? html`
      <${Empty} title=${query.filter || query.parked || !has('monitoring') ? t('No message matches.') : queue ? t('Nothing is scheduled for this queue.') : t('Nothing is scheduled in virtual host {vhost}.', { vhost })}>
        ${rich('A message with the header {header} waits for so many milliseconds.', { header: html`<code>x-delay</code>` })}
      <//>` : html`
      <${Table} label=${t('Scheduled')} rows=${rows} isOld=${live.isOld} id="id" columns=${columns([
        { name: t('Due'), cell: (row) => row.parked ? html`<span class="warn">${t('Parked')}</span> <span class="soft small">${whyParked(row.parked)}</span>`
          : html`${time(row.due_at)} <span class="soft small">${t('in {time}', { time: duration(Math.max(0, row.due_at - Date.now()) / 1000) })}</span>` },
        anyRecurs && { name: t('Rule'), cell: (row) => row.rule ? html`<code>${row.rule}</code> <span class="soft small">${row.user}</span>` : '–' },
        anyRecurs && { name: t('Remaining'), kind: 'number', cell: (row) => row.remaining ?? '∞' },
        { name: t('Exchange'), cell: (row) => html`<${ExchangeLink} vhost=${vhost} name=${row.exchange} />` },
        { name: t('Routing key'), cell: (row) => html`<code>${row.routing_key}</code>` },
        { name: t('Headers'), kind: 'wide', cell: (row) => html`<span class="small">${tableText(row.properties.headers)}</span>` },
        { name: t('Size'), kind: 'number wide', cell: (row) => bytes(row.payload_bytes) },
        has('administrator') && rows.some(canResume) && { name: t('Parked'), kind: 'tight', cell: (row) => canResume(row) && html`<${Act} kind="plain" onClick=${() => setResumed(row)}>${t('Resume')}<//>` },
        (has('administrator') || !has('monitoring')) && { name: '', kind: 'tight', cell: (row) => html`<${Act} kind="plain" onClick=${() => setCancelled(row)}>${t('Cancel')}<//>` },
      ])} />
      ${rows.length === SHOWN && html`<p class="soft">${t('The first {n}. A filter shows others.', { n: SHOWN })}</p>`}`}
    ${resumed && html`<${Resume} vhost=${vhost} message=${resumed} onClose=${() => { setResumed(null); live.reload(); }} />`}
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
