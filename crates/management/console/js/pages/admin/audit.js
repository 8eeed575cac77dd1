/** The audit logs of all nodes: who changed or read what, who logged in, and who was denied. */

import { link, refine } from '../../address.js';
import { get } from '../../api.js';
import { count, moment } from '../../format.js';
import { html, onValue } from '../../html.js';
import { useLive } from '../../live.js';
import { t } from '../../text.js';
import { Empty, Facts, Head, Pending, Tag, tableText, valueText } from '../../ui/widgets/parts.js';
import { Table, columns } from '../../ui/widgets/table.js';

/** @type {() => Record<string, string>} */
const OUTCOMES = () => ({ begun: t('begun'), succeeded: t('succeeded'), denied: t('denied'), failed: t('failed'), unknown: t('unknown') });

/** @type {Record<string, 'warn' | 'bad'>} */
const TONES = { denied: 'bad', failed: 'warn', unknown: 'warn' };

/** @type {() => [string, string][]} */
const TEXTS = () => [['user', t('User')], ['action', t('Action')], ['vhost', t('Virtual host')], ['object', t('Object')]];

/** @type {() => [string, string][]} */
const DAYS = () => [['since', t('From the day (UTC)')], ['until', t('Before the day (UTC)')]];

/** Another filter begins at the latest record again. @param {string} name */
const choose = (name) => onValue((value) => refine({ [name]: value, after: '' }));

/** @param {{query: Record<string, string>}} props */
function Filters({ query }) {
  return html`
    <div class="row">
      ${TEXTS().map(([name, label]) => html`
        <input type="search" key=${name} aria-label=${label} placeholder=${label} value=${query[name] ?? ''} onChange=${choose(name)} />`)}
    </div>
    <div class="row">
      <div class="chips" role="group" aria-label=${t('Outcome')}>
        ${Object.entries({ '': t('all'), ...OUTCOMES() }).map(([outcome, text]) => html`
          <button type="button" key=${outcome} aria-pressed=${outcome === (query.outcome ?? '')} onClick=${() => refine({ outcome, after: '' })}>${text}</button>`)}
      </div>
      ${DAYS().map(([name, label]) => html`
        <label class="row" key=${name}>${label} <input type="date" value=${query[name]?.slice(0, 10) ?? ''} onChange=${choose(name)} /></label>`)}
    </div>`;
}

/** In one line, and under each other when the user opens it. @param {any} record */
const details = (record) => html`
  <details class="more small">
    <summary>${record.reason || tableText(record.details) || `${record.node} #${record.number}`}</summary>
    <${Facts} of=${[
      [t('Time'), record.time], [t('Node'), record.node], [t('Number'), record.number], [t('Reason'), record.reason],
      ...Object.entries(record.details).map(([name, value]) => [name, valueText(value)]),
    ]} />
  </details>`;

/** @param {{records: any[]}} props */
function Records({ records }) {
  const outcomes = OUTCOMES();
  return html`
    <${Table} label=${t('Audit log')} rows=${records} id=${(/** @type {any} */ { node, number }) => `${node} ${number}`} columns=${columns([
      { name: t('Time'), kind: 'tight', cell: (record) => moment(Date.parse(record.time)) },
      { name: t('Who'), kind: 'long', cell: (record) => html`${record.user}<div class="soft small">${record.interface} ${record.address}</div>` },
      { name: t('What'), kind: 'long', cell: (record) => html`
        <code>${record.action}</code><div>${record.object} <span class="soft small">${record.vhost}</span></div>` },
      { name: t('Outcome'), cell: (record) => html`
        <${Tag} tone=${TONES[record.outcome]}>${outcomes[record.outcome] ?? record.outcome}<//>${record.count > 1 && ` × ${count(record.count)}`}` },
      { name: t('Details'), kind: 'wide rest', cell: details },
    ])} />`;
}

/** @param {import('../../pages.js').PageProps} props */
export function Audit({ query }) {
  // Each search is itself recorded.
  const live = useLive(() => get('audit', query), [query], { once: true });
  const { records = [], next = null } = live.data ?? {};
  return html`
    <${Head} title=${t('Audit log')} about=${t('Who changed or read what, who logged in, and who was denied, the latest first.')} />
    <${Filters} query=${query} />
    ${!live.data ? html`<${Pending} of=${live} />` : records.length ? html`<${Records} records=${records} />` : html`
      <${Empty} title=${next ? t('No record matches so far. Older ones may.') : t('No record matches.')} />`}
    <div class="row">
      ${query.after && html`<a href=${link(['audit'], { ...query, after: '' })}>${t('Latest records')}</a>`}
      ${next && html`<a href=${link(['audit'], { ...query, after: next })}>${t('Older records')}</a>`}
    </div>`;
}
