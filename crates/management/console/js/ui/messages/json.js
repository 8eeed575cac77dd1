/** A field for a JSON object, with buttons that add known names to it. */

import { writeJson } from '../../exact.js';
import { html } from '../../html.js';
import { t } from '../../text.js';
import { Field, parseObject } from '../widgets/dialog.js';

/** @typedef {[string, unknown]} Known A name, and a value to begin with. */

/** Arguments of queues. @type {Record<string, Known[]>} */
export const QUEUE_ARGUMENTS = {
  classic: [
    ['x-message-ttl', 86_400_000], ['x-max-length', 100_000], ['x-overflow', 'reject-publish'], ['x-dead-letter-exchange', ''],
    ['x-dead-letter-routing-key', 'dead'], ['x-delivery-limit', 5], ['x-max-priority', 5], ['x-single-active-consumer', true], ['x-expires', 3_600_000],
  ],
  quorum: [
    ['x-message-ttl', 86_400_000], ['x-max-length', 100_000], ['x-overflow', 'reject-publish'], ['x-dead-letter-exchange', ''],
    ['x-dead-letter-routing-key', 'dead'], ['x-delivery-limit', 5], ['x-single-active-consumer', true],
  ],
  stream: [['x-max-age', '7D'], ['x-max-length-bytes', 10_000_000_000]],
};

/** Properties of messages. @type {Known[]} */
export const PROPERTIES = [
  ['content_type', 'application/json'], ['message_id', ''], ['correlation_id', ''], ['reply_to', ''], ['type', ''], ['expiration', '60000'], ['priority', 1],
];

/** Headers that the broker acts on. @type {Known[]} */
export const HEADERS = [['x-delay', 60_000]];

/**
 * @param {{label: string, value: string, onInput: (value: string) => void, known: Known[], [field: string]: any}} props
 */
export function JsonField({ label, value, onInput, known, ...field }) {
  const add = (/** @type {Known} */ [name, example]) => {
    try {
      onInput(writeJson({ ...parseObject(value, label), [name]: example }, 2));
    } catch {
      // The text is not JSON yet; the form reports that when it is sent.
    }
  };
  return html`
    <div>
      <${Field} label=${label} value=${value} onInput=${onInput} ...${field} />
      <p class="row small">
        <span class="soft">${t('Add')}</span>
        ${known.map((one) => html`<button type="button" class="plain" key=${one[0]} onClick=${() => add(one)}>${one[0]}</button>`)}
      </p>
    </div>`;
}
