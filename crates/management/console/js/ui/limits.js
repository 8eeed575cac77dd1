/** Limits of virtual hosts and users. */

import { call, path } from '../api.js';
import { typedNumber } from '../exact.js';
import { html, useState } from '../html.js';
import { numberText, t } from '../text.js';
import { Dialog, Field } from './widgets/dialog.js';

/** Limits of what is published, which virtual hosts and users can have. */
export const PUBLISHING_LIMITS = ['max-publish-messages-per-second', 'max-publish-bytes-per-second', 'max-stored-bytes'];

/** @param {Record<string, number>} limits */
export function limitsText(limits) {
  return Object.entries(limits ?? {}).map(([name, value]) => `${name} ${numberText(value)}`).join(', ');
}

/**
 * @param {object} props
 * @param {string} props.at The API's path of all limits of the object.
 * @param {string} props.name
 * @param {string[]} props.known Limits that such objects can have.
 * @param {Record<string, number>} props.limits
 * @param {() => void} props.onClose
 */
export function Limits({ at, name, known, limits, onClose }) {
  const [values, setValues] = useState(/** @type {Record<string, string>} */ (
    Object.fromEntries(known.map((limit) => [limit, limits[limit] === undefined ? '' : String(limits[limit])]))));
  const submit = async () => {
    for (const limit of known) {
      const value = values[limit] ?? '';
      const before = limits[limit];
      if (value === '' && before !== undefined) await call('DELETE', `${at}/${path(limit)}`);
      else if (value !== '' && value !== String(before)) await call('PUT', `${at}/${path(limit)}`, { value: typedNumber(value) });
    }
  };
  return html`
    <${Dialog} title=${t('Limits of {name}', { name })} action=${t('Save')} onSubmit=${submit} onClose=${onClose}>
      <div class="fields">
        ${known.map((limit) => html`
          <${Field} key=${limit} label=${html`<code>${limit}</code>`} type="number" value=${values[limit]} placeholder=${t('no limit')}
            onInput=${(/** @type {string} */ value) => setValues({ ...values, [limit]: value })} />`)}
      </div>
      <p class="soft small">${t('Empty: no limit. 0: none at all. What exists already stays.')}</p>
    <//>`;
}
