/** Virtual hosts: which there are, and the choice of one. It is shown only where there are several. */

import { link, refine } from '../address.js';
import { getList } from '../api.js';
import { html, useEffect } from '../html.js';
import { store, useStore } from '../store.js';
import { t } from '../text.js';

/** Names of all that the user may see. */
const names = store(/** @type {string[]} */ ([]));

/** Reads them anew, as after one was created. */
export async function readVhosts() {
  const vhosts = await getList('vhosts', { columns: 'name' });
  names.set(vhosts.map((/** @type {{name: string}} */ vhost) => vhost.name));
}

/** @returns {string[]} */
export function useVhosts() {
  const known = useStore(names);
  useEffect(() => {
    if (!known.length) readVhosts().catch(() => {});
  }, []);
  return known;
}

/**
 * The column that says of which virtual host a row is.
 * @param {string[]} vhosts
 * @param {{isSorted?: boolean}} [options] Whether the list can be sorted by it.
 * @returns {false | import('./widgets/table.js').Column<any>}
 */
export function vhostColumn(vhosts, { isSorted = false } = {}) {
  return vhosts.length > 1 && {
    name: t('Virtual host'), kind: 'wide', cell: (row) => row.vhost, ...(isSorted ? { sort: 'vhost', isText: true } : {}),
  };
}

/**
 * The way back from an object to its list, and to those of its virtual host where there are several.
 * @param {{list: 'queues' | 'exchanges' | 'topics', title: string, vhost: string}} props
 */
export function WayBack({ list, title, vhost }) {
  const vhosts = useVhosts();
  return html`<a href=${link([list])}>${title}</a>${vhosts.length > 1 && html` › <a href=${link([list], { vhost })}>${vhost}</a>`}`;
}

/** A choice in the address. @param {{vhosts: string[], value: string}} props */
export function VhostChoice({ vhosts, value }) {
  if (vhosts.length < 2) return null;
  const change = (/** @type {any} */ event) => refine({ vhost: event.target.value, page: null });
  return html`
    <select aria-label=${t('Virtual host')} onChange=${change}>
      <option value="" selected=${!value}>${t('all virtual hosts')}</option>
      ${vhosts.map((name) => html`<option key=${name} value=${name} selected=${name === value}>${name}</option>`)}
    </select>`;
}
