/** The search box, which finds objects of every kind and pages by a part of their names. */

import { go, link } from './address.js';
import { exchangeInPath, get } from './api.js';
import { html, onValue, useEffect, useRef, useState } from './html.js';
import { useKeys } from './keys.js';
import { PAGES, isOffered } from './pages.js';
import { t } from './text.js';

/** Results of one kind. */
const PER_KIND = 6;
/** How long typing must pause before the broker is asked. */
const TYPING_MS = 250;

/** @typedef {{name: string, about: string, to: string}} Result */

/**
 * For each kind of object: what it is called, the address of such an object, and that of their list by a name.
 * @param {string} vhost @param {string} name @returns {Record<string, [string, string, string?]>}
 */
function kinds(vhost, name) {
  const listed = (/** @type {string} */ page, query = {}) => link([page], { vhost, name, ...query });
  return {
    queue: [t('Queue'), link(['queues', vhost, name]), listed('queues')],
    partition: [t('Partition'), link(['queues', vhost, name]), listed('queues', { role: 'partition' })],
    topic: [t('Topic'), link(['topics', vhost, name]), listed('topics')],
    consumer_group: [t('Consumer group'), link(['consumer-groups', vhost, name]), listed('consumer-groups')],
    exchange: [t('Exchange'), link(['exchanges', vhost, exchangeInPath(name)]), listed('exchanges')],
    subject: [t('Subject'), link(['subjects', vhost, name]), listed('subjects')],
    mqtt_session: [t('MQTT session'), link(['mqtt', 'clients', vhost, name])],
    connection: [t('Connection'), link(['connections', name])],
    channel: [t('Channel'), link(['channels', name])],
    vhost: [t('Virtual host'), link(['vhosts'])],
    user: [t('User'), link(['users', name])],
    policy: [t('Policy'), listed('policies')],
    operator_policy: [t('operator policy'), listed('policies', { operator: true })],
    schema: [t('Schema'), link(['schemas'], { vhost })],
    validation: [t('Rule'), link(['schemas'], { vhost })],
    acl: ['ACL', listed('acls')],
    link: [t('Link'), listed('links')],
    bridge: [t('Bridge'), link(['mqtt', 'bridges'])],
    database: [t('Database'), link(['databases'])],
    node: [t('Node'), link(['nodes', name])],
  };
}

/** @param {string} text @returns {Promise<{text: string, results: Result[], note: string}>} */
async function search(text) {
  const results = PAGES.filter((page) => isOffered(page) && page.title().toLowerCase().includes(text.toLowerCase()))
    .map((page) => ({ name: page.title(), about: t('Page'), to: link([page.at]) }));
  let answer;
  try {
    answer = await get('search', { q: text, count: PER_KIND });
  } catch (problem) {
    return { text, results, note: /** @type {Error} */ (problem).message };
  }
  results.unshift(...answer.results.flatMap((/** @type {any} */ { kind, vhost, name }) => {
    const [title, to] = kinds(vhost, name)[kind] ?? [];
    return to ? [{ name, to, about: vhost && vhost !== '/' ? `${title} · ${vhost}` : title }] : [];
  }));
  let note = results.length ? '' : t('Nothing has such a name.');
  for (const [kind, [about, , to]] of Object.entries(kinds('', text))) {
    const n = answer.counts[kind];
    if (n > PER_KIND && to) results.push({ name: t('See all {n}', { n }), about, to });
    else if (n > PER_KIND) note = t('There are more. Type more of the name.');
  }
  return { text, results, note: answer.unavailable.length ? t('Some kinds of object could not be searched.') : note };
}

export function Find() {
  const input = useRef(/** @type {HTMLInputElement | null} */ (null));
  const [typed, setTyped] = useState('');
  const [found, setFound] = useState(/** @type {Awaited<ReturnType<typeof search>> | null} */ (null));
  const [chosen, setChosen] = useState(0);
  const text = typed.trim();
  useKeys({ '/': () => input.current?.focus() });
  useEffect(() => {
    let isOld = false;
    const timer = setTimeout(async () => {
      const answer = text ? await search(text) : null;
      if (isOld) return;
      setFound(answer);
      setChosen(0);
    }, text ? TYPING_MS : 0);
    return () => { isOld = true; clearTimeout(timer); };
  }, [text]);
  useEffect(() => { document.getElementById(`found-${chosen}`)?.scrollIntoView({ block: 'nearest' }); }, [chosen]);
  const results = (text && found?.results) || [];
  const leave = () => input.current?.blur();
  const submit = async (/** @type {SubmitEvent} */ event) => {
    event.preventDefault();
    // Enter may come before the answer.
    const result = !text || found?.text === text ? results[chosen] : (await search(text)).results[0];
    if (!result) return;
    go(result.to);
    leave();
  };
  const press = (/** @type {KeyboardEvent} */ event) => {
    if (event.isComposing) return;
    if (event.key === 'Escape') leave();
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (!step || !results.length) return;
    event.preventDefault();
    setChosen((chosen + step + results.length) % results.length);
  };
  const keepFocus = (/** @type {Event} */ event) => event.preventDefault();
  return html`
    <form class="find" role="search" onSubmit=${submit}>
      <input ref=${input} role="combobox" placeholder=${t('Find anything (/)')} aria-label=${t('Find anything (/)')}
        aria-expanded=${results.length > 0} aria-controls="found" autocomplete="off" spellcheck=${false}
        aria-activedescendant=${results.length ? `found-${chosen}` : null}
        value=${typed} onInput=${onValue(setTyped)} onKeyDown=${press} onBlur=${() => setTyped('')} />
      ${text && found && html`
        <div class="found" onMouseDown=${keepFocus}>
          <div id="found" role="listbox" aria-label=${t('Results')} hidden=${!results.length}>
            ${results.map(({ name, about, to }, at) => html`
              <a id="found-${at}" role="option" aria-selected=${at === chosen} tabindex="-1"
                href=${to} onClick=${leave}>
                <span class="long">${name}</span> <small class="soft">${about}</small>
              </a>`)}
          </div>
          ${found.note && html`<p class="soft" role="status">${found.note}</p>`}
        </div>`}
    </form>`;
}
