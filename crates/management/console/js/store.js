/** Values that many parts of the page share, and the choices of the user, which the browser remembers. */

import { useEffect, useState } from './html.js';

/**
 * @template T
 * @typedef {object} Store
 * @property {() => T} get
 * @property {(value: T) => void} set
 * @property {(listener: () => void) => () => void} subscribe Returns a function that ends it.
 */

/**
 * Makes a value that tells its listeners when it changes.
 * @template T
 * @param {T} value
 * @returns {Store<T>}
 */
export function store(value) {
  /** @type {Set<() => void>} */
  const listeners = new Set();
  return {
    get: () => value,
    set(next) {
      value = next;
      listeners.forEach((listener) => listener());
    },
    subscribe(listener) {
      listeners.add(listener);
      return () => listeners.delete(listener);
    },
  };
}

/**
 * The value of a store, for a component that is drawn again when it changes.
 * @template T
 * @param {Store<T>} of
 * @returns {T}
 */
export function useStore(of) {
  const [, redraw] = useState(0);
  useEffect(() => of.subscribe(() => redraw((count) => count + 1)), [of]);
  return of.get();
}

const KEY = 'posthouse';

/**
 * @typedef {object} Choices
 * @property {'en' | 'zh' | ''} language Empty for the browser's.
 * @property {'light' | 'dark' | ''} colours Empty for the browser's.
 * @property {number} pace Seconds between two refreshes; 0 when they are paused.
 * @property {boolean | null} readOnly Null for the installation's setting.
 * @property {string[]} stars Queues, as addresses.
 * @property {Record<string, string>} filters Saved filters of queues: name and query.
 * @property {Record<string, string[]>} hidden Hidden columns by table.
 * @property {Record<string, boolean>} folded The groups of the menu that the user has folded or unfolded.
 */

/** @type {Choices} */
const DEFAULTS = {
  language: '', colours: '', pace: 5, readOnly: null, stars: [], filters: {}, hidden: {}, folded: {},
};

/** @returns {Choices} */
function stored() {
  try {
    return { ...DEFAULTS, ...JSON.parse(localStorage.getItem(KEY) ?? '{}') };
  } catch {
    return DEFAULTS;
  }
}

/** The user's choices in this browser. */
export const choices = store(stored());

/** @param {Partial<Choices>} changed */
export function choose(changed) {
  choices.set({ ...choices.get(), ...changed });
  try {
    localStorage.setItem(KEY, JSON.stringify(choices.get()));
  } catch {
    // A browser may store nothing; the choice then lasts as long as the page.
  }
}

/**
 * @typedef {object} Session
 * @property {string} user
 * @property {string[]} tags
 * @property {string} name The installation's.
 * @property {string} node
 * @property {string} version
 * @property {{colour?: string, read_only?: boolean}} settings
 */

/** Who is logged in; null before the login, undefined while that is not known. @type {Store<Session | null | undefined>} */
export const session = store(/** @type {Session | null | undefined} */ (undefined));

/** Who was logged in until the broker ended the session; null after a logout. @type {Store<Session | null>} */
export const ended = store(/** @type {Session | null} */ (null));

/** Notes that the broker does not know the session any more. */
export function endSession() {
  ended.set(session.get() ?? ended.get());
  session.set(null);
}

/** Whether nothing may be changed from this browser. */
export function isReadOnly() {
  return choices.get().readOnly ?? session.get()?.settings.read_only ?? false;
}

/** @param {string} tag */
export function has(tag) {
  const tags = session.get()?.tags ?? [];
  return tags.includes('administrator') || tags.includes(tag);
}

/** Messages about what was done, shown for a moment. @type {Store<{id: number, text: string, failed: boolean}[]>} */
export const notices = store(/** @type {{id: number, text: string, failed: boolean}[]} */ ([]));

let noticed = 0;

/**
 * @param {string} text
 * @param {boolean} [failed]
 */
export function notify(text, failed = false) {
  const id = ++noticed;
  notices.set([...notices.get().slice(-3), { id, text, failed }]);
  setTimeout(() => dismiss(id), failed ? 15_000 : 5_000);
}

/** @param {number} id */
export function dismiss(id) {
  notices.set(notices.get().filter((notice) => notice.id !== id));
}
