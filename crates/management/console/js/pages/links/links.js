/** Shovels and federation links, and the upstreams that have none. The API filters by name only, so this page filters and sorts. */

import { link, refine } from '../../address.js';
import { call, get, path } from '../../api.js';
import { age, count, rate, withoutPassword } from '../../format.js';
import { html, onValue, useEffect, useState } from '../../html.js';
import { refreshNow, useLive } from '../../live.js';
import { has, notify } from '../../store.js';
import { rich, t, word } from '../../text.js';
import { VhostChoice, useVhosts, vhostColumn } from '../../ui/vhosts.js';
import { Act, Remove, act } from '../../ui/widgets/dialog.js';
import { ExchangeLink, QueueLink, exchangeName } from '../../ui/widgets/links.js';
import { Empty, Failure, Head, Pending, Tag } from '../../ui/widgets/parts.js';
import { Pages, SortAgain, Table, columns, useSteady } from '../../ui/widgets/table.js';
import { Edit, SHOVEL, UPSTREAM, parameterPath } from './edit.js';

const PAGE_SIZE = 50;

/** Links follow their parameters a moment later, so the list is read once more after a change. */
const SETTLE_MS = 1200;

/** Those that need attention come first. */
const STATES = ['down', 'blocked', 'starting', 'paused', 'running'];

/** @typedef {{onEdit: (parameter: any) => void, onChange: () => void}} Changes */

/** @param {any} row */
const sourceOf = ({ src_address: address, src_subscription: subscription, src_queue: queue }) => (
  subscription ? `${address} (${subscription})` : address ?? queue);

/** The links that the address asks for, in its order. @param {any[]} all @param {Record<string, string>} query */
function chosen(all, { name = '', state, sort = 'state', sort_reverse: isReversed }) {
  const text = name.toLowerCase();
  const mentions = (/** @type {any} */ row) => [row.name, row.object, row.src_uri, sourceOf(row), row.src_exchange,
    row.dest_uri, row.dest_queue, row.dest_exchange, row.dest_address]
    .some((one) => one?.toLowerCase().includes(text));
  const key = (/** @type {any} */ row) => (sort === 'state' ? STATES.indexOf(row.state) : row[sort] ?? -1);
  const { compare } = new Intl.Collator('en', { numeric: true });
  const sign = isReversed === 'true' ? -1 : 1;
  return all.filter((row) => (!state || row.state === state) && mentions(row))
    .sort((a, b) => sign * (typeof key(a) === 'string' ? compare(key(a), key(b)) : key(a) - key(b)));
}

/** @param {any} row */
function nameCell({ component, kind, vhost, name, object }) {
  const values = { name: html`<${kind === 'exchange' ? ExchangeLink : QueueLink} vhost=${vhost} name=${object} />` };
  const what = component === SHOVEL ? t('shovel')
    : component !== UPSTREAM ? rich('migrates the queue {name}', values)
      : kind === 'exchange' ? rich('federates the exchange {name}', values) : rich('federates the queue {name}', values);
  return html`${name}<div class="soft small">${what}</div>`;
}

/** @param {any} row */
function stateCell({ state, since, error, user, user_deleted: isOrphaned }) {
  const tone = state === 'down' ? 'bad' : ['blocked', 'starting'].includes(state) ? 'warn' : '';
  return html`
    <${Tag} tone=${tone}>${word(state)}<//> ${since > 0 && html`<span class="soft small">${t('for {time}', { time: age(since) })}</span>`}
    ${isOrphaned && html`<div class="small warn">${t('Set by the deleted user {user}', { user })}</div>`}
    ${error && html`<div class="small ${tone || 'soft'}">${state === 'running' ? t('Last error: {error}', { error }) : error}</div>`}`;
}

/** @param {string} uri @param {string | null} queue @param {string | null} exchange */
const endCell = (uri, queue, exchange) => html`
  <span class="long">${exchange === null ? queue : t('exchange {name}', { name: exchangeName(exchange) })}</span>
  <div class="soft small">${uri.startsWith('amqp:///') ? t('here, in {vhost}', { vhost: decodeURIComponent(uri.slice('amqp:///'.length)) }) : uri}</div>`;

/** Changes or deletes a shovel or an upstream. Its passwords are read only for the form. @param {{row: any} & Changes} props */
function Definition({ row, onEdit, onChange }) {
  const { name, component } = row;
  const edit = () => get(parameterPath(row)).then(onEdit, (problem) => notify(problem.message, true));
  const remove = () => call('DELETE', parameterPath(row)).then(onChange);
  return html`
    <${Act} kind="plain" label=${t('Change {name}', { name })} onClick=${edit}>${t('Change')}<//>
    <${Remove} title=${t('Delete {name}', { name })} name=${name} onSubmit=${remove}>
      ${component === UPSTREAM ? t('All links of this upstream end. Messages that wait there for a federated exchange may be lost.')
        : row.src_address?.startsWith('topic://') ? t('The shovel ends. Its subscription stays at the source, and keeps collecting messages.')
          : row.src_exchange === null ? t('The shovel ends. Messages stay in the source queue.') : t('The shovel ends. Its own queue at the source is deleted with the messages in it.')}
    <//>`;
}

/** A migration belongs to `posthouse ctl migrate`, so its links can only be restarted. @param {{row: any} & Changes} props */
function Actions({ row, onEdit, onChange }) {
  const { vhost, component, name } = row;
  const [isPaused, isShovel] = [row.state === 'paused', component === SHOVEL];
  const isEditable = isShovel || component === UPSTREAM;
  const button = (/** @type {string} */ text, /** @type {string[]} */ to, /** @type {string} */ done) => html`
    <${Act} kind="plain" label=${`${text}: ${name}`} onClick=${() => act(() => call('POST', path('links', vhost, ...to)).then(onChange), done)}>${text}<//>`;
  return html`
    <div class="row">
      ${isEditable && (isPaused
        ? button(isShovel ? t('Resume') : t('Resume upstream'), [component, name, 'resume'], t('{name} is resumed.', { name }))
        : button(isShovel ? t('Pause') : t('Pause upstream'), [component, name, 'pause'], t('{name} is paused.', { name })))}
      ${!isPaused && button(t('Restart'), [row.id, 'restart'], t('The link is being restarted.'))}
    </div>
    ${isEditable && html`<div class="row"><${Definition} row=${row} onEdit=${onEdit} onChange=${onChange} /></div>`}`;
}

/** @param {{links: any[], vhost: string, text: string, changed: number} & Changes} props `changed`: rises with each change. */
function Unused({ links, vhost, text, changed, ...changes }) {
  const vhosts = useVhosts();
  const used = new Set(links.filter((row) => row.component === UPSTREAM).map(parameterPath));
  // Parameters have passwords, so the audit log records each reading.
  const live = useLive(() => get(path('parameters', UPSTREAM, ...(vhost ? [vhost] : []))), [vhost, changed, [...used]], { once: true, keeps: true });
  const rows = (live.data ?? []).filter((/** @type {any} */ row) => !used.has(parameterPath(row)) && row.name.toLowerCase().includes(text.toLowerCase()));
  if (!rows.length) return html`<${Failure} error=${live.error} />`;
  return html`
    <h3>${t('Upstreams that no policy uses yet')}</h3>
    <${Table} label=${t('Upstreams that no policy uses yet')} rows=${rows.slice(0, PAGE_SIZE)} id=${parameterPath} columns=${columns([
      { name: t('Name'), kind: 'name', cell: (row) => row.name },
      vhostColumn(vhosts),
      { name: t('Source URI'), cell: (row) => [row.value?.uri ?? []].flat().map((uri) => html`<div><code>${withoutPassword(String(uri))}</code></div>`) },
      { name: '', kind: 'tight', cell: (row) => html`<div class="row"><${Definition} row=${row} ...${changes} /></div>` },
    ])} />
    ${rows.length > PAGE_SIZE && html`<p class="soft">${t('and {n} more', { n: rows.length - PAGE_SIZE })}</p>`}`;
}

/** @param {import('../../pages.js').PageProps} props */
export function Links({ query }) {
  const vhosts = useVhosts();
  const [edited, setEdited] = useState(/** @type {any} */ (undefined));
  const [changed, setChanged] = useState(0);
  const { vhost = '', name = '', state = '' } = query;
  const live = useLive(() => get(vhost ? path('links', vhost) : 'links'), [vhost]);
  useEffect(() => {
    const timer = changed ? setTimeout(refreshNow, SETTLE_MS) : 0;
    return () => clearTimeout(timer);
  }, [changed]);
  const changes = { onEdit: setEdited, onChange: () => { setChanged((before) => before + 1); live.reload(); } };
  const mayChange = has('policymaker');
  /** @type {any[]} */
  const all = live.data ?? [];
  const found = chosen(all, query);
  const pages = Math.max(1, Math.ceil(found.length / PAGE_SIZE));
  const page = Math.min(Math.max(1, Math.trunc(Number(query.page)) || 1), pages);
  const { rows, tone, isMixed } = useSteady(found.slice((page - 1) * PAGE_SIZE, page * PAGE_SIZE), (row) => row.id, `${live.turn} ${JSON.stringify(query)}`);
  // A link that has moved to another page or state still exists, and its row stays current.
  const current = new Map(all.map((row) => [row.id, row]));
  const inState = (/** @type {string} */ one) => all.filter((row) => !one || row.state === one).length;
  return html`
    <${Head} title=${t('Links')} about=${t('Shovels and federation move messages between brokers, or between virtual hosts.')}>
      ${mayChange && html`
        <${Act} onClick=${() => setEdited({ component: UPSTREAM, vhost })}>${t('Add an upstream')}<//>
        <${Act} kind="main" onClick=${() => setEdited({ component: SHOVEL, vhost })}>${t('Add a shovel')}<//>`}
    <//>
    <div class="row">
      <input type="search" aria-label=${t('Name, queue, exchange or host')} placeholder=${t('Name, queue, exchange or host')} value=${name}
        onInput=${onValue((value) => refine({ name: value, page: null }))} />
      <div class="chips" role="group" aria-label=${t('State')}>
        ${['', ...STATES].filter((one) => one === state || inState(one) || !one).map((one) => html`
          <button type="button" key=${one} aria-pressed=${one === state} onClick=${() => refine({ state: one, page: null })}>
            ${one ? word(one) : t('all')} ${count(inState(one))}
          </button>`)}
      </div>
      <${VhostChoice} vhosts=${vhosts} value=${vhost} />
      <${SortAgain} isMixed=${isMixed} />
    </div>
    ${!live.data ? html`<${Pending} of=${live} />` : !rows.length ? html`<${Empty} title=${all.length ? t('No link is like this.') : t('There are none yet.')} />` : html`
      <${Table} label=${t('Links')} rows=${rows.map((row) => current.get(row.id) ?? row)} id="id" query=${query} tone=${tone} columns=${columns([
        { name: t('Name'), sort: 'name', isText: true, kind: 'name', cell: nameCell },
        vhostColumn(vhosts, { isSorted: true }),
        { name: t('Source'), kind: 'wide end-of-link', cell: (row) => endCell(row.src_uri, sourceOf(row), row.src_exchange) },
        { name: t('Destination'), kind: 'wide end-of-link', cell: (row) => endCell(row.dest_uri, row.dest_address ?? row.dest_queue, row.dest_exchange) },
        { name: t('State'), sort: 'state', isText: true, cell: stateCell },
        new Set(all.map((row) => row.node)).size > 1 && { name: t('Node'), kind: 'wide', cell: (row) => row.node },
        { name: t('Rate'), sort: 'rate', kind: 'number wide', cell: (row) => rate(row.rate) },
        { name: t('Lag'), sort: 'lag', kind: 'number', cell: (row) => (row.lag === null ? '–' : count(row.lag)) },
        { name: t('Refused'), kind: 'number', isRare: true, cell: (row) => (row.refused ? html`<span class="warn">${count(row.refused)}</span>` : '') },
        { name: t('No queue'), kind: 'number wide', isRare: true, cell: (row) => (row.unroutable ? html`<span class="warn">${count(row.unroutable)}</span>` : '') },
        mayChange && { name: '', kind: 'tight', cell: (row) => current.has(row.id) && html`<${Actions} row=${row} ...${changes} />` },
      ])} />
      <${Pages} of=${{ page, page_count: pages, filtered_count: found.length, total_count: all.length }} />`}
    ${live.data && html`
      <section class="stack">
        <h2>${t('Federation')}</h2>
        <div class="state"><p>${rich('A {policy} federates the exchanges or queues that it matches: {one} names an upstream, {set} a set of them or "all", and {pattern} matches their names.', {
          policy: html`<a href=${link(['policies'], { vhost })}>${t('policy')}</a>`,
          one: html`<code>federation-upstream</code>`, set: html`<code>federation-upstream-set</code>`, pattern: html`<code>federation-upstream-pattern</code>`,
        })}</p></div>
        ${mayChange && html`<${Unused} links=${all} vhost=${vhost} text=${name} changed=${changed} ...${changes} />`}
      </section>`}
    ${edited && html`<${Edit} parameter=${edited} onClose=${() => { setEdited(undefined); changes.onChange(); }} />`}`;
}
