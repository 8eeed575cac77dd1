/** The list of queues, or one of them. */

import { link, refine } from '../../address.js';
import { call, escaped, get, getList, path } from '../../api.js';
import { bytes, count, duration, rate } from '../../format.js';
import { html, onValue, useState } from '../../html.js';
import { refreshNow, useLive } from '../../live.js';
import { choices, choose, useStore } from '../../store.js';
import { t, word } from '../../text.js';
import { Act, Check, Dialog, Field, parseObject } from '../../ui/widgets/dialog.js';
import { JsonField, QUEUE_ARGUMENTS } from '../../ui/messages/json.js';
import { PolicyLink, QueueLink, queueAddress } from '../../ui/widgets/links.js';
import { Choice, Empty, Head, Pending, Tabs, Tag, tableText } from '../../ui/widgets/parts.js';
import { Several } from '../../ui/several.js';
import { ColumnChoice, Pages, SortAgain, Table, columns, useSteady } from '../../ui/widgets/table.js';
import { VhostChoice, useVhosts, vhostColumn } from '../../ui/vhosts.js';
import { isOfMqtt } from '../../why.js';
import { Queue } from './queue.js';
import { Icon } from '../../ui/widgets/icon.js';

/** Fields of a row; the broker leaves out the others. */
const COLUMNS = [
  'name', 'vhost', 'type', 'state', 'durable', 'exclusive', 'policy', 'messages', 'messages_ready', 'messages_unacknowledged',
  'messages_delayed', 'consumers', 'memory', 'arguments', 'message_stats.publish_details.rate', 'message_stats.deliver_get_details.rate',
  'message_stats.ack_details.rate', 'delay.delay_seconds', 'delay.is_growing', 'messages_buffered',
].join(',');

/** @type {() => [string, string][]} */
const FILTERS = () => [
  ['', t('all')], ['not_empty', t('not empty')], ['growing', t('growing')], ['no_consumer', t('no consumer')], ['delayed', t('delayed')],
];

/** @param {{vhost: string, name: string}} props */
function Star({ vhost, name }) {
  const { stars } = useStore(choices);
  const at = queueAddress(vhost, name);
  const isStarred = stars.includes(at);
  const toggle = () => choose({ stars: isStarred ? stars.filter((other) => other !== at) : [...stars, at] });
  return html`
    <button type="button" class="star" aria-pressed=${isStarred} aria-label=${t('Star {name}', { name })} onClick=${toggle}>
      <${Icon} name="star" />
    </button>`;
}

/** From so many seconds on a queue that grows needs attention, as on the first page. */
const LONG_S = 1;

/** @param {any} queue */
function delay(queue) {
  if (!queue.delay || !queue.messages || (!queue.consumers && isOfMqtt(queue.name))) return '–';
  const seconds = queue.delay.delay_seconds;
  const text = seconds === null ? '∞' : duration(seconds);
  return queue.delay.is_growing && (seconds === null || seconds >= LONG_S) ? html`<span class="bad" title=${t('It grows.')}>${text} <${Icon} name="rising" /></span>` : text;
}

/** What arguments do, in a word each: those that tell queues apart. @type {() => Record<string, string>} */
const FEATURES = () => ({
  'x-dead-letter-exchange': t('dead letters'), 'x-message-ttl': t('expiry'), 'x-expires': t('deleted when unused'),
  'x-max-length': t('limit'), 'x-max-length-bytes': t('limit'), 'x-max-priority': t('priorities'), 'x-single-active-consumer': t('one active consumer'),
});

/** @param {any} queue */
function settings({ durable, policy, arguments: given }) {
  const known = FEATURES();
  const features = new Set(Object.keys(given ?? {}).flatMap((name) => known[name] ?? []));
  if (durable && !policy && !features.size) return '';
  return html`
    ${policy && html`<${PolicyLink} name=${policy} /> `}
    <span title=${tableText(given)}>${[...(durable ? [] : [t('not durable')]), ...features].map((text) => html`<${Tag}>${text}<//> `)}</span>`;
}

/** @typedef {{vhost: string, name: string}} Id */

/** @param {{queue: Id, chosen: string[], onChange: (chosen: string[]) => void}} props */
function Choose({ queue, chosen, onChange }) {
  const at = queueAddress(queue.vhost, queue.name);
  const isChosen = chosen.includes(at);
  const change = () => onChange(isChosen ? chosen.filter((other) => other !== at) : [...chosen, at]);
  return html`<input type="checkbox" class="choose" aria-label=${t('Select {name}', { name: queue.name })} checked=${isChosen} onChange=${change} />`;
}

/**
 * @param {string[]} vhosts
 * @param {string[] | null} chosen The addresses of queues, while one chooses some.
 * @param {(chosen: string[]) => void} onChange
 */
const columnsOf = (vhosts, chosen, onChange) => columns([
  {
    name: t('Name'), sort: 'name', isText: true, isFixed: true, kind: 'name',
    cell: (queue) => html`
      ${chosen ? html`<${Choose} queue=${queue} chosen=${chosen} onChange=${onChange} />` : html`<${Star} ...${queue} />`}<${QueueLink} ...${queue} />
      ${queue.state !== 'running' && html` <${Tag} tone=${queue.state === 'down' ? 'bad' : 'warn'}>${word(queue.state)}<//>`}
      ${queue.messages_buffered > 0 && html` <${Tag} tone="warn">${t('{n} buffered', { n: queue.messages_buffered })}<//>`}
      ${queue.exclusive && html` <${Tag}>${t('exclusive')}<//>`}`,
  },
  vhostColumn(vhosts, { isSorted: true }),
  { name: t('Type'), kind: 'wide tight', cell: (queue) => html`<span class="soft">${word(queue.type)}</span>` },
  { name: t('Messages'), sort: 'messages', kind: 'number', cell: (queue) => count(queue.messages) },
  { name: t('Unacknowledged'), sort: 'messages_unacknowledged', kind: 'number wide', cell: (queue) => count(queue.messages_unacknowledged) },
  { name: t('In'), sort: 'message_stats.publish_details.rate', kind: 'number wide', cell: (queue) => rate(queue.message_stats?.publish_details?.rate) },
  { name: t('Out'), sort: 'message_stats.deliver_get_details.rate', kind: 'number wide', cell: (queue) => rate(queue.message_stats?.deliver_get_details?.rate) },
  { name: t('Delay'), sort: 'delay.delay_seconds', kind: 'number', cell: delay },
  {
    name: t('Consumers'), sort: 'consumers', kind: 'number wide',
    cell: ({ name, type, messages, consumers }) => (
      consumers || !messages || type === 'stream' || isOfMqtt(name) ? consumers : html`<span class="bad">0</span>`),
  },
  { name: t('Memory'), sort: 'memory', kind: 'number wide', cell: (queue) => bytes(queue.memory) },
  { name: t('Settings'), kind: 'wide', isRare: true, cell: settings },
]);

/** What the user saved: a filter, the order and so on, under a name. @param {{query: Record<string, string>}} props */
function Saved({ query }) {
  const { filters } = useStore(choices);
  const [name, setName] = useState('');
  const now = new URLSearchParams(query).toString();
  const save = (/** @type {SubmitEvent} */ event) => {
    event.preventDefault();
    choose({ filters: { ...filters, [name]: now } });
    setName('');
  };
  const forget = (/** @type {string} */ known) => {
    const { [known]: _, ...others } = filters;
    choose({ filters: others });
  };
  return html`
    <${Choice} title=${t('Saved filters')}>
      <div class="stack">
        ${Object.entries(filters).map(([known, saved]) => html`
          <p class="row apart" key=${known}>
            <a href="#/queues?${saved}">${known}</a>
            <button type="button" class="plain" aria-label=${t('Delete {name}', { name: known })} onClick=${() => forget(known)}><${Icon} name="close" /></button>
          </p>`)}
        <form onSubmit=${save}>
          <${Field} label=${t('Save this filter as')} value=${name} onInput=${setName} required />
        </form>
      </div>
    <//>`;
}

/** @param {{vhosts: string[], vhost: string, onClose: () => void}} props */
function Create({ vhosts, vhost: first, onClose }) {
  const [vhost, setVhost] = useState(first || vhosts[0] || '/');
  const [name, setName] = useState('');
  const [type, setType] = useState('classic');
  const [isDurable, setDurable] = useState(true);
  const [more, setMore] = useState('');
  const submit = async () => {
    const given = parseObject(more, t('Arguments'));
    await call('PUT', path('queues', vhost, name), { durable: isDurable || type !== 'classic', arguments: { 'x-queue-type': type, ...given } });
    location.hash = queueAddress(vhost, name);
  };
  return html`
    <${Dialog} title=${t('Create a queue')} action=${t('Create')} onSubmit=${submit} onClose=${onClose}>
      <${Field} label=${t('Name')} value=${name} onInput=${setName} required autofocus />
      <div class="fields">
        ${vhosts.length > 1 && html`<${Field} label=${t('Virtual host')} value=${vhost} onInput=${setVhost} options=${vhosts.map((one) => [one, one])} />`}
        <${Field} label=${t('Type')} value=${type} onInput=${setType} options=${['classic', 'quorum', 'stream'].map((one) => [one, word(one)])} />
      </div>
      ${type === 'classic' && html`<${Check} label=${t('Durable: it survives a restart')} checked=${isDurable} onChange=${setDurable} />`}
      <${JsonField} label=${t('Arguments')} value=${more} onInput=${setMore} rows=${3} known=${QUEUE_ARGUMENTS[type]}
        hint=${t('JSON. A policy sets the same for many queues, and can be changed later.')} />
    <//>`;
}

/**
 * Partitions and MQTT's sessions are queues too, but are listed apart. A broker that has none shows no tabs.
 * @param {{query: Record<string, string>}} props
 */
function Roles({ query }) {
  const counts = useLive(() => get('overview', { columns: 'queue_roles' }), []).data?.queue_roles;
  if (!counts?.partition && !counts?.session && !query.role) return null;
  const tab = (/** @type {string} */ role, /** @type {string} */ title) => ({
    to: link(['queues'], { ...query, page: null, role: role !== 'queue' && role }),
    // The numbers are those of all virtual hosts.
    text: html`${title} <small class="soft">${!query.vhost && count(counts?.[role])}</small>`,
    isCurrent: role === (query.role ?? 'queue'),
  });
  return html`
    <${Tabs} label=${t('Kinds of queue')} of=${[
      tab('queue', t('Queues')), tab('partition', t('Partitions')), tab('session', 'MQTT'), tab('all', t('Everything')),
    ]} />`;
}

/** Reads one page of the list. @param {Record<string, string>} query @param {string[]} stars */
async function read(query, stars) {
  const { vhost, name, only, page = '1', sort, sort_reverse, starred, use_regex, role = 'queue' } = query;
  const wanted = { only, page, sort, sort_reverse, columns: COLUMNS, page_size: 100 };
  const list = vhost ? path('queues', vhost) : 'queues';
  if (!starred) return getList(list, { ...wanted, name, use_regex, role: role !== 'all' && role });
  // The broker finds them by their names; those of other virtual hosts are left out here.
  const names = stars.map((star) => decodeURIComponent(star.split('/').at(-1) ?? ''));
  const found = await getList(list, { ...wanted, name: `^(${names.map(escaped).join('|') || '$.'})$`, use_regex: true });
  const items = found.items.filter((/** @type {any} */ queue) => stars.includes(queueAddress(queue.vhost, queue.name)));
  return { ...found, items, filtered_count: items.length };
}

/** @param {{query: Record<string, string>}} props */
function List({ query }) {
  const { stars } = useStore(choices);
  const vhosts = useVhosts();
  const [isCreating, setCreating] = useState(false);
  const live = useLive(() => read(query, stars), [query, query.starred && stars], { keeps: true });
  const { rows, tone, isMixed } = useSteady(live.data?.items ?? [], ({ vhost, name }) => `${vhost}/${name}`, live.turn);
  const [chosen, setChosen] = useState(/** @type {string[] | null} */ (null));
  const shown = columnsOf(vhosts, chosen, setChosen);
  // Never one that is out of sight.
  const present = rows.filter((queue) => !tone(queue));
  const address = (/** @type {Id} */ { vhost, name }) => queueAddress(vhost, name);
  const isFiltered = Boolean(query.name || query.only || query.vhost || query.starred || query.role);
  const only = query.starred ? 'starred' : query.only ?? '';
  const choosing = (/** @type {string} */ value) => refine({
    only: value === 'starred' ? null : value, starred: value === 'starred', page: null });
  return html`
    <${Head} title=${t('Queues')}>
      <${Act} kind="main" onClick=${() => setCreating(true)}>${t('Create a queue')}<//>
    <//>
    ${!query.starred && html`<${Roles} query=${query} />`}
    <div class="row">
      <input type="search" aria-label=${t('Name contains')} placeholder=${t('Name contains')} value=${query.name ?? ''}
        onInput=${onValue((value) => refine({ name: value, page: null }))} />
      <div class="chips" role="group" aria-label=${t('Which queues')}>
        ${[...FILTERS(), ['starred', t('starred')]].map(([value, text]) => html`
          <button type="button" key=${value} aria-pressed=${value === only} onClick=${() => choosing(value ?? '')}>${text}</button>`)}
      </div>
      <${VhostChoice} vhosts=${vhosts} value=${query.vhost ?? ''} />
      <${Saved} query=${query} />
      <${SortAgain} isMixed=${isMixed} />
      ${!chosen && rows.length > 0 && html`<button type="button" class="plain" onClick=${() => setChosen([])}>${t('Select')}</button>`}
      <${ColumnChoice} id="queues" columns=${shown} />
    </div>
    ${chosen && html`
      <${Several} queues=${present.filter((queue) => chosen.includes(address(queue)))} onAll=${() => setChosen(present.map(address))} onClose=${() => setChosen(null)} />`}
    ${!live.data ? html`<${Pending} of=${live} />` : !rows.length ? html`
      <${Empty} title=${isFiltered ? t('No queue is like this.') : t('There are no queues yet.')}>
        ${isFiltered
          ? html`<a href="#/queues">${t('See all queues')}</a>`
          : t('Programs declare them when they connect; you can also create one here.')}
      <//>` : html`
      <${Table} label=${t('Queues')} remember="queues" columns=${shown} rows=${rows} query=${query} tone=${tone} isOld=${live.isOld} />
      <${Pages} of=${live.data} />`}
    ${isCreating && html`<${Create} vhosts=${vhosts} vhost=${query.vhost ?? ''} onClose=${() => { setCreating(false); refreshNow(); }} />`}`;
}

/** @param {import('../../pages.js').PageProps} props */
export function Queues({ parts: [vhost, name, view], query }) {
  return vhost !== undefined && name !== undefined
    ? html`<${Queue} vhost=${vhost} name=${name} view=${view ?? ''} query=${query} />`
    : html`<${List} query=${vhost === undefined ? query : { vhost, ...query }} />`;
}
