/** The records of a topic across its partitions: the newest, from a place on, live, or those that a search finds. */

import { refine } from '../../address.js';
import { count, moment } from '../../format.js';
import { html, useState } from '../../html.js';
import { useKeys } from '../../keys.js';
import { refreshNow, useLive } from '../../live.js';
import { t } from '../../text.js';
import { Act, Check, Field } from '../../ui/widgets/dialog.js';
import { Icon } from '../../ui/widgets/icon.js';
import { Empty, Failure, Pending } from '../../ui/widgets/parts.js';
import { Table, columns } from '../../ui/widgets/table.js';
import { TimeField } from '../../ui/widgets/time.js';
import { KEPT_MAX, firstRecord, useRecords } from './reading.js';
import { Datum, Marks, Record, SendRecord, fitsForm, partitionOptions } from './record.js';

/** @typedef {Record<string, string>} Query */

/** @param {any} record */
const placeOf = ({ partition, offset }) => `${partition}-${offset}`;

/** The API's request for what the address says. @param {Query} query */
function requestOf({ start = 'newest', offset = '', time = '', partition, key, value, header, uncommitted }) {
  return {
    from: { live: 'end', offset, time }[start] ?? start, follow: start === 'live',
    partition: partition ? Number(partition) : undefined, key, value, header, uncommitted: Boolean(uncommitted),
  };
}

/** @param {{topic: any, query: Query}} props */
function Filters({ topic, query }) {
  const [typed, setTyped] = useState(/** @type {Query} */ ({}));
  const shown = { ...query, ...typed };
  const apply = (/** @type {Query} */ changed) => {
    const next = { ...shown, ...changed };
    const lacksPlace = (next.start === 'offset' && !next.offset) || (next.start === 'time' && !next.time);
    setTyped(lacksPlace ? { ...typed, ...changed } : {});
    if (!lacksPlace) refine({ ...next, at: null });
  };
  const text = (/** @type {string} */ name) => (
    { value: shown[name] ?? '', onInput: (/** @type {string} */ value) => setTyped({ ...typed, [name]: value }) });
  const choice = (/** @type {string} */ name) => (
    { value: shown[name] ?? '', onInput: (/** @type {string} */ value) => apply({ [name]: value }) });
  const submit = (/** @type {SubmitEvent} */ event) => {
    event.preventDefault();
    apply({});
    refreshNow();
  };
  return html`
    <form class="filters" onSubmit=${submit}>
      <${Field} label=${t('Show')} ...${choice('start')} options=${[
        ['', t('newest first')], ['oldest', t('oldest first')], ['offset', t('from an offset')],
        ['time', t('from a time')], ['live', t('live')]]} />
      ${shown.start === 'offset' && html`
        <${Field} label=${t('Offset')} type="number" min="0" required ...${text('offset')} />`}
      ${shown.start === 'time' && html`<${TimeField} ...${text('time')} />`}
      <${Field} label=${t('Partition')} ...${choice('partition')}
        options=${[['', t('all')], ...partitionOptions(topic)]} />
      <${Field} label=${t('Key is')} type="search" ...${text('key')} />
      <${Field} label=${t('Value contains')} type="search" ...${text('value')} />
      <${Field} label=${t('Header')} type="search" placeholder=${t('name=value')} ...${text('header')} />
      <button type="submit">${t('Search')}</button>
      <${Check} label=${t('Include aborted and open transactions')} checked=${Boolean(shown.uncommitted)}
        onChange=${(/** @type {boolean} */ isOn) => apply({ uncommitted: isOn ? 'true' : '' })} />
    </form>`;
}

/** @param {{reading: ReturnType<typeof useRecords>, isLive: boolean, isSearch: boolean}} props */
function Progress({ reading: { found, examined, remaining, isRunning, cursor, stop, goOn }, isLive, isSearch }) {
  const all = examined + remaining;
  const sentences = cursor === undefined ? [isRunning && t('Reading …')] : [
    t('{n} record.|{n} records.', { n: found }),
    found > KEPT_MAX && t('The list keeps the last {n}.', { n: KEPT_MAX }),
    isSearch && !isLive && t('Searched {examined} of {all} offsets.', { examined, all }),
    isLive && isRunning && (remaining ? t('Offsets still to read: {n}.', { n: remaining }) : t('Waiting for more …')),
  ];
  return html`
    <div class="row progress">
      <span class="soft" role="status">${sentences.filter(Boolean).join(' ')}</span>
      ${isRunning && !isLive && html`<progress aria-label=${t('Progress')} max=${all || 1} value=${examined} />`}
      ${cursor !== null && (isLive || isSearch) && html`
        <button type="button" onClick=${isRunning ? stop : goOn}>${isRunning ? t('Stop') : t('Continue')}</button>`}
    </div>`;
}

/** The open record. It is read anew, because a list has only beginnings. @param {{topic: any, at: string}} props */
function Opened({ topic, at }) {
  const [partition = '', from = ''] = at.split('-');
  const place = { partition: Number(partition), from, uncommitted: true };
  const live = useLive(() => firstRecord(topic.vhost, topic.name, place), [at], { once: true });
  const [isSending, setSending] = useState(false);
  const record = live.data && placeOf(live.data) === at ? live.data : null;
  return html`
    <article class="stack" aria-label=${t('Record')}>
      <div class="row apart">
        <h2>${t('Partition {partition}, offset {offset}', { partition, offset: Number(from) })}</h2>
        <div class="row">
          ${record && fitsForm(record) && html`<${Act} onClick=${() => setSending(true)}>${t('Send again')}<//>`}
          <button type="button" class="icon" aria-label=${t('Close')} onClick=${() => refine({ at: null })}>
            <${Icon} name="close" />
          </button>
        </div>
      </div>
      ${live.data === undefined ? html`<${Pending} of=${live} />`
        : record ? html`<${Record} record=${record} />` : html`<${Empty} title=${t('No record has this offset.')} />`}
      ${isSending && html`<${SendRecord} topic=${topic} record=${record} onClose=${() => setSending(false)} />`}
    </article>`;
}

/** @param {any} record */
const open = (record) => record && refine({ at: placeOf(record) });

/** @param {boolean} isNarrow Whether a record is open beside the list. */
const columnsOf = (isNarrow) => columns([
  !isNarrow && { name: t('Time'), kind: 'tight wide', cell: ({ timestamp }) => (
    timestamp > 0 && new Date(timestamp).getTime() ? moment(timestamp) : '–') },
  { name: t('Partition'), kind: 'number', cell: (record) => record.partition },
  { name: t('Offset'), kind: 'number', cell: (record) => count(record.offset) },
  { name: t('Key'), kind: 'record-key', cell: (record) => html`<div><${Datum} of=${record.key} /></div>` },
  { name: t('Value'), kind: 'excerpt', cell: (record) => html`
      <button type="button" class="plain record" title=${t('Open the record')} onClick=${() => open(record)}>
        <${Marks} record=${record} /><${Datum} of=${record.value} isBody />
      </button>` },
]);

/** @param {{topic: any, query: Query}} props */
export function Records({ topic, query }) {
  const wanted = requestOf(query);
  const reading = useRecords(topic.vhost, topic.name, wanted);
  const { records, cursor, isRunning, error } = reading;
  const { at } = query;
  const isSearch = Boolean(query.key || query.value || query.header);
  const place = records.findIndex((record) => placeOf(record) === at);
  useKeys({ j: () => open(records[place + 1]), k: () => open(records[place - 1]) });
  return html`
    <div class="stack">
      <${Filters} topic=${topic} query=${query} />
      <${Failure} error=${error} />
      <div class=${at ? 'reader' : ''}>
        <div class="stack">
          <${Progress} reading=${reading} isLive=${wanted.follow} isSearch=${isSearch} />
          ${records.length > 0 ? html`
            <${Table} label=${t('Records')} rows=${records} id=${placeOf} columns=${columnsOf(Boolean(at))}
              tone=${(/** @type {any} */ record) => (placeOf(record) === at ? 'chosen' : '')} />`
            : cursor === null && html`
              <${Empty} title=${isSearch ? t('No record matches.') : t('No record is here.')} />`}
          ${cursor && !wanted.follow && records.length > 0 && html`
            <button type="button" disabled=${isRunning} onClick=${reading.goOn}>${t('More records')}</button>`}
        </div>
        ${at && html`<${Opened} key=${at} topic=${topic} at=${at} />`}
      </div>
    </div>`;
}
