/** The record that a consumer group reads next, and the dialogs that skip that record or reset the group's offsets. */

import { call, getIfAllowed, path } from '../../api.js';
import { count } from '../../format.js';
import { html, useEffect, useState } from '../../html.js';
import { refreshNow, useLive } from '../../live.js';
import { notify } from '../../store.js';
import { t } from '../../text.js';
import { Act, Dialog, Field } from '../../ui/widgets/dialog.js';
import { Failure, Pending } from '../../ui/widgets/parts.js';
import { Table, columns } from '../../ui/widgets/table.js';
import { total, usePosition, usePreview } from './position.js';
import { firstRecord } from './reading.js';
import { Record, isMalformed, recordAddress } from './record.js';

/** Partitions whose next record is read, to find a malformed one, and the bytes that are read of each. */
const [PROBED_MAX, PROBED_BYTES] = [32, 100_000];
/** How often a dialog asks whether the members have left. */
const RECHECK_MS = 3_000;

/** @param {any} row */
export const partitionId = ({ topic, partition }) => `${topic}/${partition}`;

/** Whether the group has an offset in the partition, and something to read there. @param {any} row */
export const isLagging = ({ offset, lag }) => offset !== null && lag > 0;

/** How many offsets were trimmed or have expired before the group read them. The lag omits them. @param {any} row */
const missed = ({ offset, end_offset: end, lag }) => end - lag - offset;

/** @param {any} group */
const resetPath = ({ vhost, name }) => path('consumer-groups', vhost, name, 'reset');

/** @param {{group: any, of: import('../../live.js').Live<any>}} props */
function Preview({ group, of: { data, error, reload } }) {
  // The dialog notices that the consumers have left, even while refreshing is paused.
  useEffect(() => {
    const timer = data?.obstacle ? setTimeout(reload, RECHECK_MS) : 0;
    return () => clearTimeout(timer);
  }, [data]);
  const members = group.members.slice(0, 5).map((/** @type {any} */ one) => `${one.id} (${one.host})`).join(', ');
  return html`
    <${Failure} error=${error} />
    ${data?.obstacle && html`
      <div class="state warn" role="status"><p>${!data.member_count ? data.obstacle : html`
        <strong>${t('Stop the consumers of this group first.')}</strong>
        ${' '}${t('They would overwrite the new offset. The button below works as soon as they have left.')}
        <br /><span class="small">${members}</span>`}
      </p></div>`}
    ${data?.partitions.length > 1 && html`
      <p>${t('In these {n} partitions, the lag changes from {before} to {after}.', {
        n: data.partitions.length, before: total(data.partitions, 'lag'), after: total(data.partitions, 'new_lag'),
      })}</p>`}
    ${data && html`
      <${Table} label=${t('Preview')} rows=${data.partitions} id=${partitionId} columns=${columns([
        { name: t('Topic'), kind: 'long', cell: (row) => row.topic },
        { name: t('Partition'), kind: 'number', cell: (row) => row.partition },
        { name: t('Offset'), kind: 'number', cell: (row) => count(row.offset) || '–' },
        { name: t('New offset'), kind: 'number', cell: (row) => html`<strong>${count(row.new_offset)}</strong>` },
        { name: t('Lag'), kind: 'number wide', cell: (row) => count(row.lag) || '–' },
        { name: t('New lag'), kind: 'number wide', cell: (row) => html`<strong>${count(row.new_lag)}</strong>` },
      ])} />`}`;
}

/** @param {{group: any, onClose: () => void}} props */
export function ResetOffsets({ group, onClose }) {
  const { position, fields } = usePosition(t('Move'), [
    ['earliest', t('to the beginning')], ['latest', t('to the end')], ['time', t('to a time')],
    ['offset', t('to an offset')], ['+', t('forward')], ['-', t('back')]]);
  const [topic, setTopic] = useState(group.topics.length === 1 ? group.topics[0] : '');
  const [partition, setPartition] = useState('');
  const scope = { topic: topic || undefined, partition: partition ? Number(partition) : undefined };
  const request = position ? { to: position, ...scope } : null;
  const preview = usePreview(resetPath(group), request);
  const options = (/** @type {unknown[]} */ all) => [['', t('all')], ...all.map((one) => [String(one), String(one)])];
  // The group's own rows lack the partitions in which it has never committed.
  const { data } = useLive(async () => topic && getIfAllowed(path('topics', group.vhost, topic)), [topic], { once: true });
  const rows = data?.partitions ?? group.partitions.filter((/** @type {any} */ row) => row.topic === topic);
  const partitions = rows.map((/** @type {any} */ row) => row.partition);
  const submit = async () => {
    await call('POST', resetPath(group), request);
    notify(t('The offsets were reset.'));
    refreshNow();
  };
  return html`
    <${Dialog} title=${t('Reset the offsets of {name}', { name: group.name })} action=${t('Reset offsets')} isDanger
      isReady=${preview.data?.obstacle === null} onSubmit=${submit} onClose=${onClose}>
      <div class="fields">
        <${Field} label=${t('Topic')} value=${topic} options=${options(group.topics)}
          onInput=${(/** @type {string} */ chosen) => { setTopic(chosen); setPartition(''); }} />
        <${Field} label=${t('Partition')} value=${partition} onInput=${setPartition} options=${options(partitions)} />
        ${fields}
      </div>
      <${Preview} group=${group} of=${preview} />
    <//>`;
}

/** @param {{group: any, row: any, record: any, onClose: () => void}} props */
function Skip({ group, row, record, onClose }) {
  const at = resetPath(group);
  const request = { topic: row.topic, partition: row.partition, to: String(record.offset + 1) };
  const preview = usePreview(at, request);
  const submit = async () => {
    // A consumer commits when it stops. From another offset the request would repeat or skip other records.
    const { partitions: [now] } = await call('POST', at, { ...request, dry_run: true });
    if (now.offset !== row.offset) throw new Error(t('The group is no longer at this record.'));
    await call('POST', at, request);
    notify(t('The record at offset {offset} was skipped. You can start the consumers again.', record));
    refreshNow();
  };
  return html`
    <${Dialog} title=${t('Skip the record at offset {offset}', record)} action=${t('Skip')} isDanger
      isReady=${preview.data?.obstacle === null} onSubmit=${submit} onClose=${onClose}>
      <p>${t('The group goes on after this record. The record stays in the topic, and other groups still get it.')}</p>
      <${Preview} group=${group} of=${preview} />
    <//>`;
}

/**
 * The next record of the partition where the group is most likely stuck: one whose record is malformed, or else the
 * one with the largest lag.
 * @param {string} vhost @param {any[]} rows
 */
async function likeliest(vhost, rows) {
  const read = async (/** @type {any} */ row, limit = {}) => {
    const place = { partition: row.partition, from: String(row.offset), ...limit };
    try {
      return { row, record: missed(row) > 0 ? null : await firstRecord(vhost, row.topic, place), error: undefined };
    } catch (error) {
      return { row, record: null, error };
    }
  };
  const probed = rows.toSorted((a, b) => b.lag - a.lag).slice(0, PROBED_MAX);
  const found = await Promise.all(probed.map((row) => read(row, { body_bytes: PROBED_BYTES })));
  const best = found.find(({ record }) => record && isMalformed(record)) ?? found.find(({ record }) => record) ?? found[0];
  return best?.record?.value?.truncated ? read(best.row) : best;
}

/**
 * The record stays while one reads it, even if the group moves on.
 * @param {{group: any, chosen?: string, turn: string}} props `chosen`: a partition's id. `turn`: of the group's data.
 */
export function NextRecord({ group, chosen, turn }) {
  const lagging = group.partitions.filter(isLagging);
  const wanted = lagging.filter((/** @type {any} */ row) => partitionId(row) === chosen);
  const live = useLive(() => likeliest(group.vhost, wanted.length ? wanted : lagging), [chosen, turn], { once: true });
  const [isSkipping, setSkipping] = useState(false);
  if (!live.data) return html`<${Pending} of=${live} />`;
  const { row, record, error } = live.data;
  const isThere = lagging.some((/** @type {any} */ now) => (
    partitionId(now) === partitionId(row) && now.offset === row.offset));
  const place = { ...row, offset: record?.offset ?? row.offset };
  return html`
    <section class="card stack" aria-label=${t('Next record')}>
      <div class="row apart">
        <div>
          <h2>${t('The record that the group reads next')}</h2>
          <p class="soft long">${t('Topic {topic}, partition {partition}, offset {offset}', place)}</p>
        </div>
        ${record && isThere && html`
          <${Act} kind=${isMalformed(record) ? 'main' : ''} onClick=${() => setSkipping(true)}>
            ${t('Skip this record')}
          <//>`}
      </div>
      ${!isThere && html`
        <div class="state">
          <p>${t('The group is no longer at this record.')}</p>
          <button type="button" onClick=${live.reload}>${t('Show the next record')}</button>
        </div>`}
      <${Failure} error=${error} />
      ${record ? html`
        <${Record} record=${record} />
        <p class="row">
          <span class="soft">${t('A consumer that commits in batches may fail at a later record.')}</span>
          <a href=${recordAddress(group.vhost, row.topic, record)}>${t('See the records from here on')}</a>
        </p>` : missed(row) > 0 ? html`
        <div class="state warn"><p>
          ${t('The records before offset {first} were deleted before the group read them.', {
            first: row.offset + missed(row) })}
          ${' '}${t('Reset its offsets, or its consumers go on as their setting auto.offset.reset says.')}
        </p></div>` : !error && html`
        <p>${t('No committed record follows. A transaction may be open, or have ended here.')}</p>`}
      ${isSkipping && record && html`
        <${Skip} group=${group} row=${row} record=${record} onClose=${() => setSkipping(false)} />`}
    </section>`;
}
