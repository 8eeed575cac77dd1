/** Whether the data is backed up, and under which keys it is encrypted. */

import { call, get, path } from '../../api.js';
import { bytes, count, duration, moment } from '../../format.js';
import { html } from '../../html.js';
import { useLive } from '../../live.js';
import { has } from '../../store.js';
import { rich, t } from '../../text.js';
import { Act, act } from '../../ui/widgets/dialog.js';
import { Head, Pending, Tag } from '../../ui/widgets/parts.js';
import { Table, columns } from '../../ui/widgets/table.js';

/** @param {string} text */
const code = (text) => html`<code>${text}</code>`;

/** @param {'warn' | 'bad'} tone @param {string} text */
const tag = (tone, text) => html`<${Tag} tone=${tone}>${text}<//>`;

/** @param {{node: any}} props */
function Health({ node }) {
  if (node.pause) return html`${tag('warn', t('paused'))}<div class="small">${node.pause}</div>`;
  if (node.failure) return tag('bad', t('failing'));
  if (node.is_overdue) return tag('bad', t('overdue'));
  return node.every_seconds ? t('on schedule') : t('on request only');
}

/** @param {{node: any}} props */
function BackUp({ node: { node, to, pause, latest } }) {
  const at = path('backups', node, 'running');
  const begin = () => act(() => call('PUT', at), t('The backup has started.'));
  const cancel = () => act(() => call('DELETE', at), t('The backup is being cancelled.'));
  const isRunning = latest.at(-1)?.state === 'running';
  if (isRunning) return html`<${Act} kind="plain" onClick=${cancel}>${t('Cancel the backup')}<//>`;
  return to && html`<${Act} kind="plain" disabled=${Boolean(pause)} onClick=${begin}>${t('Back up now')}<//>`;
}

/** @param {{nodes: any[]}} props */
function Targets({ nodes }) {
  const rows = nodes.filter((node) => node.to || node.latest.length);
  const settings = { to: code('backup.to'), every: code('backup.every') };
  return html`
    <section class="stack">
      <h2>${t('Backup targets')}</h2>
      ${!nodes.some((node) => node.every_seconds) && html`
        <p class="soft">${rich('No backups are scheduled. To schedule them, set {to} and {every}.', settings)}</p>`}
      ${rows.length > 0 && html`<${Table} label=${t('Backup targets')} rows=${rows} id="node" columns=${columns([
        { name: t('Target'), kind: 'name', cell: (row) => html`${row.to}<div class="soft small">${row.node}</div>` },
        { name: t('State'), cell: (row) => html`<${Health} node=${row} />` },
        { name: t('Last success'), cell: (row) => (row.last_success_at ? moment(row.last_success_at) : '–') },
        { name: t('Interval'), kind: 'number wide', isRare: true, cell: (row) => duration(row.every_seconds) },
        { name: t('Backups kept'), kind: 'number wide', isRare: true, cell: (row) => count(row.keep) },
        has('administrator') && { name: '', kind: 'tight', cell: (row) => html`<${BackUp} node=${row} />` },
      ])} />`}
    </section>`;
}

/** @param {any} backup */
function outcome({ state, bytes: all, done_bytes: done }) {
  if (state === 'done') return t('complete');
  if (state === 'running') return all ? t('{done} of {all} done', { done: bytes(done), all: bytes(all) }) : t('running');
  return state === 'partial' ? tag('warn', t('partial')) : tag('bad', t('failed'));
}

/** Encryption adds to the bytes that are written, but not to the size. @param {any} backup */
const newData = (backup) => bytes(Math.min(backup.written_bytes, backup.bytes));

/** @param {{nodes: any[]}} props */
function Latest({ nodes }) {
  const rows = nodes.flatMap(({ node, latest }) => latest.map((/** @type {any} */ row) => (
    { ...row, node, key: `${node} ${row.began_at}` })));
  rows.sort((a, b) => b.began_at - a.began_at);
  const command = code('posthouse backup list');
  return rows.length > 0 && html`
    <section class="stack">
      <h2>${t('Latest backups')}</h2>
      <p class="soft">${rich('Each node shows its last ten. {command} lists every stored backup.', { command })}</p>
      <${Table} label=${t('Latest backups')} rows=${rows} id="key" columns=${columns([
        { name: t('Started'), cell: (row) => html`${moment(row.began_at)}<div class="soft small">${row.id}</div>` },
        { name: t('State'), cell: (row) => html`${outcome(row)}<div class="bad small">${row.problem}</div>` },
        { name: t('Target'), kind: 'wide', cell: (row) => html`${row.to}<div class="soft small">${row.node}</div>` },
        { name: t('Size'), kind: 'number wide', cell: (row) => (row.bytes ? bytes(row.bytes) : '–') },
        { name: t('New data'), kind: 'number wide', cell: (row) => (row.bytes ? newData(row) : '–') },
      ])} />
    </section>`;
}

/** @param {{state: string}} row */
function keyState({ state }) {
  if (state === 'current') return t('encrypts new data');
  if (state === 'tiered') return t('in tiered streams');
  return state === 'off' ? tag('bad', t('encryption is off')) : tag('warn', t('being replaced'));
}

/** @param {{keys: any[]}} props */
function Encryption({ keys }) {
  const isOn = keys.some((row) => row.state !== 'off');
  const rows = keys.map((row) => ({ ...row, id: `${row.node} ${row.key} ${row.state}` }));
  const [setting, command] = ['encryption.key_file', 'posthouse ctl rotate_encryption_key'].map(code);
  return html`
    <section class="stack">
      <h2>${t('Encryption at rest')}</h2>
      <p class="soft">${isOn
        ? rich('To rotate, add a key on every node and run {command}. Old backups still need their keys.', { command })
        : rich('Stored data is not encrypted. To encrypt it, set {setting}.', { setting })}</p>
      ${isOn && html`<${Table} label=${t('Encryption at rest')} rows=${rows} id="id" columns=${columns([
        { name: t('Node'), kind: 'name', cell: (row) => row.node },
        { name: t('Key ID'), cell: (row) => (row.key === 'clear' ? t('not encrypted') : code(row.key)) },
        { name: t('State'), cell: keyState },
        { name: t('Size'), kind: 'number', cell: (row) => bytes(row.bytes) },
      ])} />`}
    </section>`;
}

export function Backups() {
  const live = useLive(() => Promise.all([get('backups'), get('encryption')]), []);
  const head = html`<${Head} title=${t('Backups and keys')} about=${t('A backup covers the whole broker.')} />`;
  if (!live.data) return html`${head}<${Pending} of=${live} />`;
  const [nodes, keys] = live.data;
  return html`${head}<${Targets} nodes=${nodes} /><${Latest} nodes=${nodes} /><${Encryption} keys=${keys} />`;
}
