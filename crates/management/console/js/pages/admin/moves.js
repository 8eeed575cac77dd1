/** The replicas and queues that are moving, and the actions that move them. */

import { call, path } from '../../api.js';
import { bytes } from '../../format.js';
import { html, useState } from '../../html.js';
import { refreshNow } from '../../live.js';
import { has, notify } from '../../store.js';
import { t } from '../../text.js';
import { Act, Dialog, Remove, act } from '../../ui/widgets/dialog.js';
import { QueueLink } from '../../ui/widgets/links.js';
import { Tag } from '../../ui/widgets/parts.js';
import { Table, columns } from '../../ui/widgets/table.js';

/** @param {{move: any}} props */
function Progress({ move }) {
  if (move.state === 'blocked') return html`<${Tag} tone="bad">${t('blocked')}<//>`;
  if (move.state === 'waiting') return t('waiting');
  if (move.state === 'switching') return t('switching');
  return move.bytes_left ? t('{size} left', { size: bytes(move.bytes_left) }) : t('moving');
}

/** @param {any} move */
function cancel(move) {
  const at = move.queue ? path('queues', move.vhost, move.queue, 'move') : path('moves', move.id);
  return act(() => call('DELETE', at).then(refreshNow), t('Cancelled {name}', { name: move.id }));
}

/** Shows how much a rebalance would copy before it begins. */
function Rebalance() {
  const [plan, setPlan] = useState(/** @type {any[] | null} */ (null));
  const preview = () => call('POST', 'rebalance/data', { dry_run: true }).then(
    (moves) => (moves.length > 0 ? setPlan(moves) : notify(t('No move would make the disks more even.'))),
    (problem) => notify(problem.message, true),
  );
  const size = bytes((plan ?? []).reduce((sum, move) => sum + move.bytes, 0));
  return html`
    <div><${Act} onClick=${preview}>${t('Rebalance data')}<//></div>
    ${plan && html`
      <${Dialog} title=${t('Rebalance data')} action=${t('Rebalance data')} onClose=${() => setPlan(null)}
        onSubmit=${() => call('POST', 'rebalance/data', {}).then(refreshNow)}>
        <p>${t('This copies {size} between the nodes, one replica at a time.', { size })}</p>
      <//>`}`;
}

/** @param {{name: string}} props */
export function Decommission({ name }) {
  return html`
    <${Remove} title=${t('Decommission {name}', { name })} action=${t('Decommission')} name=${name}
      onSubmit=${() => call('POST', path('nodes', name, 'decommission'), {}).then(refreshNow)}>
      ${t('Its data moves to other nodes. It then closes its connections, and leaves the cluster for good.')}
    <//>`;
}

/** @param {{moves: any[]}} props */
export function Moves({ moves }) {
  const key = (/** @type {any} */ move) => [move.id, move.vhost, move.group, move.from, move.to].join();
  // One button cancels all moves with an id.
  const canCancel = (/** @type {any} */ move) => move.id !== 'placement' && move.state !== 'switching'
    && move === moves.find((other) => other.id === move.id && other.vhost === move.vhost);
  return html`
    <section class="stack">
      <h2>${t('Moves')}</h2>
      ${moves.length === 0 ? html`<p class="soft">${t('No replica or queue is moving.')}</p>` : html`
        <${Table} label=${t('Moves')} rows=${moves} id=${key} columns=${columns([
          {
            name: t('Name'),
            cell: (move) => (move.queue ? html`<${QueueLink} vhost=${move.vhost} name=${move.queue} />` : move.id),
          },
          { name: t('Replication group'), cell: (move) => move.group },
          { name: t('From'), cell: (move) => move.from },
          { name: t('To'), cell: (move) => move.to },
          { name: t('Size'), kind: 'number', cell: (move) => move.bytes !== null && bytes(move.bytes) },
          { name: t('State'), cell: (move) => html`<${Progress} move=${move} />` },
          { name: t('Details'), kind: 'wide', cell: (move) => move.detail },
          has('administrator') && {
            name: t('Actions'),
            cell: (move) => canCancel(move) && html`
              <${Act} kind="plain" label=${t('Cancel {name}', { name: move.id })} onClick=${() => cancel(move)}>
                ${t('Cancel')}
              <//>`,
          },
        ])} />`}
      ${has('administrator') && html`<${Rebalance} />`}
    </section>`;
}
