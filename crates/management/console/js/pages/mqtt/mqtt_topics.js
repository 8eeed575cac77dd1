/** Topics with a retained message, as a tree whose levels are read when they are opened. */

import { refine } from '../../address.js';
import { call, get, getIfAllowed, path } from '../../api.js';
import { bytes, count } from '../../format.js';
import { html, onValue, useEffect, useState } from '../../html.js';
import { refreshNow, useLive } from '../../live.js';
import { t } from '../../text.js';
import { Remove } from '../../ui/widgets/dialog.js';
import { Message } from '../../ui/messages/message.js';
import { Empty, Pending } from '../../ui/widgets/parts.js';
import { Icon } from '../../ui/widgets/icon.js';

/** Topics that are read together, and those below one that the broker counts. */
const SHOWN = 100;
const COUNTED_MAX = 1_000;

/** @typedef {{topic: string, payload_bytes: number | null, topics: number}} Topic */

/** A topic, and when it is open those below it. @param {{vhost: string, row: Topic, name: string, chosen: string}} props */
function Branch({ vhost, row: { topic, payload_bytes: size, topics }, name, chosen }) {
  const isAbove = chosen.startsWith(`${topic}/`);
  const [isOpen, setOpen] = useState(isAbove);
  useEffect(() => { if (isAbove) setOpen(true); }, [isAbove]);
  const toggle = () => setOpen(!isOpen);
  const shown = name || t('(empty)');
  return html`
    <li>
      <div class="leaf ${topic === chosen ? 'chosen' : ''}">
        ${topics
          ? html`<button type="button" class="icon" aria-expanded=${isOpen} aria-label=${t('Below {topic}', { topic })} onClick=${toggle}>
              <${Icon} name=${isOpen ? 'unfolded' : 'folded'} />
            </button>`
          : html`<span></span>`}
        <button type="button" class="plain" aria-current=${topic === chosen} onClick=${size === null ? toggle : () => refine({ topic })}>${shown}</button>
        <span class="soft small">${size === null
          ? t('{n} topic|{n} topics', { n: topics }) + (topics === COUNTED_MAX ? '+' : '')
          : `${bytes(size)}${topics ? ` · ${count(topics)}` : ''}`}</span>
      </div>
      ${isOpen && topics > 0 && html`<${Level} vhost=${vhost} below=${topic} chosen=${chosen} />`}
    </li>`;
}

/**
 * A level of the tree, or what a search finds.
 * @param {{vhost: string, below?: string, matching?: string, after?: string, chosen: string}} props
 */
function Level({ vhost, below, matching, after, chosen }) {
  const [hasMore, setMore] = useState(false);
  const wanted = new URLSearchParams({ count: String(SHOWN) });
  for (const [name, value] of Object.entries({ below, matching, after })) {
    // An empty level is one, too.
    if (value !== undefined) wanted.set(name, value);
  }
  const live = useLive(() => get(`${path('mqtt', 'retained', vhost)}?${wanted}`), [vhost, below, matching, after], { once: true, keeps: true });
  if (!live.data) return html`<${Pending} of=${live} />`;
  /** @type {Topic[]} */
  const rows = live.data;
  if (!rows.length && below === undefined && !after) {
    return html`
      <${Empty} title=${matching ? t('No topic is like this.') : t('There are no retained messages.')}>
        ${!matching && t('The broker stores the last message of a topic if it is published with the retain flag.')}
      <//>`;
  }
  const start = below === undefined || matching ? 0 : below.length + 1;
  return html`
    <ul class="tree">
      ${rows.map((row) => html`<${Branch} key=${row.topic} vhost=${vhost} row=${row} name=${row.topic.slice(start)} chosen=${chosen} />`)}
    </ul>
    ${rows.length === SHOWN && (hasMore
      ? html`<${Level} vhost=${vhost} below=${below} matching=${matching} after=${rows.at(-1)?.topic} chosen=${chosen} />`
      : html`<p><button type="button" class="plain" onClick=${() => setMore(true)}>${t('Show more')}</button></p>`)}`;
}

/** The message of a topic. @param {{vhost: string, topic: string}} props */
function Retained({ vhost, topic }) {
  const at = path('mqtt', 'retained', vhost, topic);
  const live = useLive(async () => ({ message: await getIfAllowed(at) }), [at]);
  const close = () => refine({ topic: null });
  const remove = async () => {
    await call('DELETE', at);
    close();
    refreshNow();
  };
  if (!live.data) return html`<${Pending} of=${live} />`;
  const { message } = live.data;
  return html`
    <div class="stack">
      <h2><code>${topic}</code></h2>
      ${!message ? html`<p class="soft">${t('It has no retained message any more.')}</p>` : html`
        <${Message} vhost=${vhost} message=${message} onClose=${close}>
          <${Remove} kind="danger" action=${t('Remove')} title=${t('Remove the retained message of {topic}', { topic })} name=${topic} onSubmit=${remove}>
            ${t('Clients that subscribe later do not get it. Those that have it are not told.')}
          <//>
        <//>`}
    </div>`;
}

/** @param {import('./mqtt.js').ViewProps} props */
export function Topics({ vhost, query: { matching = '', topic = '' } }) {
  return html`
    <div class="row">
      <input type="search" aria-label=${t('Topic or filter')} placeholder=${t('Topic or filter')} value=${matching} onInput=${onValue((value) => refine({ matching: value }))} />
      <span class="soft small">${t('A part of the name, or')} <code>rooms/+/temp</code></span>
    </div>
    <div class=${topic ? 'reader' : ''}>
      <div>${matching
        ? html`<${Level} key=${matching} vhost=${vhost} matching=${matching} chosen=${topic} />`
        : html`<${Level} key="tree" vhost=${vhost} chosen=${topic} />`}</div>
      ${topic && html`<${Retained} key=${topic} vhost=${vhost} topic=${topic} />`}
    </div>`;
}
