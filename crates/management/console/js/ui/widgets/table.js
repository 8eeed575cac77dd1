/**
 * Tables. The broker sorts, filters and cuts lists into pages; a table shows one. Rows keep their places while numbers change and
 * while others come and go: they are ordered anew when the user asks for it.
 */

import { refine } from '../../address.js';
import { html, useRef } from '../../html.js';
import { refreshNow } from '../../live.js';
import { choices, choose, useStore } from '../../store.js';
import { t } from '../../text.js';
import { Choice, tableText } from './parts.js';
import { Icon } from './icon.js';

/** @typedef {import('../../html.js').Children} Children */

/**
 * @template R
 * @typedef {object} Column
 * @property {string} name What it is called in the head.
 * @property {(row: R) => Children} cell
 * @property {string} [sort] The API's field by which the broker sorts.
 * @property {boolean} [isText] Sorted from A on; numbers begin with the largest.
 * @property {string} [kind] Classes: `number`, `tight`, `name`, `wide` (left out on phones).
 * @property {boolean} [isFixed] Cannot be hidden.
 * @property {boolean} [isRare] Left out while each of its cells is an empty text.
 */

/**
 * Columns of a table whose rows are as the API shows them. Some may be left out.
 * @param {(Column<any> | false)[]} list
 */
export const columns = (list) => list.filter((column) => column !== false);

/** Arguments, which few objects have. @returns {Column<any>} */
export const argumentsColumn = () => ({
  name: t('Arguments'), kind: 'wide', isRare: true,
  cell: (row) => (Object.keys(row.arguments ?? {}).length ? html`<span class="small">${tableText(row.arguments)}</span>` : ''),
});

/** @param {any} row */
const idOf = ({ vhost, name }) => `${vhost}/${name}`;

/** Rows that are not in a list any more, of which a page shows more only after they are ordered anew. */
const GONE_MAX = 100;

/**
 * @template R
 * @typedef {object} Steady
 * @property {R[]} rows In the order in which they were first seen. New ones follow, and those that are gone keep their places.
 * @property {(row: R) => string} tone The class of a row that is gone.
 * @property {boolean} isMixed Whether the broker's order is another one.
 */

/**
 * Keeps rows in their places from one answer to the next.
 * @template R
 * @param {R[]} rows
 * @param {(row: R) => string} key
 * @param {string} turn {@link import('../../live.js').Live.turn}
 * @returns {Steady<R>}
 */
export function useSteady(rows, key, turn) {
  const seen = useRef({ turn, rows: /** @type {Map<string, R>} */ (new Map()) });
  const fresh = new Map(rows.map((row) => [key(row), row]));
  const before = seen.current.turn === turn ? seen.current.rows : new Map();
  // A row that a map has already keeps its place there.
  const all = new Map([...before, ...fresh]);
  const shown = all.size > fresh.size + GONE_MAX ? fresh : all;
  seen.current = { turn, rows: shown };
  const order = [...fresh.keys()];
  return {
    rows: [...shown.values()],
    tone: (row) => (fresh.has(key(row)) ? '' : 'gone'),
    isMixed: shown.size !== fresh.size || [...shown.keys()].some((one, at) => one !== order[at]),
  };
}

/** Orders rows anew. It keeps its place in the row of filters while there is nothing to order. @param {{isMixed: boolean}} props */
export function SortAgain({ isMixed }) {
  return html`
    <button type="button" class="plain last" style=${{ visibility: isMixed ? 'visible' : 'hidden' }} title=${t('Rows keep their places while numbers change.')}
      onClick=${refreshNow}>${t('Sort again')}</button>`;
}

/**
 * @template R
 * @param {{column: Column<R>, query: Record<string, string>}} props
 */
function HeadCell({ column, query }) {
  const { name, sort, kind = '', isText } = column;
  if (!name) return html`<td class=${kind}></td>`;
  if (!sort) return html`<th scope="col" class=${kind}>${name}</th>`;
  const isSorted = query.sort === sort;
  const isDown = isSorted && query.sort_reverse === 'true';
  const next = isSorted ? !isDown : !isText;
  const change = () => refine({ sort, sort_reverse: next, page: null });
  return html`
    <th scope="col" class=${kind} aria-sort=${isSorted ? (isDown ? 'descending' : 'ascending') : null}>
      <button type="button" onClick=${change}>
        ${name}${isSorted && html` <${Icon} name=${isDown ? 'down' : 'up'} />`}
      </button>
    </th>`;
}

/** The choice of the columns that a table shows, for the row of its filters. @param {{id: string, columns: Column<any>[]}} props */
export function ColumnChoice({ id, columns }) {
  const { hidden } = useStore(choices);
  const ours = hidden[id] ?? [];
  const toggle = (/** @type {string} */ name) => {
    const now = ours.includes(name) ? ours.filter((other) => other !== name) : [...ours, name];
    choose({ hidden: { ...hidden, [id]: now } });
  };
  return html`
    <${Choice} title=${t('Columns')} kind="wide">
      ${columns.filter((column) => !column.isFixed).map(({ name }) => html`
        <label key=${name}><input type="checkbox" checked=${!ours.includes(name)} onChange=${() => toggle(name)} /> ${name}</label>`)}
    <//>`;
}

/**
 * @template R
 * @param {object} props
 * @param {string} props.label What the rows are, for screen readers.
 * @param {Column<R>[]} props.columns
 * @param {R[]} props.rows
 * @param {string | ((row: R) => string)} [props.id] What tells rows apart: a field, or virtual host and name.
 * @param {Record<string, string>} [props.query] The address's, for sorting.
 * @param {string} [props.remember] The name of a {@link ColumnChoice}.
 * @param {(row: R) => string} [props.tone] A class of a row.
 * @param {boolean} [props.isOld] Whether other rows were asked for. Nothing can be clicked until they are there.
 */
export function Table({ label, columns: all, rows, id = idOf, query = {}, remember, tone, isOld = false }) {
  const { hidden } = useStore(choices);
  const isShown = (/** @type {Column<R>} */ { name, isRare, cell }) =>
    !(remember && hidden[remember]?.includes(name)) && !(isRare && rows.every((row) => cell(row) === ''));
  const shown = all.filter(isShown);
  const key = (/** @type {any} */ row) => (typeof id === 'string' ? row[id] : id(row));
  return html`
    <div class="scroll ${isOld ? 'old' : ''}" tabindex="0" role="region" aria-label=${label} aria-busy=${isOld}>
      <table>
        <thead><tr>${shown.map((column) => html`<${HeadCell} key=${column.name} column=${column} query=${query} />`)}</tr></thead>
        <tbody>
          ${rows.map((row) => html`
            <tr key=${key(row)} class=${tone?.(row)} title=${tone?.(row) === 'gone' ? t('It is not in this list any more.') : null}>
              ${shown.map(({ name, cell, kind = '' }) => html`<td key=${name} class=${kind}>${cell(row)}</td>`)}
            </tr>`)}
        </tbody>
      </table>
    </div>`;
}

/**
 * Links between the pages of a list.
 * @param {{of: {page: number, page_count: number, filtered_count: number, total_count: number}}} props
 */
export function Pages({ of: { page, page_count: pages, filtered_count: found, total_count: all } }) {
  const to = (/** @type {number} */ next) => () => refine({ page: next > 1 ? next : null });
  const counted = found === all ? t('{n} in all', { n: all }) : t('{found} of {all}', { found, all });
  return html`
    <nav class="row apart" aria-label=${t('Pages')}>
      <span class="soft">${counted}</span>
      ${pages > 1 && html`
        <span class="row">
          <button type="button" disabled=${page <= 1} onClick=${to(page - 1)}>${t('Previous')}</button>
          <span>${t('Page {page} of {pages}', { page, pages })}</span>
          <button type="button" disabled=${page >= pages} onClick=${to(page + 1)}>${t('Next')}</button>
        </span>`}
    </nav>`;
}

/** What limits the deliveries of a channel or a consumer. In AMQP 1.0 the client does, as it goes. @param {any} row */
export function prefetchText({ prefetch_count: prefetch, connection_details: connection, channel_details: channel }) {
  return prefetch || ((connection ?? channel).protocol === 'AMQP 1-0' ? t('by credit') : t('no limit'));
}
