/** The dialogs that create, configure, extend and trim a topic. */

import { go, link } from '../../address.js';
import { call, path } from '../../api.js';
import { count } from '../../format.js';
import { html, useState } from '../../html.js';
import { notify } from '../../store.js';
import { t } from '../../text.js';
import { Check, Dialog, Field, TypeName, isTyped } from '../../ui/widgets/dialog.js';
import { Failure } from '../../ui/widgets/parts.js';
import { Table, columns } from '../../ui/widgets/table.js';
import { total, usePosition, usePreview } from './position.js';
import { partitionOptions } from './record.js';

/** @param {string} setting */
function hintOf(setting) {
  const limitless = setting.startsWith('retention.') ? ` ${t('-1 means no limit.')}` : '';
  if (setting.endsWith('.ms')) return t('Milliseconds, or a time such as 12h or 7d.') + limitless;
  return setting.endsWith('.bytes') ? t('Bytes, or a size such as 1GiB.') + limitless : '';
}

/** @param {{vhosts: string[], vhost: string, onClose: () => void}} props */
export function CreateTopic({ vhosts, vhost: first, onClose }) {
  const [form, setForm] = useState({ vhost: first, name: '', partitions: '1', replicas: '', cleanup: '', age: '' });
  const vhost = form.vhost || vhosts[0] || '/';
  const field = (/** @type {keyof typeof form} */ name) => (
    { value: form[name], onInput: (/** @type {string} */ typed) => setForm({ ...form, [name]: typed }) });
  const expires = form.cleanup !== 'compact';
  const submit = async () => {
    await call('PUT', path('topics', vhost, form.name), {
      partitions: Number(form.partitions), replicas: Number(form.replicas) || undefined,
      config: { 'cleanup.policy': form.cleanup || undefined, 'retention.ms': (expires && form.age) || undefined },
    });
    go(link(['topics', vhost, form.name]));
  };
  return html`
    <${Dialog} title=${t('Create a topic')} action=${t('Create')} onSubmit=${submit} onClose=${onClose}>
      <${Field} label=${t('Name')} ...${field('name')} required autofocus />
      <div class="fields">
        <${Field} label=${t('Partitions')} type="number" min="1" ...${field('partitions')} required />
        <${Field} label=${t('Replicas')} type="number" min="1" ...${field('replicas')} placeholder=${t('default')}
          hint=${t('Rounded up to 3, 5 or 7. 1 gives the default.')} />
        <${Field} label=${t('Cleanup')} ...${field('cleanup')} options=${[
          ['', t('default')], ['delete', t('delete old records')], ['compact', t('keep the last record of each key')],
          ['compact,delete', t('both')]]} />
        ${expires && html`
          <${Field} label=${t('Keep records for')} ...${field('age')} placeholder=${t('default')}
            hint=${hintOf('retention.ms')} />`}
        ${vhosts.length > 1 && html`
          <${Field} label=${t('Virtual host')} ...${field('vhost')} value=${vhost}
            options=${vhosts.map((one) => [one, one])} />`}
      </div>
    <//>`;
}

/** @param {{topic: any, setting: any, onClose: () => void}} props */
export function ChangeSetting({ topic, setting: { name, value: before, choices, origin }, onClose }) {
  const [value, setValue] = useState(String(before));
  const [isDefault, setDefault] = useState(false);
  const [typed, setTyped] = useState('');
  const at = path('topics', topic.vhost, topic.name, 'config');
  const request = isDefault || value !== String(before) ? { config: { [name]: isDefault ? null : value } } : null;
  const preview = usePreview(at, request);
  const losses = preview.data?.losses.filter((/** @type {any} */ loss) => loss.count !== 0) ?? [];
  const isReady = Boolean(preview.data) && (!losses.length || isTyped(typed, topic.name));
  const options = choices.length ? [...new Set([...choices, before])].map((one) => [one, one]) : undefined;
  return html`
    <${Dialog} title=${t('Change {name}', { name })} action=${t('Save')} isReady=${isReady}
      isDanger=${losses.length > 0} onSubmit=${() => call('POST', at, request)} onClose=${onClose}>
      <${Field} label=${t('Value')} value=${value} onInput=${setValue} options=${options} hint=${hintOf(name)}
        disabled=${isDefault} autofocus />
      ${origin === 'topic' && html`
        <${Check} label=${t('Use the default')} checked=${isDefault} onChange=${setDefault} />`}
      <${Failure} error=${preview.error} />
      ${losses.length > 0 && html`
        <div class="state warn"><div>
          <strong>${t('This change can delete records.')}</strong>
          ${losses.map((/** @type {any} */ loss) => html`<p>${loss.of}: ${count(loss.count)} ${loss.what}</p>`)}
        </div></div>
        <${TypeName} name=${topic.name} value=${typed} onInput=${setTyped} />`}
    <//>`;
}

/** @param {{topic: any, onClose: () => void}} props */
export function AddPartitions({ topic: { vhost, name, partition_count: now }, onClose }) {
  const [wanted, setWanted] = useState(String(now + 1));
  const submit = () => call('POST', path('topics', vhost, name, 'partitions'), { partitions: Number(wanted) });
  return html`
    <${Dialog} title=${t('Add partitions')} action=${t('Add')} onSubmit=${submit} onClose=${onClose}>
      <${Field} label=${t('Partitions in all')} type="number" min=${now + 1} value=${wanted} onInput=${setWanted}
        hint=${t('The topic has {n} now.', { n: now })} required autofocus />
      <p>${t('Partitions cannot be removed. New records of a key may go to another partition than its old ones.')}</p>
    <//>`;
}

/** @param {{topic: any, onClose: () => void}} props */
export function TrimTopic({ topic, onClose }) {
  const { position, fields } = usePosition(t('Delete'), [
    ['offset', t('records before an offset')], ['time', t('records before a time')], ['latest', t('all records')]]);
  const [partition, setPartition] = useState('');
  const [typed, setTyped] = useState('');
  const at = path('topics', topic.vhost, topic.name, 'trim');
  const request = position ? { before: position, partition: partition ? Number(partition) : undefined } : null;
  const { data, error } = usePreview(at, request);
  const submit = async () => {
    await call('POST', at, request);
    notify(t('{name} was trimmed.', { name: topic.name }));
  };
  return html`
    <${Dialog} title=${t('Trim {name}', { name: topic.name })} action=${t('Delete records')} isDanger
      isReady=${Boolean(data) && isTyped(typed, topic.name)} onSubmit=${submit} onClose=${onClose}>
      <p>${t('The records are deleted for good, also for groups that have not read them.')}</p>
      <div class="fields narrow">
        <${Field} label=${t('Partition')} value=${partition} onInput=${setPartition} autofocus
          options=${[['', t('all')], ...partitionOptions(topic)]} />
        ${fields}
      </div>
      <${Failure} error=${error} />
      ${data?.partitions.length > 1 && html`
        <p>${t('Offsets deleted in these {n} partitions: {sum}.', {
          n: data.partitions.length, sum: total(data.partitions, 'removed') })}</p>`}
      ${data && html`
        <${Table} label=${t('Preview')} rows=${data.partitions} id="partition" columns=${columns([
          { name: t('Partition'), cell: (row) => row.partition },
          { name: t('First offset'), kind: 'number', cell: (row) => count(row.first_offset) },
          { name: t('Afterwards'), kind: 'number', cell: (row) => count(row.new_first_offset) },
          { name: t('Offsets deleted'), kind: 'number', cell: (row) => html`<strong>${count(row.removed)}</strong>` },
        ])} />`}
      <${TypeName} name=${topic.name} value=${typed} onInput=${setTyped} />
    <//>`;
}
