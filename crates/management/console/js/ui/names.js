/** Fields for the names of queues and exchanges, with those that exist to choose from. */

import { getIfAllowed, path } from '../api.js';
import { html, useEffect, useState } from '../html.js';
import { Field } from './widgets/dialog.js';

/** Names to choose from. */
const SHOWN = 20;

/**
 * A {@link Field} for a name.
 * @param {{kind: 'queues' | 'exchanges', vhost: string, value: string, label: string, onInput: (value: string) => void, [field: string]: any}} props
 */
export function NameField({ kind, vhost, value, ...field }) {
  const [names, setNames] = useState(/** @type {string[]} */ ([]));
  useEffect(() => {
    let isOld = false;
    const timer = setTimeout(async () => {
      const found = await getIfAllowed(path(kind, vhost), { name: value, page: 1, page_size: SHOWN, columns: 'name', sort: 'name' }).catch(() => null);
      if (!isOld && found) setNames(found.items.map((/** @type {{name: string}} */ { name }) => name).filter(Boolean));
    }, 200);
    return () => { isOld = true; clearTimeout(timer); };
  }, [kind, vhost, value]);
  const id = `names-${kind}`;
  return html`
    <${Field} ...${field} value=${value} list=${id} />
    <datalist id=${id}>${names.map((name) => html`<option key=${name} value=${name} />`)}</datalist>`;
}
