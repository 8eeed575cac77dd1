/** One message, readable: where it came from, why it died, its properties and its body. */

import { call, exchangeInPath, get, path } from '../../api.js';
import { age, bytes as size, count, time } from '../../format.js';
import { html, onValue, useEffect, useMemo, useState } from '../../html.js';
import { useLive } from '../../live.js';
import { notify, store, useStore } from '../../store.js';
import { rich, t, word } from '../../text.js';
import { Act } from '../widgets/dialog.js';
import { copy, download } from '../widgets/download.js';
import { ClientLink, ExchangeLink, QueueLink } from '../widgets/links.js';
import { Facts, valueText } from '../widgets/parts.js';
import { bytesOf, forms, indentedJson, unpacked, visible, visibleName } from './payload.js';
import { readSchema } from './protobuf.js';
import { Publish } from './publish.js';
import { Icon } from '../widgets/icon.js';

/** @typedef {import('../../html.js').Children} Children */

/** The Protobuf schema that the user gave, and the type that is chosen in it; for as long as the page is open. */
const protobuf = store(/** @type {{schema: import('./protobuf.js').Schema | null, type: string}} */ ({ schema: null, type: '' }));

/** @param {File | undefined} file */
async function takeSchema(file) {
  if (!file) return;
  const schema = readSchema(new Uint8Array(await file.arrayBuffer()));
  if (!schema) {
    notify(t('{name} is no descriptor set. protoc --descriptor_set_out={example} --include_imports writes one.', { name: file.name, example: 'FILE' }), true);
    return;
  }
  protobuf.set({ schema, type: [...schema.messages.keys()].findLast((name) => !name.endsWith('Entry')) ?? '' });
}

function Schema() {
  const { schema, type } = useStore(protobuf);
  return html`
    <div class="row small">
      ${schema && html`
        <select aria-label=${t('Protobuf type')} onChange=${onValue((value) => protobuf.set({ schema, type: value }))}>
          ${[...schema.messages.keys()].map((name) => html`<option value=${name} selected=${name === type}>${name.slice(1)}</option>`)}
        </select>`}
      <label class="row"><span class="soft">${t('Protobuf descriptor; it can be dropped here, too')}</span>
        <input type="file" onChange=${(/** @type {any} */ event) => takeSchema(event.target.files[0])} /></label>
    </div>`;
}

/** Takes a descriptor that is dropped on a message. @type {Record<string, (event: DragEvent) => void>} */
const DROP = {
  onDragOver: (event) => event.preventDefault(),
  onDrop: (event) => {
    event.preventDefault();
    takeSchema(event.dataTransfer?.files[0]);
  },
};

/** The stored Protobuf schema for where a message was first published; null if there is none. @param {string} vhost @param {any} message */
function useStoredSchema(vhost, message) {
  const headers = message.properties?.headers ?? {};
  const death = Array.isArray(headers['x-death']) ? headers['x-death'].at(-1) : null;
  const exchange = String(headers['x-validation-exchange'] ?? death?.exchange ?? message.exchange ?? '');
  const key = String(death?.['routing-keys']?.[0] ?? message.routing_key ?? '');
  return useLive(async () => {
    const [first] = await get(path('exchanges', vhost, exchangeInPath(exchange), 'decoders'), { routing_key: key });
    return first ? { schema: readSchema(bytesOf({ payload: first.descriptor, payload_encoding: 'base64' })), type: `.${first.message}` } : null;
  }, [vhost, exchange, key], { once: true }).data;
}

/** @type {Record<string, string>} */
export const REGISTERED_FORMS = { AVRO: 'Avro', JSON: 'JSON', PROTOBUF: 'Protobuf' };

/** The body as the schema registry decodes it, if it begins with the id of a schema. @param {string} vhost @param {any} message @param {Uint8Array} raw */
function useRegistered(vhost, { payload, payload_encoding: encoding, truncated }, raw) {
  const { data } = useLive(async () => {
    if (raw.length < 5 || raw[0] !== 0 || truncated) return null;
    // Other binary bodies begin with a zero too.
    const found = await call('POST', path('registry', vhost, 'decode'), { payload, payload_encoding: encoding }).catch(() => null);
    return found && { raw, id: found.id, form: [REGISTERED_FORMS[found.schemaType], indentedJson(found.text) ?? found.text] };
  }, [vhost, payload], { once: true });
  return data?.raw === raw ? data : null;
}

/**
 * A body in the form that the user chooses, with buttons that copy and save it.
 * @param {{all: [string, string][], raw: Uint8Array, file: string, below?: (form: string) => Children}} props
 */
export function Forms({ all, raw, file, below }) {
  const [chosen, setChosen] = useState('');
  const [name, body] = all.find(([known]) => known === chosen) ?? all[0] ?? ['', ''];
  const take = async () => (await copy(body) ? notify(t('The body was copied.')) : notify(t('The browser did not allow copying.'), true));
  const save = () => download(file, new Blob([/** @type {any} */ (raw)]));
  return html`
    <div class="row apart">
      <div class="row" role="group" aria-label=${t('Form of the body')}>
        ${all.map(([known]) => html`
          <button type="button" class="plain" aria-pressed=${known === name} disabled=${known === name} onClick=${() => setChosen(known)}>${word(known)}</button>`)}
      </div>
      <div class="row">
        <button type="button" class="plain" onClick=${take}>${t('Copy')}</button>
        <button type="button" class="plain" onClick=${save}>${t('Download')}</button>
      </div>
    </div>
    <pre class="payload ${name === 'Hex' ? 'as-is' : ''}" tabindex="0">${visible(body)}</pre>
    ${below?.(name)}`;
}

/** @param {{vhost: string, message: any}} props */
function Body({ vhost, message }) {
  const [given, stored] = [useStore(protobuf), useStoredSchema(vhost, message)];
  const { schema, type } = given.schema || !stored ? given : stored;
  const raw = useMemo(() => bytesOf(message), [message.payload]);
  const [bytes, setBytes] = useState(/** @type {Uint8Array} */ (raw));
  useEffect(() => {
    let isOver = false;
    setBytes(raw);
    unpacked(raw, message.properties?.content_encoding).then((plain) => isOver || setBytes(plain));
    return () => { isOver = true; };
  }, [raw]);
  const registered = useRegistered(vhost, message, raw);
  const plain = useMemo(() => forms(bytes, schema, type), [bytes, schema, type]);
  const all = registered ? [registered.form, ...plain.filter(([known]) => known === 'Hex')] : plain;
  const below = (/** @type {string} */ name) => html`
    ${message.truncated && html`<p class="soft small">${t('Only the first {size} of {all} were read.', { size: size(raw.length), all: size(message.payload_bytes) })}</p>`}
    ${registered && html`<p class="soft small">${t('Its schema has the id {id} in the registry.', { id: String(registered.id) })}</p>`}
    ${!registered && (name === 'Hex' || name === 'Protobuf' || schema) && html`<${Schema} />`}`;
  if (!message.payload_bytes) return html`<p class="soft">${t('It has no body.')}</p>`;
  return html`
    <${Forms} all=${all} raw=${raw} file=${`message-${message.number ?? ''}`} below=${below} />`;
}

/** Where a message died before, newest first. @param {{vhost: string, deaths: any[]}} props */
function Deaths({ vhost, deaths }) {
  return html`
    <ol class="stack">
      ${deaths.map((death) => html`
        <li>
          ${rich('{reason} {times} in {queue}', {
            reason: word(death.reason), times: death.count > 1 ? t('{n} time|{n} times', { n: death.count }) : '', queue: html`<${QueueLink} vhost=${vhost} name=${death.queue} />` })}
          <span class="soft small">${' '}${time(death.time * 1000)} · ${rich('came from {exchange} with the key {key}', {
            exchange: html`<${ExchangeLink} vhost=${vhost} name=${death.exchange} />`, key: html`<code>${(death['routing-keys'] ?? []).join(', ')}</code>` })}</span>
        </li>`)}
    </ol>`;
}

/** Who has a message that is not acknowledged. @param {any} message */
function holder({ connection, client, consumer_tag: tag, user, delivered_at: since, leased_until: until }) {
  if (!since) return null;
  const who = connection ? html`<${ClientLink} client=${client} user=${user} connection=${connection}>${tag && ` · ${tag}`}<//>`
    : html`${user} · ${t('a program, over HTTP')}`;
  return html`${who}
    <div>${t('for {time}', { time: age(since) })}${until && ` · ${t('until {time}', { time: time(until) })}`}</div>`;
}

/** Headers that say why a message died or was diverted; they are shown in words. */
const IN_WORDS = /^x-(validation-error|death|first-death-.*|last-death-.*)$/;

/**
 * @param {object} props
 * @param {string} props.vhost
 * @param {any} props.message As the API shows one.
 * @param {() => void} [props.onClose]
 * @param {Children} [props.children] Buttons.
 */
export function Message({ vhost, message, onClose, children }) {
  const [isPublishing, setPublishing] = useState(false);
  const { headers = {}, timestamp, ...properties } = message.properties ?? {};
  const deaths = Array.isArray(headers['x-death']) ? headers['x-death'] : [];
  const own = Object.entries(headers).filter(([name]) => !IN_WORDS.test(name));
  const mode = properties.delivery_mode;
  delete properties.delivery_mode;
  return html`
    <article class="stack" aria-label=${t('Message')} ...${DROP}>
      <div class="row apart">
        <h2>${t('Message')}</h2>
        <div class="row">
          <${Act} onClick=${() => setPublishing(true)}>${t('Publish again')}<//>
          ${children}
          ${onClose && html`<button type="button" class="icon" aria-label=${t('Close')} onClick=${onClose}><${Icon} name="close" /></button>`}
        </div>
      </div>
      ${deaths.length > 0 && html`<section class="state warn"><div class="stack"><h3>${t('Why it was dead-lettered')}</h3><${Deaths} vhost=${vhost} deaths=${deaths} /></div></section>`}
      ${headers['x-validation-error'] && html`<section class="state warn"><div class="stack"><h3>${t('Why it was diverted')}</h3><p>${valueText(headers['x-validation-error'])}</p></div></section>`}
      <${Body} vhost=${vhost} message=${message} />
      <${Facts} of=${[
        [t('Exchange'), html`<${ExchangeLink} vhost=${vhost} name=${message.exchange} />`],
        [t('Routing key'), html`<code>${visibleName(message.routing_key ?? '')}</code>`],
        [t('Key'), message.key && html`<code>${visibleName(message.key)}</code>`],
        [t('Number'), count(message.number)],
        [t('Received'), message.received_at && `${time(message.received_at)} (${t('{time} ago', { time: age(message.received_at) })})`],
        [t('Size'), size(message.payload_bytes)],
        [t('Held by'), holder(message)],
        [t('Next try'), message.delayed_until && time(message.delayed_until)],
        [t('Redelivered'), message.redelivered ? t('yes') : ''],
        [t('Failed tries'), message.attempts || ''],
        [t('Persistent'), mode === undefined ? '' : mode === 2 ? t('yes') : t('no')],
        [t('Timestamp'), timestamp && (time(timestamp * 1000) || String(timestamp))],
        ...Object.entries(properties).map(([name, value]) => [name, valueText(value)]),
      ]} />
      ${own.length > 0 && html`<h3>${t('Headers')}</h3><${Facts} of=${own.map(([name, value]) => [visibleName(name), visible(valueText(value))])} />`}
      ${isPublishing && html`<${Publish} vhost=${vhost} message=${message} onClose=${() => setPublishing(false)} />`}
    </article>`;
}

/** @param {string} text @param {number} length */
const beginning = (text, length) => text.slice(0, length).replace(/[\ud800-\udbff]$/, '');

/** The first line of a body, for lists. @param {any} message */
export function excerpt({ payload, payload_encoding: encoding }) {
  return encoding === 'base64' ? t('(binary)') : visible(beginning(payload, 300));
}

/** A key for lists. @param {string | null} key */
export function keyExcerpt(key) {
  return key ? visibleName(key.length > 255 ? `${beginning(key, 255)}…` : key) : t('(no key)');
}
