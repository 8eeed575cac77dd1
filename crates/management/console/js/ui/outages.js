/** Outages of a cluster, as lines of the first page. */

import { link } from '../address.js';
import { html } from '../html.js';
import { has } from '../store.js';
import { rich, t } from '../text.js';
import { QueueLink } from './widgets/links.js';

/** @typedef {import('../pages/overview.js').Line} Line */

/** @param {number | undefined} n */
export const bufferedText = (n) => (n ? t('Other nodes hold {n} new message for it.|Other nodes hold {n} new messages for it.', { n }) : '');

/** @param {Line['tone']} tone @param {string} what @param {string} effect @returns {Line[]} */
const ofNodes = (tone, what, effect) => [{
  tone,
  text: html`<strong>${what}</strong> ${effect}`,
  ...(has('monitoring') ? { to: link(['cluster']), action: t('See the cluster') } : { to: link(['queues'], { sort: 'state' }), action: t('See all queues') }),
}];

/** @param {any} problem @returns {Line[]} */
function ofQueues({ problem, queues, count }) {
  const isDown = problem === 'queues_down';
  const tone = isDown ? 'bad' : 'warn';
  const named = queues.map((/** @type {any} */ { vhost, name, messages_buffered: buffered }) => {
    const queue = html`<strong><${QueueLink} vhost=${vhost} name=${name} /></strong>`;
    const what = isDown ? rich('{queue} is down.', { queue }) : rich('{queue} has not received all of its messages yet.', { queue });
    return { tone, text: html`${what} ${bufferedText(buffered)}`, to: link(['queues', vhost, name]), action: t('See the queue') };
  });
  const n = count - queues.length;
  const to = link(['queues'], { sort: isDown ? 'state' : 'messages_buffered', sort_reverse: !isDown });
  return n ? [...named, { tone, text: t('{n} more queue like this|{n} more queues like this', { n }), to, action: t('See all') }] : named;
}

/** @type {Record<string, (problem: any) => Line[]>} */
export const OUTAGES = {
  no_majority: ({ nodes }) => ofNodes('bad', t('There is no majority without {nodes}.', { nodes: nodes.join(', ') }),
    t('Quorum queues and streams that need these nodes neither confirm nor deliver.')),
  node_down: ({ node }) => ofNodes('bad', t('{node} is down or cannot be reached.', { node }), t('The numbers below lack its clients and messages.')),
  node_silent: ({ node, reason }) => ofNodes('warn', `${node}: ${reason}.`, t('The numbers below lack its clients and messages.')),
  queues_down: ofQueues,
  buffered: ofQueues,
};
