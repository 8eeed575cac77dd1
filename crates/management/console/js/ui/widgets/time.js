/** A field for a point in time. */

import { html, useState } from '../../html.js';
import { t } from '../../text.js';
import { Field } from './dialog.js';

/** @param {string} local What the field holds. */
const universal = (local) => new Date(local).toJSON()?.replace('.000', '') ?? '';

/**
 * The user types local time. The value is in UTC by RFC 3339, or empty, so that a link means the same everywhere.
 * @param {{value: string, onInput: (value: string) => void}} props
 */
export function TimeField({ value, onInput }) {
  const [typed, setTyped] = useState('');
  const given = new Date(value);
  const local = new Date(given.getTime() - given.getTimezoneOffset() * 60_000).toJSON()?.slice(0, 19) ?? '';
  const take = (/** @type {string} */ text) => {
    setTyped(text);
    onInput(universal(text));
  };
  return html`
    <${Field} label=${t('Local time')} type="datetime-local" step="1" required
      value=${universal(typed) === value ? typed : local} onInput=${take} />`;
}
