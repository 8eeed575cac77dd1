/** Returns dead letters to the queues that dead-lettered them, and warns first where these are in trouble. */

import { link } from '../../address.js';
import { getIfAllowed, path } from '../../api.js';
import { html } from '../../html.js';
import { useLive } from '../../live.js';
import { t } from '../../text.js';
import { why } from '../../why.js';
import { Transfer } from './transfer.js';

/** @param {{vhost: string, origins: string[]}} props */
function Targets({ vhost, origins }) {
  const live = useLive(() => Promise.all(origins.map(async (name) => (
    { name, queue: await getIfAllowed(path('queues', vhost, name)) }))), [vhost, ...origins], { once: true });
  const inTrouble = (live.data ?? []).flatMap(({ name, queue }) => {
    if (!queue) return [{ name, text: t('There is no such queue.') }];
    if (!queue.consumers) return [{ name, text: t('It has no consumer.') }];
    const { tone, text } = why(queue, undefined);
    return tone === 'bad' ? [{ name, text }] : [];
  });
  return html`
    <p>${t('Each message returns to the queue in which it died.')}</p>
    ${inTrouble.map(({ name, text }) => html`<div class="state warn" key=${name}><p><a href=${link(['queues', vhost, name])}>${name}</a>: ${text}</p></div>`)}`;
}

/**
 * @param {object} props
 * @param {string} props.vhost
 * @param {string} props.queue
 * @param {string[]} props.origins Queues in which some of them died.
 * @param {number} [props.again] How many were sent back before, and have died again.
 * @param {string} [props.filter] Only those that match it.
 * @param {() => void} props.onClose
 */
export function Redrive({ vhost, queue, origins, again = 0, filter = '', onClose }) {
  return html`
    <${Transfer} vhost=${vhost} queue=${queue} verb="redrive" filter=${filter} onClose=${onClose}>
      <${Targets} vhost=${vhost} origins=${[...new Set(origins)]} />
      ${again > 0 && html`
        <p class="state warn">${t('{n} of them has died there before, and will again unless its consumer was mended.|{n} of them have died there before, and will again unless their consumer was mended.', { n: again })}</p>`}
    <//>`;
}
