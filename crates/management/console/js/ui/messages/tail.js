/** Messages as they pass. The broker sends copies of some of them; routing and queues stay as they are. */

import { follow } from '../../api.js';
import { html, useEffect, useRef, useState } from '../../html.js';
import { t } from '../../text.js';
import { Message, excerpt, keyExcerpt } from './message.js';
import { Failure } from '../widgets/parts.js';

const SHOWN_MAX = 100;

/** @param {{vhost: string, at: string}} props `at`: the API's path of the events. */
export function Tail({ vhost, at }) {
  const [messages, setMessages] = useState(/** @type {any[]} */ ([]));
  const [chosen, setChosen] = useState(/** @type {any} */ (null));
  const [error, setError] = useState(/** @type {Error | undefined} */ (undefined));
  const [isOn, setOn] = useState(false);
  const count = useRef(0);
  useEffect(() => {
    if (!isOn) return undefined;
    const ending = new AbortController();
    setError(undefined);
    const take = (/** @type {any} */ message) => {
      count.current += 1;
      const row = { ...message, id: count.current };
      setMessages((before) => [row, ...before.slice(0, SHOWN_MAX - 1)]);
    };
    const end = (/** @type {Error} */ problem) => {
      if (ending.signal.aborted) return;
      setError(problem);
      setOn(false);
    };
    follow(() => at, take, ending.signal).catch(end);
    return () => ending.abort();
  }, [isOn, at]);
  return html`
    <section class="stack">
      <div class="row apart">
        <h2>${t('Live messages')}</h2>
        <button type="button" onClick=${() => setOn(!isOn)}>${isOn ? t('Stop') : t('Watch')}</button>
      </div>
      <${Failure} error=${error} />
      ${!messages.length && html`<p class="soft">${isOn ? t('Waiting for the next message …') : t('Shows messages as they come, and changes nothing.')}</p>`}
      ${chosen && html`<${Message} vhost=${vhost} message=${chosen} onClose=${() => setChosen(null)} />`}
      <ol aria-label=${t('Messages')}>
        ${messages.map((message) => html`
          <li key=${message.id} class="row">
            <button type="button" class="plain" onClick=${() => setChosen(message)}>${keyExcerpt(message.routing_key)}</button>
            <span class="excerpt">${excerpt(message)}</span>
          </li>`)}
      </ol>
    </section>`;
}
