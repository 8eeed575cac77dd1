/** One record of a topic: its key, value and headers as people can read them, and the form that sends one. */

import { link } from '../../address.js';
import { call, path } from '../../api.js';
import { age, bytes, time } from '../../format.js';
import { html, useMemo, useState } from '../../html.js';
import { refreshNow } from '../../live.js';
import { notify } from '../../store.js';
import { t } from '../../text.js';
import { Forms } from '../../ui/messages/message.js';
import { bytesOf, forms, indentedJson, jsonProblem, visible, visibleName } from '../../ui/messages/payload.js';
import { Check, Dialog, Field, parseObject } from '../../ui/widgets/dialog.js';
import { Facts, Tag } from '../../ui/widgets/parts.js';

/** The topic's page from a record on. @param {string} vhost @param {string} topic @param {any} record */
export function recordAddress(vhost, topic, { partition, offset }) {
  return link(['topics', vhost, topic], { partition, start: 'offset', offset, at: `${partition}-${offset}` });
}

/** The values and names of a choice of partition. @param {any} topic @returns {[string, string][]} */
export function partitionOptions({ partitions }) {
  return partitions.map((/** @type {any} */ { partition }) => [String(partition), String(partition)]);
}

/** @param {any} datum A key, a value or the value of a header. */
const rawOf = ({ text, encoding }) => bytesOf({ payload: text, payload_encoding: encoding });

/** Why a value without a schema is not the JSON that it seems to be; otherwise empty. @param {any} value */
const jsonProblemOf = (value) => (value?.bytes && !value.truncated && !value.schema_id ? jsonProblem(rawOf(value)) : '');

/** Whether a consumer is likely to fail at a record. @param {any} record */
export const isMalformed = ({ key, value }) => Boolean(key?.error || value?.error || jsonProblemOf(value));

/**
 * A key, a value or the value of a header on one line; binary data in hexadecimal.
 * @param {{of: any, isBody?: boolean}} props `isBody`: its line breaks become spaces.
 */
export function Datum({ of, isBody = false }) {
  if (!of?.bytes) return html`<i class="soft">${of ? t('(empty)') : t('(none)')}</i>`;
  const hex = () => `0x${[...rawOf(of)].map((byte) => byte.toString(16).padStart(2, '0')).join('')}`;
  const text = of.decoded ?? (of.encoding === 'base64' ? hex() : of.text);
  return html`<bdi>${isBody ? visible(text) : visibleName(text)}${of.truncated && '…'}</bdi>`;
}

/** What sets a record apart from ordinary ones. @param {{record: any}} props */
export function Marks({ record: { key, value, state } }) {
  return html`
    ${(key?.error || value?.error) && html`<${Tag} tone="bad">${t('cannot be decoded')}<//> `}
    ${jsonProblemOf(value) && html`<${Tag} tone="bad">${t('invalid JSON')}<//> `}
    ${state === 'aborted' && html`<${Tag} tone="warn">${t('aborted')}<//> `}
    ${state === 'open' && html`<${Tag} tone="warn">${t('not committed yet')}<//> `}
    ${!value && html`<${Tag}>${t('tombstone')}<//> `}`;
}

/** @param {{record: any}} props */
function Value({ record: { value, partition, offset } }) {
  const [raw, all] = useMemo(() => {
    const raw = rawOf(value);
    const { decoded } = value;
    const bySchema = decoded === null ? [] : [[t('Decoded'), indentedJson(decoded) ?? decoded]];
    return [raw, [...bySchema, ...forms(raw, null, '')]];
  }, [value]);
  const sizes = { size: bytes(raw.length), all: bytes(value.bytes) };
  return html`
    <${Forms} all=${all} raw=${raw} file=${`record-${partition}-${offset}`} />
    ${value.truncated && html`<p class="soft small">${t('Only the first {size} of {all} were read.', sizes)}</p>`}`;
}

/** @param {{record: any}} props */
export function Record({ record }) {
  const { key, value, headers, timestamp } = record;
  const reason = useMemo(() => jsonProblemOf(value), [value]);
  const errors = [
    key?.error && t('The key cannot be decoded by its schema: {reason}', { reason: key.error }),
    value?.error && t('The value cannot be decoded by its schema: {reason}', { reason: value.error }),
    reason && t('The value is not valid JSON: {reason}', { reason }),
  ];
  return html`
    ${errors.map((error) => error && html`<div class="state bad"><p>${error}</p></div>`)}
    <${Facts} of=${[
      [t('Key'), html`<code><${Datum} of=${key} /></code>`],
      [t('Value'), value?.bytes ? '' : html`<${Datum} of=${value} />`],
      [t('State'), record.state === 'committed' && value ? '' : html`<${Marks} record=${record} />`],
      [t('Timestamp'), timestamp > 0 ? `${time(timestamp)} (${t('{time} ago', { time: age(timestamp) })})` : ''],
      [t('Size'), bytes(value?.bytes)],
      [t('Schema id'), value?.schema_id],
    ]} />
    ${value?.bytes > 0 && html`<${Value} record=${record} />`}
    ${headers.length > 0 && html`
      <h3>${t('Headers')}</h3>
      <${Facts} of=${headers.map((/** @type {any} */ one) => (
        [visibleName(one.name), html`<${Datum} of=${one.value} />`]))} />`}`;
}

/** Whether the form can hold a record without losing a part of it. @param {any} record */
export function fitsForm({ key, value, headers }) {
  const texts = headers.filter((/** @type {any} */ one) => one.value?.encoding === 'string' && !one.value.truncated);
  const names = new Set(texts.map((/** @type {any} */ one) => one.name));
  return !key?.truncated && key?.bytes !== 0 && !value?.truncated && names.size === headers.length;
}

/** The form's fields for a copy of a record. @param {any} record */
function fieldsOf({ key, value, headers, partition }) {
  // Fields of text change the ends of lines.
  const isKeyText = key?.encoding !== 'base64' && !/[\r\n]/.test(key?.text);
  const isValueText = value?.encoding !== 'base64' && !value?.schema_id && !/\r/.test(value?.text);
  const hasPrefix = typeof value?.decoded === 'string' && rawOf(value)[0] === 0
    && !headers.some((/** @type {any} */ one) => one.name === '__value_schema_id');
  const form = !isKeyText ? 'base64' : hasPrefix ? String(value.schema_id) : isValueText ? 'string' : 'base64';
  const written = (/** @type {any} */ datum) => (
    form === 'base64' ? btoa(Array.from(rawOf(datum), (byte) => String.fromCharCode(byte)).join('')) : datum.text);
  const pairs = headers.map((/** @type {any} */ one) => [one.name, one.value.text]);
  return {
    form, partition: String(partition), isTombstone: !value,
    key: key ? written(key) : '',
    value: !value ? '' : isKeyText && hasPrefix ? value.decoded : written(value),
    headers: pairs.length ? JSON.stringify(Object.fromEntries(pairs)) : '',
  };
}

const NEW_FIELDS = { form: 'string', partition: '', isTombstone: false, key: '', value: '', headers: '' };

/** @param {{topic: any, record?: any, onClose: () => void}} props `record`: one to begin with. */
export function SendRecord({ topic, record, onClose }) {
  const first = useMemo(() => (record ? fieldsOf(record) : NEW_FIELDS), []);
  const [fields, setFields] = useState(first);
  const { form, partition, isTombstone, key, value, headers } = fields;
  const set = (/** @type {string} */ name) => (/** @type {unknown} */ typed) => setFields({ ...fields, [name]: typed });
  const options = [
    ['string', t('Text')], ['base64', t('Base64, for key and value')],
    ['latest', t('Encoded by the latest schema')],
    ...(Number(first.form) ? [[first.form, t('Encoded by the schema {id}', { id: first.form })]] : []),
  ];
  const submit = async () => {
    const isPlain = form === 'string' || form === 'base64';
    const sent = await call('POST', path('topics', topic.vhost, topic.name, 'records'), {
      ...(isTombstone ? { tombstone: true } : { value, schema: isPlain ? undefined : form }),
      encoding: isPlain ? form : undefined,
      key: key || undefined,
      partition: partition ? Number(partition) : undefined,
      headers: parseObject(headers, t('Headers')),
    });
    notify(t('The record is in partition {partition} at offset {offset}.', sent));
    refreshNow();
  };
  return html`
    <${Dialog} title=${t('Send a record')} action=${t('Send')} onSubmit=${submit} onClose=${onClose}>
      <${Field} label=${t('Key')} value=${key} onInput=${set('key')} placeholder=${t('(none)')} autofocus />
      ${!isTombstone && html`<${Field} label=${t('Value')} value=${value} onInput=${set('value')} rows=${6} />`}
      <div class="fields">
        <${Field} label=${t('Format')} value=${form} onInput=${set('form')} options=${options} />
        <${Field} label=${t('Partition')} value=${partition} onInput=${set('partition')}
          options=${[['', t('automatic')], ...partitionOptions(topic)]} />
      </div>
      <${Field} label=${t('Headers')} value=${headers} onInput=${set('headers')} rows=${2}
        placeholder='{"name": "text"}' />
      <${Check} label=${t('Send a tombstone, which deletes the key from a compacted topic')} checked=${isTombstone}
        onChange=${set('isTombstone')} />
    <//>`;
}
