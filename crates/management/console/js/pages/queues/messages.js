/** The messages of a queue. Looking at them changes nothing: no place, count or flag. */

import { refine } from '../../address.js';
import { call, get, path, search, send } from '../../api.js';
import { age, bytes, clock, count } from '../../format.js';
import { html, onValue, useEffect, useRef, useState } from '../../html.js';
import { useKeys } from '../../keys.js';
import { refreshNow, useLive } from '../../live.js';
import { notify } from '../../store.js';
import { t } from '../../text.js';
import { Act, Dialog } from '../../ui/widgets/dialog.js';
import { download } from '../../ui/widgets/download.js';
import { ClientLink } from '../../ui/widgets/links.js';
import { Message, excerpt, keyExcerpt } from '../../ui/messages/message.js';
import { Redrive } from '../../ui/messages/redrive.js';
import { Empty, Pending, Tag } from '../../ui/widgets/parts.js';
import { Table, columns } from '../../ui/widgets/table.js';
import { FilterHint, Transfer, asFilter } from '../../ui/messages/transfer.js';
import { Icon } from '../../ui/widgets/icon.js';

const PAGE = 50;
/** Bytes of each body in the list; the rest is read with the message that is opened. */
const EXCERPT_BYTES = 300;
const BODY_BYTES = 1 << 20;
/** What an address has without a place in the list. */
const AT_FIRST = { skip: null, at: null, number: null };
/** Requests in which a message is looked for that has moved. */
const TRIES_MAX = 8;
/** How far apart two numbers of one priority can be. */
const SAME_PRIORITY = 2n ** 56n;

/** Publishes the messages of a file that was exported. @param {{queue: any, onClose: () => void}} props */
function Import({ queue: { vhost, name }, onClose }) {
  const [file, setFile] = useState(/** @type {File | null} */ (null));
  const submit = async () => {
    const response = await send('POST', path('queues', vhost, name, 'messages', 'import'), { body: file });
    const { published } = await response.json();
    notify(t('{n} message was published.|{n} messages were published.', { n: published }));
    refreshNow();
  };
  return html`
    <${Dialog} title=${t('Import messages into {name}', { name })} action=${t('Import')} isReady=${file !== null} onSubmit=${submit} onClose=${onClose}>
      <label class="field"><span>${t('File')}</span><input type="file" onChange=${(/** @type {any} */ event) => setFile(event.target.files[0] ?? null)} />
        <small>${t('A line of JSON for each message, as Export writes them.')}</small></label>
    <//>`;
}

/** @param {{queue: any, query: Record<string, string>, isHeld: boolean, rows: any[]}} props */
function Tools({ queue, query, isHeld, rows }) {
  const { vhost, name, type } = queue;
  const [filter, setFilter] = useState(query.filter ?? '');
  const [verb, setVerb] = useState('');
  const origins = rows.map((row) => row.properties?.headers?.['x-last-death-queue']).filter((origin) => origin && origin !== name);
  const done = () => { setVerb(''); refreshNow(); };
  useEffect(() => setFilter(query.filter ?? ''), [query.filter]);
  const submit = (/** @type {SubmitEvent} */ event) => {
    event.preventDefault();
    refine({ filter: asFilter(filter), ...AT_FIRST });
  };
  const save = async () => {
    try {
      const wanted = { filter: query.filter ? [query.filter] : [] };
      const response = await send('GET', path('queues', vhost, name, 'messages', 'export') + search(wanted));
      download(`${name}.jsonl`, await response.blob());
    } catch (problem) {
      notify(/** @type {Error} */ (problem).message, true);
    }
  };
  return html`
    <form class="row" onSubmit=${submit}>
      <input type="search" style=${{ flex: '1 1 280px' }} aria-label=${t('Filter')} placeholder=${t('Text, header, key or property')} value=${filter}
        onInput=${onValue(setFilter)} />
      <button type="submit">${t('Filter')}</button>
      ${!isHeld && type !== 'stream' && html`
        <select aria-label=${t('Which messages')} onChange=${onValue((value) => refine({ only: value, ...AT_FIRST }))}>
          ${[['', t('ready and delayed')], ['ready', t('ready')], ['delayed', t('delayed')]].map(([value, text]) => html`
            <option key=${value} value=${value} selected=${value === (query.only ?? '')}>${text}</option>`)}
        </select>`}
      ${!isHeld && html`
        ${origins.length > 0 && type !== 'stream' && html`<${Act} onClick=${() => setVerb('redrive')}>${t('Send back …')}<//>`}
        <button type="button" onClick=${save}>${t('Export')}</button>
        <${Act} onClick=${() => setVerb('import')}>${t('Import')}<//>
        ${type !== 'stream' && html`<${Act} onClick=${() => setVerb('move')}>${t('Move')}<//>`}
        <${Act} onClick=${() => setVerb('copy')}>${t('Copy')}<//>
        ${type !== 'stream' && html`<${Act} kind="danger" onClick=${() => setVerb('purge')}>${t('Remove')}<//>`}`}
    </form>
    <p class="soft small hint">${FilterHint()}</p>
    ${verb === 'import' && html`<${Import} queue=${queue} onClose=${() => setVerb('')} />`}
    ${verb === 'redrive' && html`<${Redrive} vhost=${vhost} queue=${name} origins=${origins} filter=${query.filter ?? ''} onClose=${done} />`}
    ${['move', 'copy', 'purge'].includes(verb) && html`<${Transfer} vhost=${vhost} queue=${name} verb=${verb} filter=${query.filter ?? ''} onClose=${done} />`}`;
}

/**
 * Finds a message by its number near the place that it had. Those before it may have gone, and then it is as many places nearer.
 * @param {string} list
 * @param {number} place
 * @param {string | undefined} id Without it the message at the place is meant.
 */
async function find(list, place, id) {
  for (let tries = 0; tries < TRIES_MAX && place >= 0; tries += 1) {
    const [message] = await get(list, { skip: place, count: 1, body_bytes: BODY_BYTES });
    if (!message || !id || message.id === id) return message ?? null;
    const gone = BigInt(message.id) - BigInt(id);
    if (gone >= SAME_PRIORITY) return null;
    place -= Number(gone);
  }
  return null;
}

/** Removes one message. @param {{queue: any, message: any, onClose: () => void}} props */
function RemoveOne({ queue: { vhost, name }, message: { id, routing_key: key }, onClose }) {
  const submit = async () => {
    const { messages } = await call('POST', path('queues', vhost, name, 'messages', 'purge'), { id });
    notify(messages ? t('The message was removed.') : t('The message had left the queue already.'), !messages);
    close();
    refreshNow();
  };
  return html`
    <${Dialog} title=${t('Remove this message')} action=${t('Remove')} isDanger onSubmit=${submit} onClose=${onClose}>
      <p>${t('The message with the key {key} is deleted for good. All others stay.', { key: key || t('(no key)') })}</p>
    <//>`;
}

/** The place from which on messages are shown. What is typed stays while the page is read again. @param {{skip: number}} props */
function Place({ skip }) {
  const [typed, setTyped] = useState(String(skip + 1));
  useEffect(() => setTyped(String(skip + 1)), [skip]);
  return html`
    <label class="row"><span class="soft">${t('From place')}</span>
      <input type="number" min="1" style=${{ width: '110px' }} value=${typed} onInput=${onValue(setTyped)}
        onChange=${onValue((value) => refine({ ...AT_FIRST, skip: Math.max(0, Number(value) - 1) || null }))} /></label>`;
}

/**
 * The chosen message, with its whole body; or what the list had of it, if it has left the queue.
 * @param {{queue: any, list: string, query: Record<string, string>, row: any}} props
 */
function Chosen({ queue, list, query: { at, number }, row }) {
  const from = path('queues', queue.vhost, queue.name, list);
  const live = useLive(() => find(from, Number(at), number), [from, at, number], { once: true });
  const [isRemoving, setRemoving] = useState(false);
  if (live.data === undefined) return html`<${Pending} of=${live} />`;
  if (live.data === null) {
    const reason = t('This message has left its place: it was consumed or moved.');
    return row ? html`<p class="state">${reason}</p><${Message} vhost=${queue.vhost} message=${row} onClose=${close} />` : html`<${Empty} title=${reason} />`;
  }
  const canRemove = list === 'messages' && queue.type !== 'stream';
  return html`
    <${Message} vhost=${queue.vhost} message=${live.data} onClose=${close}>
      ${canRemove && html`<${Act} kind="danger" onClick=${() => setRemoving(true)}>${t('Remove')}<//>`}
    <//>
    ${isRemoving && html`<${RemoveOne} queue=${queue} message=${live.data} onClose=${() => setRemoving(false)} />`}`;
}

const close = () => refine({ at: null, number: null });

/** In a partition, the routing key only names the partition. @param {any} queue @param {any} message */
const keyOf = (queue, { key, routing_key: routingKey }) => keyExcerpt(queue.partition_of ? key : key ?? routingKey);

/** @param {any} queue @param {boolean} isHeld @param {boolean} isNarrow Whether a message is open beside the list. */
const columnsOf = (queue, isHeld, isNarrow) => columns([
  !isNarrow && { name: t('Place'), kind: 'number', cell: (message) => count(message.position + 1) },
  {
    name: t('Key'), kind: 'name',
    cell: (message) => html`
      <button type="button" class="plain" onClick=${() => refine({ at: message.position, number: message.id })}>${keyOf(queue, message)}</button>
      ${message.delayed_until && html` <${Tag}>${t('delayed')}<//>`}
      ${message.properties?.headers?.['x-death'] && html` <${Tag} tone="warn">${t('dead-lettered')}<//>`}`,
  },
  isHeld && { name: t('Held by'), kind: 'tight', cell: (message) => (message.connection ? html`<${ClientLink} ...${message} />` : message.user) },
  { name: isHeld ? t('Held for') : t('Age'), kind: 'number', cell: (message) => age(isHeld ? message.delivered_at : message.received_at) },
  !isNarrow && { name: t('Size'), kind: 'number wide', cell: (message) => bytes(message.payload_bytes) },
  { name: t('Body'), kind: 'excerpt', cell: excerpt },
]);

/** Whether an open message takes the place of the list, as `.reader` does then. */
const isNarrow = () => matchMedia('(max-width: 1100px)').matches;

/** Shows the beginning of a message that takes the place of the list, and then the list where one has left it. @param {boolean} isOpen */
function useReader(isOpen) {
  const reader = useRef(/** @type {HTMLElement | null} */ (null));
  const before = useRef({ isOpen: false, top: 0 });
  // While this is drawn the window still stands as before.
  if (isOpen && !before.current.isOpen) before.current.top = document.documentElement.scrollTop;
  useEffect(() => {
    if (isOpen !== before.current.isOpen && isNarrow()) scrollTo(0, isOpen ? (reader.current?.offsetTop ?? 0) : before.current.top);
    before.current.isOpen = isOpen;
  }, [isOpen]);
  return reader;
}

/** @param {{queue: any, list: 'messages' | 'unacknowledged', query: Record<string, string>}} props */
export function Messages({ queue, list, query }) {
  const { vhost, name } = queue;
  const isHeld = list === 'unacknowledged';
  const skip = Number(query.skip) || 0;
  // Messages come and go many times a second, so the list stands still until the user wants another one.
  const live = useLive(async () => ({ readAt: Date.now(), rows: await get(path('queues', vhost, name, list), {
    skip, count: PAGE, body_bytes: EXCERPT_BYTES, filter: query.filter ? [query.filter] : [], only: query.only,
  }) }), [vhost, name, list, skip, query.filter, query.only], { once: true, keeps: true });
  const { rows = [], readAt = 0 } = live.data ?? {};
  const last = rows.at(-1);
  const isOpen = (/** @type {any} */ { id, position }) => (query.number ? id === query.number : String(position) === query.at);
  const at = rows.findIndex(isOpen);
  const open = (/** @type {any} */ message) => message && refine({ at: message.position, number: message.id });
  const near = { before: at > 0 ? rows[at - 1] : null, after: at >= 0 ? rows[at + 1] : null };
  const reader = useReader(Boolean(query.at));
  useKeys({ k: () => open(near.before), j: () => open(near.after ?? (at < 0 ? rows[0] : null)) });
  return html`
    <${Tools} queue=${queue} query=${query} isHeld=${isHeld} rows=${rows} />
    ${!live.data ? html`<${Pending} of=${live} />` : html`
      <div ref=${reader} class=${query.at ? 'reader' : ''}>
        <div class="stack">
          ${rows.length === 0 ? html`<${Empty} title=${query.filter ? t('No message matches.') : t('There is no message here.')} />` : html`
            <${Table} label=${t('Messages')} rows=${rows} isOld=${live.isOld} columns=${columnsOf(queue, isHeld, Boolean(query.at))} id="id"
              tone=${(/** @type {any} */ message) => (isOpen(message) ? 'chosen' : '')} />`}
          <nav class="row" aria-label=${t('Pages')}>
            <button type="button" disabled=${!skip} onClick=${() => refine(AT_FIRST)}>${t('First')}</button>
            <button type="button" disabled=${!skip} onClick=${() => refine({ skip: Math.max(0, skip - PAGE) || null, at: null, number: null })}>${t('Previous')}</button>
            <button type="button" disabled=${rows.length < PAGE} onClick=${() => refine({ skip: last.position + 1, at: null, number: null })}>${t('Next')}</button>
            <${Place} skip=${skip} />
            <span class="soft small">${t('As of {time}', { time: clock(readAt) })}</span>
            <button type="button" class="plain small" onClick=${refreshNow}>${t('Refresh')}</button>
          </nav>
        </div>
        ${query.at && html`
          <div class="stack">
            <nav class="row" aria-label=${t('Other messages')}>
              <button type="button" disabled=${!near.before} title=${t('Key {key}', { key: 'K' })} onClick=${() => open(near.before)}><${Icon} name="up" /> ${t('Previous message')}</button>
              <button type="button" disabled=${!near.after} title=${t('Key {key}', { key: 'J' })} onClick=${() => open(near.after)}><${Icon} name="down" /> ${t('Next message')}</button>
            </nav>
            <${Chosen} queue=${queue} list=${list} query=${query} row=${rows[at]} />
          </div>`}
      </div>`}`;
}
