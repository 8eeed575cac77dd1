/** Texts in the user's language. The English text is its own name; `chinese.js` has the other language. */

import { chinese } from './chinese.js';
import { Exact, isLongInteger } from './exact.js';
import { choices } from './store.js';
import { words } from './words.js';

/** @returns {'en' | 'zh'} */
export function language() {
  return choices.get().language || (navigator.language.startsWith('zh') ? 'zh' : 'en');
}

/** Formats by language and options: a browser needs milliseconds to make one. @type {Map<string, Intl.NumberFormat | Intl.DateTimeFormat>} */
const formats = new Map();

/**
 * @template {Intl.NumberFormat | Intl.DateTimeFormat} F
 * @param {new (language: string, options: any) => F} Format
 * @param {object | undefined} options
 * @returns {F}
 */
function format(Format, options) {
  const id = `${language()} ${Format.name} ${JSON.stringify(options)}`;
  const known = /** @type {F | undefined} */ (formats.get(id)) ?? new Format(language(), options);
  formats.set(id, known);
  return known;
}

/**
 * A number as people write it.
 * @param {number} number
 * @param {Intl.NumberFormatOptions} [options]
 */
export function numberText(number, options) {
  // These look the same everywhere, and the first page has no others: the first format of all takes longest.
  if (!options && Number.isInteger(number) && Math.abs(number) < 1000) return String(number);
  return format(Intl.NumberFormat, options).format(isLongInteger(String(number)) ? BigInt(String(number)) : number);
}

/**
 * A time as people write it.
 * @param {number} ms Since the Unix epoch.
 * @param {Intl.DateTimeFormatOptions} options
 */
export function timeText(ms, options) {
  return format(Intl.DateTimeFormat, options).format(ms);
}

/**
 * The text in the user's language, before its places are filled. English has two forms where a number `n` matters: `one|many`.
 * @param {string} english
 * @param {unknown} n
 */
function form(english, n) {
  if (language() === 'zh') return chinese[english] ?? english;
  const [one = '', many = one] = english.split('|');
  return n === 1 ? one : many;
}

/**
 * A text with values in its `{places}`.
 * @param {string} english
 * @param {Record<string, string | number>} [values]
 */
export function t(english, values = {}) {
  const number = (/** @type {string | number} */ value) => (typeof value === 'number' ? numberText(value) : value);
  return form(english, values.n).replace(/\{(\w+)\}/g, (_, name) => String(number(values[name] ?? '')));
}

/** A word of the HTTP API, such as a state; one that is not known stays as it is. @param {string} code */
export function word(code) {
  return t(words[code] ?? code);
}

/**
 * The same with elements in its places, such as links.
 * @param {string} english
 * @param {Record<string, import('./html.js').Children>} values
 * @returns {import('./html.js').Children[]}
 */
export function rich(english, values) {
  const parts = form(english, values.n).split(/\{(\w+)\}/);
  return parts.map((part, place) => {
    const value = place % 2 ? values[part] : part;
    return typeof value === 'number' || value instanceof Exact ? numberText(/** @type {number} */ (value)) : value;
  });
}
