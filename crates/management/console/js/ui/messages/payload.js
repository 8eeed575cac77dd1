/** Bodies of messages in a form that people can read. A format never changes what it shows, but for spaces between its parts. */

import { decodeMessage } from './protobuf.js';

/** Bytes that a view in hexadecimal shows. */
const HEX_BYTES_MAX = 8192;

/** @param {{payload: string, payload_encoding: string}} message */
export function bytesOf({ payload, payload_encoding: encoding }) {
  return encoding === 'base64'
    ? Uint8Array.from(atob(payload), (character) => character.charCodeAt(0))
    : new TextEncoder().encode(payload);
}

/**
 * The body without its compression, if its property says that it has one.
 * @param {Uint8Array} bytes
 * @param {string | undefined} coding
 */
export async function unpacked(bytes, coding) {
  const format = { gzip: 'gzip', deflate: 'deflate' }[coding ?? ''];
  if (!format) return bytes;
  try {
    const stream = new Blob([/** @type {any} */ (bytes)]).stream().pipeThrough(new DecompressionStream(/** @type {any} */ (format)));
    return new Uint8Array(await new Response(stream).arrayBuffer());
  } catch {
    // It says so and is not, or only its beginning was read.
    return bytes;
  }
}

/** Characters that have no shape or reorder their neighbours. Joiners belong to emoji and to some scripts. */
const UNSEEN = /(?![\t\n\r]|(?<=\P{ASCII})[\u200c\u200d]\P{ASCII})[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu;
/** White space that a page would drop, or show as a single space. */
const UNSEEN_SPACE = /[^\S ]|(?<!\S) | $/g;

/** A character as JSON escapes it. @param {string} character */
function escaped(character) {
  return { '\t': '\\t', '\n': '\\n', '\r': '\\r' }[character]
    ?? character.replace(/[^]/g, (unit) => `\\u${unit.charCodeAt(0).toString(16).padStart(4, '0')}`);
}

/** A text with escapes for the characters that would not be seen. @param {string} text */
export const visible = (text) => text.replace(UNSEEN, escaped);

/** The same for a key or a name, of which white space is a part. @param {string} text */
export const visibleName = (text) => visible(text).replace(UNSEEN_SPACE, escaped);

/** The text of bytes; null if they are none. @param {Uint8Array} bytes */
function textOf(bytes) {
  try {
    const text = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(bytes);
    // eslint-disable-next-line no-control-regex
    return /[\0-\x08\x0e-\x1f]/.test(text) ? null : text;
  } catch {
    return null;
  }
}

/** Why bytes that begin like JSON are not JSON; empty for all others. @param {Uint8Array} bytes */
export function jsonProblem(bytes) {
  // Lines of logs begin with brackets too.
  if (!/^\s*(\[\s*)*(\{\s*(["']|$)|\[\s*")/.test(new TextDecoder().decode(bytes.subarray(0, 64)))) return '';
  try {
    JSON.parse(new TextDecoder('utf-8', { fatal: true }).decode(bytes));
    return '';
  } catch (problem) {
    return visible(/** @type {Error} */ (problem).message);
  }
}

/** JSON with a line for each value. Numbers stay as they were written: those of 64 bits would lose digits otherwise. @param {string} text */
export function indentedJson(text) {
  try {
    if (typeof JSON.parse(text) !== 'object') return null;
  } catch {
    return null;
  }
  let depth = 0;
  const line = () => `\n${'  '.repeat(depth)}`;
  const tokens = text.match(/"(?:[^"\\]|\\.)*"|[{}[\],:]|[^\s{}[\],:"]+/g) ?? [];
  return tokens.map((token, at) => {
    const isEmpty = /^[{[]$/.test(tokens[at - 1] ?? '') && /^[}\]]$/.test(token);
    if (token === '{' || token === '[') {
      depth += 1;
      return /^[}\]]$/.test(tokens[at + 1] ?? '') ? token : token + line();
    }
    if (token === '}' || token === ']') {
      depth -= 1;
      return isEmpty ? token : line() + token;
    }
    return token === ',' ? `,${line()}` : token === ':' ? ': ' : token;
  }).join('');
}

/**
 * XML with a line for each element that has others; null if its elements do not end in order. The browser's own reader would do,
 * but makes a page with styles of what it cannot read.
 * @param {string} text
 */
export function indentedXml(text) {
  const parts = text.match(/<!--[\s\S]*?-->|<!\[CDATA\[[\s\S]*?\]\]>|<[^<>]+>|[^<>]+/g) ?? [];
  if (!text.trimStart().startsWith('<') || parts.join('') !== text) return null;
  /** @type {string[]} */
  const open = [];
  /** @type {string[]} */
  const lines = [];
  let hasOnlyText = false;
  for (const part of parts.map((one) => one.trim()).filter(Boolean)) {
    const indent = '  '.repeat(open.length);
    if (part.startsWith('</')) {
      const name = open.pop();
      if (name !== part.slice(2, -1).trim()) return null;
      // The end of a value stays on its line.
      if (hasOnlyText) lines.push(`${lines.pop()}${part}`);
      else lines.push('  '.repeat(open.length) + part);
      hasOnlyText = false;
    } else if (!part.startsWith('<')) {
      lines.push(hasOnlyText ? `${lines.pop()}${part}` : indent + part);
    } else {
      lines.push(indent + part);
      hasOnlyText = !/^<[!?]|\/>$/.test(part);
      if (hasOnlyText) open.push(/^<([^\s/>]+)/.exec(part)?.[1] ?? '');
    }
  }
  return open.length ? null : lines.join('\n');
}

/** @param {Uint8Array} bytes */
function hex(bytes) {
  const lines = [];
  for (let from = 0; from < Math.min(bytes.length, HEX_BYTES_MAX); from += 16) {
    const line = [...bytes.slice(from, from + 16)];
    const digits = line.map((byte) => byte.toString(16).padStart(2, '0')).join(' ');
    const text = line.map((byte) => (byte > 31 && byte < 127 ? String.fromCharCode(byte) : '·')).join('');
    lines.push(`${from.toString(16).padStart(6, '0')}  ${digits.padEnd(47)}  ${text}`);
  }
  return lines.join('\n') + (bytes.length > HEX_BYTES_MAX ? '\n…' : '');
}

/**
 * The body in each form that it has, the most readable first.
 * @param {Uint8Array} bytes
 * @param {import('./protobuf.js').Schema | null} schema
 * @param {string} type The message type in the schema.
 * @returns {[string, string][]} The form's name, and the body in it.
 */
export function forms(bytes, schema, type) {
  const text = textOf(bytes);
  const mark = text?.startsWith('\ufeff') ? '\ufeff' : '';
  const json = text && indentedJson(text.slice(mark.length));
  /** @type {[string, string | null][]} */
  const all = [
    ['Protobuf', schema && decodeMessage(bytes, schema, type)],
    ['JSON', json && mark + json],
    ['XML', text && indentedXml(text)],
    ['Text', text],
    ['Protobuf', !schema && text === null ? decodeMessage(bytes, null, '') : null],
    ['Hex', hex(bytes)],
  ];
  return /** @type {[string, string][]} */ (all.filter(([, form]) => form !== null));
}
