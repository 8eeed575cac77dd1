/** JSON whose numbers stay as they were written. The language's own have 53 bits, and those of the broker have 64. */

/** A number that the language would write differently. Arithmetic gets the nearest value, and a text the exact one. */
export class Exact extends Number {
  /** @param {string} text */
  constructor(text) {
    super(text);
    this.text = text;
  }

  toString() {
    return this.text;
  }
}

/** Begins a string that stands for a number while the language reads or writes JSON. No publisher can know it. */
const MARK = `number-${crypto.getRandomValues(new Uint32Array(4)).join('-')}:`;
const MARKED = new RegExp(`"${MARK}([^"]*)"`, 'g');

/** The start of a message's headers, strings, numbers that are values, and braces. */
const TOKENS = /"headers":\{|"[^"\\]*(?:\\.[^"\\]*)*"|-?(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][+-]?\d+)?(?!\s*:)|[{}]/g;

/** Whether the language may lose digits of a number. @param {string} text */
const isLong = (text) => Math.abs(Number(text)) > Number.MAX_SAFE_INTEGER;

/**
 * Like `JSON.parse`, with an {@link Exact} for each long number. In headers `1.0` is one too, or it would become an integer.
 * @param {string} text
 * @param {boolean} [isHeaders] Whether the whole text may be headers.
 * @returns {any}
 */
export function readJson(text, isHeaders = false) {
  let depthInHeaders = Number(isHeaders);
  const marked = text.replace(TOKENS, (token) => {
    if (token.endsWith('{') && (depthInHeaders || token !== '{')) depthInHeaders += 1;
    if (token === '}' && depthInHeaders) depthInHeaders -= 1;
    return isLong(token) || (depthInHeaders && token.endsWith('.0')) ? `"${MARK}${token}"` : token;
  });
  if (marked.length === text.length) return JSON.parse(text);
  return JSON.parse(marked, (_, value) => (typeof value === 'string' && value.startsWith(MARK) ? new Exact(value.slice(MARK.length)) : value));
}

/**
 * Like `JSON.stringify`, also for an {@link Exact} and a `bigint`.
 * @param {unknown} value
 * @param {number} [indent]
 * @param {(text: string) => string} [shown] Changes each string.
 */
export function writeJson(value, indent, shown = (text) => text) {
  return JSON.stringify(value, (_, part) => {
    if (part instanceof Exact || typeof part === 'bigint') return MARK + String(part);
    return typeof part === 'string' ? shown(part) : part;
  }, indent)?.replace(MARKED, '$1');
}

/** Whether a text is a whole number of which the language may lose digits. @param {string} text */
export const isLongInteger = (text) => /^-?\d+$/.test(text) && isLong(text);

/** The number that was typed into a field, for {@link writeJson}. @param {string} text */
export const typedNumber = (text) => (isLongInteger(text) ? BigInt(text) : Number(text));
