/** What can be done with several queues at once. */

import { call, path } from '../api.js';
import { html, useState } from '../html.js';
import { refreshNow } from '../live.js';
import { t } from '../text.js';
import { Act, Confirm, act } from './widgets/dialog.js';

/** Queues whose names are in the question before they are deleted. */
const NAMED_MAX = 20;

/**
 * Does something with one queue after the other. Those that are done leave the list, so that it can go on after a refusal.
 * @param {any[]} left
 * @param {(at: string) => Promise<unknown>} what
 */
async function each(left, what) {
  for (let [queue] = left; queue; [queue] = left) {
    await what(path('queues', queue.vhost, queue.name)).catch((problem) => {
      // Someone else deleted it.
      if (problem.status !== 404) throw new Error(`${queue.name}: ${problem.message}`);
    });
    left.shift();
  }
}

/** Their names, with those of their virtual hosts where these differ. @param {any[]} queues */
function names(queues) {
  const hasSeveral = queues.some(({ vhost }) => vhost !== queues[0].vhost);
  const shown = queues.slice(0, NAMED_MAX).map(({ vhost, name }) => (hasSeveral ? `${name} (${vhost})` : name));
  return shown.join(', ') + (queues.length > NAMED_MAX ? ' …' : '');
}

/**
 * @param {object} props
 * @param {any[]} props.queues Those that are chosen.
 * @param {() => void} props.onAll Chooses all that are in sight.
 * @param {() => void} props.onClose
 */
export function Several({ queues, onAll, onClose }) {
  const [open, setOpen] = useState(/** @type {{what: 'purge' | 'delete', left: any[], n: number} | null} */ (null));
  // Consumers leave the messages of a stream where they are.
  const others = queues.filter(({ type }) => type !== 'stream');
  const ask = (/** @type {'purge' | 'delete'} */ what, /** @type {any[]} */ of) => () => setOpen({ what, left: [...of], n: of.length });
  const tell = (/** @type {'pause' | 'resume'} */ what, /** @type {string} */ done) => () => act(async () => {
    await each([...others], (at) => call('POST', `${at}/${what}`, {}));
    refreshNow();
  }, done);
  const n = others.length;
  return html`
    <div class="row" role="group" aria-label=${t('Selected queues')}>
      <strong>${t('{n} queue selected|{n} queues selected', { n: queues.length })}</strong>
      <button type="button" onClick=${onAll}>${t('All on this page')}</button>
      <${Act} disabled=${!n} onClick=${tell('pause', t('{n} queue is paused.|{n} queues are paused.', { n }))}>${t('Pause')}<//>
      <${Act} disabled=${!n} onClick=${tell('resume', t('{n} queue delivers again.|{n} queues deliver again.', { n }))}>${t('Resume')}<//>
      <${Act} kind="danger" disabled=${!n} onClick=${ask('purge', others)}>${t('Purge')}<//>
      <${Act} kind="danger" disabled=${!queues.length} onClick=${ask('delete', queues)}>${t('Delete')}<//>
      <button type="button" class="plain" onClick=${onClose}>${t('Cancel')}</button>
    </div>
    ${open && html`
      <${Confirm} name=${String(open.n)} onClose=${() => { setOpen(null); refreshNow(); }}
        title=${open.what === 'purge' ? t('Purge {n} queue|Purge {n} queues', { n: open.n }) : t('Delete {n} queue|Delete {n} queues', { n: open.n })}
        action=${open.what === 'purge' ? t('Purge') : t('Delete')}
        onSubmit=${() => each(open.left, (at) => call('DELETE', open.what === 'purge' ? `${at}/contents` : at))}>
        ${open.what === 'purge' ? t('Their ready and delayed messages are lost:') : t('They are lost with all their messages:')}
        ${' '}${names(open.left)}
      <//>`}`;
}
