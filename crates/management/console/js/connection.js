/**
 * Whether the broker answers. While it does not, it is asked for a sign of life again and again, whatever the page does, so that
 * everything can go on by itself.
 */

import { store } from './store.js';

/** Since when the broker has not answered, in ms since the Unix epoch; 0 while it does. */
export const silence = store(0);

/** The nodes of the cluster that the latest answers lack; empty while all answer. */
export const silentNodes = store('');

/** The same for each path that this page has read: not every call asks all nodes. @type {Map<string, string[]>} */
const silentByPath = new Map();

function showSilentNodes() {
  const names = [...new Set([...silentByPath.values()].flat())].sort().join(', ');
  if (names !== silentNodes.get()) silentNodes.set(names);
}

/** @param {string} url @param {Response} response */
function noteSilentNodes(url, response) {
  const [path = ''] = url.split('?');
  const names = response.headers.get('x-silent-nodes')?.split(', ') ?? [];
  // A node is back, also for the paths that are not read again.
  if (silentByPath.get(path)?.some((name) => !names.includes(name))) silentByPath.clear();
  if (names.length) silentByPath.set(path, names);
  showSilentNodes();
}

addEventListener('hashchange', () => {
  silentByPath.clear();
  showSilentNodes();
});

/** A request may take long. After this time without any answer the broker is asked whether it is there, */
const PATIENCE_MS = 2_000;
/** has so long to say so, */
const SIGN_MS = 2_000;
/** and is asked again after this pause. */
const PAUSE_MS = 1_000;

let heardAt = Date.now();
let next = 0;

function hear() {
  heardAt = Date.now();
  if (silence.get()) silence.set(0);
}

function miss() {
  if (!silence.get()) silence.set(heardAt);
  clearTimeout(next);
  next = setTimeout(ask, PAUSE_MS);
}

/** Asks for a sign of life, until there is one. A hidden tab asks for nothing. */
function ask() {
  if (document.hidden) return;
  fetch('icon.svg', { method: 'HEAD', cache: 'no-store', signal: AbortSignal.timeout(SIGN_MS) }).then(hear, miss);
}

document.addEventListener('visibilitychange', () => silence.get() && ask());

/**
 * Like `fetch`, and notes whether the broker answers.
 * @param {string} url
 * @param {RequestInit} options
 */
export async function request(url, options) {
  const patience = setInterval(() => Date.now() - heardAt >= PATIENCE_MS && ask(), PATIENCE_MS);
  try {
    const response = await fetch(url, options);
    hear();
    noteSilentNodes(url, response);
    return response;
  } catch (problem) {
    if (!options.signal?.aborted) miss();
    throw problem;
  } finally {
    clearInterval(patience);
  }
}

/** Resolves when the broker answers again, after something else than {@link request} had no answer. */
export function answered() {
  return new Promise((/** @type {(value: void) => void} */ resolve) => {
    const end = silence.subscribe(() => {
      if (silence.get()) return;
      end();
      resolve();
    });
    miss();
  });
}
