/** The frame of every page: where one can go, who is logged in, how often data is read, and the page of the address. */

import { address, link } from './address.js';
import { get, logOut } from './api.js';
import { answered, silence } from './connection.js';
import { Find } from './find.js';
import { html, useEffect, useRef, useState } from './html.js';
import { useKeys } from './keys.js';
import { refreshNow } from './live.js';
import { GROUPS, OVERVIEW, isOffered, pageOf } from './pages.js';
import { choices, choose, dismiss, isReadOnly, notices, notify, session, store, useStore } from './store.js';
import { language, t } from './text.js';
import { Choice, Silence, SilentNodes, Tag } from './ui/widgets/parts.js';
import { Icon } from './ui/widgets/icon.js';

const PACES = [0, 2, 5, 15, 60];

/** Whether the menu is shown where the window has no place for it. */
const isMenuOpen = store(false);

function Menu() {
  const isOpen = useStore(isMenuOpen);
  return html`<button type="button" class="menu" aria-expanded=${isOpen} onClick=${() => isMenuOpen.set(!isOpen)}>${t('Menu')}</button>`;
}

/** @typedef {import('./pages.js').PageEntry} PageEntry */

/** @param {{pages: PageEntry[], current: PageEntry}} props */
function Entries({ pages, current }) {
  return html`
    <ul>
      ${pages.filter(isOffered).map((page) => html`
        <li><a href=${link([page.at])} aria-current=${page === current ? 'page' : null}>${page.title()}</a></li>`)}
    </ul>`;
}

/**
 * A group of the menu. It is folded as the user left it, and unfolds when the user goes to one of its pages.
 * @param {{group: import('./pages.js').Group, current: PageEntry}} props
 */
function Group({ group: { name, title, pages, isFolded = false }, current }) {
  const { folded } = useStore(choices);
  const isWanted = pages.includes(current) || !(folded[name] ?? isFolded);
  const [isOpen, setOpen] = useState(isWanted);
  useEffect(() => setOpen(isWanted), [current]);
  const toggle = () => {
    setOpen(!isOpen);
    choose({ folded: { ...folded, [name]: isOpen } });
  };
  return pages.some(isOffered) && html`
    <div class="group">
      <button type="button" aria-expanded=${isOpen} onClick=${toggle}>
        <${Icon} name=${name} /><span>${title()}</span><${Icon} name=${isOpen ? 'unfolded' : 'folded'} />
      </button>
      <div hidden=${!isOpen}><${Entries} pages=${pages} current=${current} /></div>
    </div>`;
}

function Side() {
  const { parts } = useStore(address);
  const isOpen = useStore(isMenuOpen);
  const current = pageOf(parts[0]);
  useEffect(() => isMenuOpen.set(false), [parts.join('/')]);
  return html`
    <nav class="side ${isOpen ? 'open' : ''}" aria-label=${t('Pages of the console')}>
      <${Entries} pages=${[OVERVIEW]} current=${current} />
      ${GROUPS.map((group) => html`<${Group} key=${group.name} group=${group} current=${current} />`)}
    </nav>`;
}

function Pace() {
  const { pace } = useStore(choices);
  const change = (/** @type {any} */ event) => choose({ pace: Number(event.target.value) });
  return html`
    <select aria-label=${t('Refresh')} title=${t('Refresh')} onChange=${change}>
      ${PACES.map((seconds) => html`
        <option value=${seconds} selected=${seconds === pace}>${seconds ? t('every {seconds} s', { seconds }) : t('paused')}</option>`)}
    </select>
    <button type="button" class="icon wide" title=${t('Refresh now (R)')} aria-label=${t('Refresh now (R)')} onClick=${refreshNow}><${Icon} name="refresh" /></button>`;
}

function Notices() {
  const all = useStore(notices);
  return html`
    <div class="notices" role="status" aria-live="polite">
      ${all.map(({ id, text, failed }) => html`
        <div key=${id} class="notice ${failed ? 'bad' : ''}">
          <span>${text}</span>
          <button type="button" class="plain" aria-label=${t('Dismiss')} onClick=${() => dismiss(id)}><${Icon} name="close" /></button>
        </div>`)}
    </div>`;
}

/** The page of the address. Its module is loaded when it is needed for the first time. */
function Page() {
  const { parts, query } = useStore(address);
  const page = pageOf(parts[0]);
  const [loaded, setLoaded] = useState(/** @type {{page: unknown, View: any} | null} */ (null));
  const main = useRef(/** @type {HTMLElement | null} */ (null));
  useEffect(() => {
    let isLeft = false;
    page.load().then(
      (View) => isLeft || setLoaded({ page, View }),
      // The browser may remember that there was no module, and the next broker may have others.
      () => answered().then(() => isLeft || location.reload()));
    return () => { isLeft = true; };
  }, [page]);
  const place = parts.join('/');
  // Views of one object share what is above them.
  const object = parts.slice(0, 3).join('/');
  useEffect(() => {
    scrollTo(0, 0);
    main.current?.focus({ preventScroll: true });
  }, [place]);
  return html`
    <main ref=${main} tabindex="-1">
      <${Silence} />
      ${page.at && html`<${SilentNodes} />`}
      ${loaded?.page === page && html`<${loaded.View} key=${object} parts=${parts.slice(1)} query=${query} />`}
    </main>`;
}

/** Finds out what has changed while the broker did not answer: another version has other pages. */
async function greet() {
  const now = await get('session');
  if (now.version === session.get()?.version) session.set(now);
  else location.reload();
}

export function Shell() {
  const known = useStore(session);
  useStore(choices);
  useKeys({ r: refreshNow });
  useEffect(() => silence.subscribe(() => silence.get() || greet().catch(() => {})), []);
  const colour = known?.settings.colour;
  const other = language() === 'zh' ? 'en' : 'zh';
  const otherName = other === 'zh' ? '中文' : 'English';
  return html`
    <div class="shell">
      <header class="top" data-colour=${colour ?? null} style=${colour ? { '--installation': colour } : null}>
        <a class="brand" href="#/"><img src="icon.svg" alt="" /><span>${known?.name}</span></a>
        ${isReadOnly() && html`<${Tag}>${t('read-only')}<//>`}
        <${Find} />
        <div class="tools">
          <${Menu} />
          <${Pace} />
          <button type="button" class="icon wide" lang=${other} title=${otherName} aria-label=${otherName}
            onClick=${() => choose({ language: other })}><${Icon} name="language" /></button>
          <${Choice} title=${known?.user}>
            <p><a href="#/settings">${t('Settings')}</a></p>
            <p><a href="api/">${t('HTTP API')}</a></p>
            <p><button type="button" class="plain" onClick=${() => logOut().catch((problem) => notify(problem.message, true))}>${t('Log out')}</button></p>
          <//>
        </div>
      </header>
      <${Side} />
      <${Page} />
      <${Notices} />
    </div>`;
}
