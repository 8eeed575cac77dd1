/** Calls of the broker's HTTP API. */

import { answered, request } from './connection.js';
import { readJson, writeJson } from './exact.js';
import { explained } from './refusals.js';
import { endSession, ended, session } from './store.js';
import { t } from './text.js';

/** The broker refused a call, or did not answer. */
export class ApiError extends Error {
  /**
   * @param {number} status 0 when there was no answer.
   * @param {string} reason
   */
  constructor(status, reason) {
    super(reason);
    this.status = status;
  }
}

/**
 * The path of an object. The default exchange has no name of its own.
 * @param {...(string | number)} parts
 */
export function path(...parts) {
  return parts.map((part) => encodeURIComponent(part)).join('/');
}

/** @param {string} exchange */
export function exchangeInPath(exchange) {
  return exchange || 'amq.default';
}

/** A regular expression that finds just this text, for `use_regex`. @param {string} text */
export const escaped = (text) => text.replace(/[\\^$.*+?()[\]{}|]/g, '\\$&');

/**
 * @typedef {Record<string, string | number | boolean | string[] | undefined | null>} Query
 */

/**
 * Writes a query. Parameters without a value are left out.
 * @param {Query} [query]
 */
export function search(query = {}) {
  const pairs = new URLSearchParams();
  for (const [name, value] of Object.entries(query)) {
    if (Array.isArray(value)) {
      value.forEach((one) => pairs.append(name, one));
    } else if (value !== undefined && value !== null && value !== '' && value !== false) {
      pairs.append(name, String(value));
    }
  }
  const text = pairs.toString();
  return text && `?${text}`;
}

/**
 * What the broker says about a refusal, in words.
 * @param {Response} response
 */
async function reasonOf(response) {
  const body = await response.json().catch(() => null);
  const reason = body?.reason ?? body?.error;
  if (response.status === 404 && (!reason || reason === 'Not Found')) {
    return t('This does not exist, or you may not see it.');
  }
  return typeof reason === 'string' ? explained(reason) : reason ? writeJson(reason) : response.statusText;
}

/**
 * Sends a request, and returns the response if the broker did what was asked.
 * @param {string} method
 * @param {string} to Path below `/api/`, with its query.
 * @param {{body?: unknown, headers?: Record<string, string>, signal?: AbortSignal}} [options]
 * @returns {Promise<Response>}
 */
export async function send(method, to, { body, headers = {}, signal } = {}) {
  /** @type {RequestInit} */
  const options = { method, headers: { 'x-console': '1', ...headers }, signal: signal ?? null };
  if (body instanceof Blob) {
    options.body = body;
  } else if (body !== undefined) {
    options.body = typeof body === 'string' ? body : writeJson(body);
    options.headers = { 'content-type': 'application/json', ...options.headers };
  }
  let response;
  try {
    response = await request(`api/${to}`, options);
  } catch (problem) {
    if (signal?.aborted) throw problem;
    throw new ApiError(0, method === 'GET'
      ? t('The broker does not answer. This page goes on by itself when it does.')
      : t('The broker does not answer. Look whether this was done before you try again.'));
  }
  if (response.ok) return response;
  if (response.status === 401) {
    const reason = await reasonOf(response.clone());
    if (reason === 'expected a login') endSession();
    throw new ApiError(401, reason);
  }
  throw new ApiError(response.status, await reasonOf(response));
}

/**
 * Calls the API and returns the document that it answers; null if there is none.
 * @param {string} method
 * @param {string} to
 * @param {unknown} [body]
 * @returns {Promise<any>}
 */
export async function call(method, to, body) {
  const response = await send(method, to, { body });
  const text = await response.text();
  return text ? readJson(text) : null;
}

/**
 * Reads a document.
 * @param {string} to
 * @param {Query} [query]
 * @param {AbortSignal} [signal]
 * @returns {Promise<any>}
 */
export async function get(to, query, signal) {
  return readJson(await (await send('GET', to + search(query), { signal })).text());
}

/**
 * Reads a listing in the order that people expect: `clicks-2` comes before `clicks-10`.
 * @param {string} to
 * @param {Query} [query]
 */
export function getList(to, query) {
  return get(to, { ...query, sort_natural: true });
}

/**
 * Like {@link get}, but null where the object does not exist or the user may not see it.
 * @param {string} to
 * @param {Query} [query]
 * @returns {Promise<any>}
 */
export async function getIfAllowed(to, query) {
  try {
    return await get(to, query);
  } catch (problem) {
    if (problem instanceof ApiError && [401, 404].includes(problem.status)) return null;
    throw problem;
  }
}

/**
 * Reads server-sent events until there are no more. Each has its data in one line.
 * @param {string} to
 * @param {(event: any, id: string) => void} take
 * @param {AbortSignal} signal
 */
async function read(to, take, signal) {
  const response = await send('GET', to, { headers: { accept: 'text/event-stream' }, signal });
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  let rest = '';
  while (reader) {
    // A broker that vanishes ends it as one that stops does.
    const { done, value } = await reader.read().catch(() => ({ done: true, value: '' }));
    if (done) return;
    const parts = (rest + value).split('\n\n');
    rest = parts.pop() ?? '';
    for (const part of parts) {
      const field = (/** @type {string} */ name) => part.split('\n').find((line) => line.startsWith(`${name}:`))?.slice(name.length + 1).trim();
      const data = readJson(field('data') ?? 'null');
      const event = field('event');
      if (event === 'end') throw new ApiError(410, data.reason);
      // Others count what was too much to be shown.
      if (data && !event) take(data, field('id') ?? '');
    }
  }
}

/**
 * Follows server-sent events, also those of a broker that was restarted, until the signal ends it or the broker says why it does.
 * @param {(last: string) => string} to The path, by the id of the last event; that is empty before the first one.
 * @param {(event: any, id: string) => void} take Gets the id of events that have one.
 * @param {AbortSignal} signal
 */
export async function follow(to, take, signal) {
  let last = '';
  const note = (/** @type {any} */ event, /** @type {string} */ id) => {
    last = id;
    take(event, id);
  };
  while (!signal.aborted) {
    try {
      await read(to(last), note, signal);
    } catch (problem) {
      if (signal.aborted || /** @type {ApiError} */ (problem).status !== 0) throw problem;
    }
    if (!signal.aborted) await answered();
  }
}

/**
 * Logs in. The browser keeps the session's cookie, which scripts cannot read.
 * @param {string} user
 * @param {string} password
 */
export async function logIn(user, password) {
  const bytes = new TextEncoder().encode(`${user}:${password}`);
  const authorization = `Basic ${btoa(String.fromCharCode(...bytes))}`;
  const response = await send('POST', 'session', { headers: { authorization } });
  const begun = await response.json();
  // The loaded scripts may be of the previous version.
  const before = ended.get();
  if (before && before.version !== begun.version) location.reload();
  else session.set(begun);
}

/** Ends the session. */
export async function logOut() {
  await call('DELETE', 'session');
  ended.set(null);
  session.set(null);
}
