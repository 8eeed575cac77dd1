/** Small parts that most pages have. */

import { link } from '../../address.js';
import { silence, silentNodes } from '../../connection.js';
import { writeJson } from '../../exact.js';
import { clock } from '../../format.js';
import { html, useEffect, useRef } from '../../html.js';
import { has, session, useStore } from '../../store.js';
import { t } from '../../text.js';

/** @typedef {import('../../html.js').Children} Children */

/**
 * The head of a page, and the name of the browser's tab.
 * @param {{title: string, path?: Children, about?: Children, children?: Children}} props `path`: links to what it belongs to.
 */
export function Head({ title, path, about, children }) {
  const installation = session.get()?.name ?? '';
  useEffect(() => {
    document.title = `${title} · ${installation}`;
  }, [title, installation]);
  return html`
    <header class="head">
      <div>
        ${path && html`<p class="path">${path}</p>`}
        <h1>${title}</h1>
        ${about && html`<p class="soft">${about}</p>`}
      </div>
      <div class="row">${children}</div>
    </header>`;
}

/**
 * What is shown instead of data: that it is being read, or why it could not be.
 * @param {{of: import('../../live.js').Live<any>, name?: string}} props `name`: of the object that the page is about.
 */
export function Pending({ of, name }) {
  // Without an answer it goes on, as {@link Silence} says.
  const { status } = /** @type {{status?: number}} */ (of.error ?? {});
  if (status === 404 && name && has('monitoring')) {
    return html`<div class="state bad" role="alert"><p>${of.error?.message}</p><a href=${link(['events'], { filter: name })}>${t('See what happened to it')}</a></div>`;
  }
  if (of.error && status !== 0) return html`<${Failure} error=${of.error} />`;
  return html`<p class="empty" role="status">${t('Reading …')}</p>`;
}

/** Says that the broker does not answer, since when, and what that means for what is shown. */
export function Silence() {
  const since = useStore(silence);
  return since > 0 && html`
    <div class="state bad silence" role="alert"><p>
      <strong>${t('No connection to the broker since {time}.', { time: clock(since) })}</strong>
      ${' '}${t('This page shows what it has, and goes on by itself. If this lasts, look whether the broker runs.')}
    </p></div>`;
}

/** Names the nodes whose part of the page is missing. */
export function SilentNodes() {
  const nodes = useStore(silentNodes);
  return Boolean(nodes) && html`
    <div class="state warn" role="status">
      <p>${t('No answer from {nodes}: this page lacks the clients and messages there.', { nodes })}</p>
      <a href="#/">${t('Overview')}</a>
    </div>`;
}

/** @param {{error: Error | undefined}} props */
export function Failure({ error }) {
  return error && html`<div class="state bad" role="alert"><p>${error.message}</p></div>`;
}

/**
 * An empty place: what would be here, and what to do to have it.
 * @param {{title: string, children?: Children}} props
 */
export function Empty({ title, children }) {
  return html`<div class="empty"><p>${title}</p>${children && html`<p>${children}</p>`}</div>`;
}

/**
 * Names and values. Those without a value are left out.
 * @param {{of: [string, Children][]}} props
 */
export function Facts({ of }) {
  const some = of.filter(([, value]) => value !== undefined && value !== null && value !== '');
  return html`<dl class="facts">${some.map(([name, value]) => html`<dt>${name}</dt><dd>${value}</dd>`)}</dl>`;
}

/**
 * Numbers in a line.
 * @param {{of: [string, Children][]}} props
 */
export function Figures({ of }) {
  return html`<dl class="figures">${of.map(([name, value]) => html`<div><dt>${name}</dt><dd>${value}</dd></div>`)}</dl>`;
}

/**
 * A word about a state or type.
 * @param {{tone?: '' | 'warn' | 'bad', children?: Children}} props
 */
export function Tag({ tone = '', children }) {
  return html`<span class="tag ${tone}">${children}</span>`;
}

/**
 * What unfolds below its name, until one clicks elsewhere or on a link, or presses Escape.
 * @param {{title: Children, kind?: string, children?: Children}} props `kind`: more classes.
 */
export function Choice({ title, kind = '', children }) {
  const place = useRef(/** @type {HTMLDetailsElement | null} */ (null));
  useEffect(() => {
    const close = (/** @type {MouseEvent | KeyboardEvent} */ event) => {
      const details = place.current;
      if (!details?.open) return;
      // The clicked element may be removed already.
      const isInside = event.composedPath().includes(details);
      const isLink = /** @type {HTMLElement} */ (event.target).closest('a');
      if ('key' in event ? event.key === 'Escape' : !isInside || isLink) details.open = false;
    };
    document.addEventListener('click', close);
    document.addEventListener('keydown', close);
    return () => {
      document.removeEventListener('click', close);
      document.removeEventListener('keydown', close);
    };
  }, []);
  return html`<details ref=${place} class="choice ${kind}"><summary>${title}</summary><div>${children}</div></details>`;
}

/**
 * Views of one object, as links.
 * @param {{label: string, of: {to: string, text: Children, isCurrent: boolean}[]}} props
 */
export function Tabs({ label, of }) {
  const tabs = useRef(/** @type {HTMLElement | null} */ (null));
  // On a phone there may be more than fit.
  useEffect(() => tabs.current?.querySelector('[aria-current]')?.scrollIntoView({ block: 'nearest', inline: 'nearest' }), []);
  return html`
    <nav ref=${tabs} class="tabs" aria-label=${label}>
      ${of.map(({ to, text, isCurrent }) => html`<a href=${to} aria-current=${isCurrent ? 'page' : null}>${text}</a>`)}
    </nav>`;
}

/** A value of an argument or header as text. @param {unknown} value */
export function valueText(value) {
  return typeof value === 'string' && value ? value : writeJson(value);
}

/** Arguments or headers as one line of text. @param {Record<string, unknown> | undefined} table */
export function tableText(table) {
  return Object.entries(table ?? {}).map(([name, value]) => `${name}=${valueText(value)}`).join(', ');
}
