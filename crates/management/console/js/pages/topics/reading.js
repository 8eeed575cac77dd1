/** Reads the records of a topic. The broker answers one short step at a time, so a search ends when nobody asks on. */

import { path, send } from '../../api.js';
import { answered } from '../../connection.js';
import { readJson } from '../../exact.js';
import { useEffect, useRef, useState } from '../../html.js';
import { refreshes } from '../../live.js';
import { useStore } from '../../store.js';

/** Records that are added to a list at a time. */
const PAGE = 50;
/** Records that a list keeps. Those that were read first make room. */
export const KEPT_MAX = 500;
/** Bytes of a key or value that are read for a list, and for a record that is open. */
const [EXCERPT_BYTES, WHOLE_BYTES] = [300, 1_000_000];
/** The pause between two steps of a live list, which would otherwise be drawn without end. */
const LIVE_PAUSE_MS = 300;

/** @param {string} vhost @param {string} topic @param {object} body @param {AbortSignal} [signal] */
async function step(vhost, topic, body, signal) {
  const response = await send('POST', path('topics', vhost, topic, 'records', 'read'), { body, signal });
  return readJson(await response.text());
}

/**
 * The first record of a partition from a place on; null if there is none. Compaction and transactions leave gaps.
 * @param {string} vhost @param {string} topic
 * @param {{partition: number, from: string, uncommitted?: boolean, body_bytes?: number}} place
 */
export async function firstRecord(vhost, topic, place) {
  let cursor;
  do {
    const answer = await step(vhost, topic, { body_bytes: WHOLE_BYTES, ...place, cursor, count: 1 });
    if (answer.records.length) return answer.records[0];
    cursor = answer.cursor;
  } while (cursor);
  return null;
}

/**
 * @typedef {object} Reading
 * @property {any[]} records
 * @property {number} found Records so far, with those that are no longer kept.
 * @property {number} examined Offsets that were looked at.
 * @property {number} remaining Offsets that are left.
 * @property {boolean} isRunning
 * @property {string | null} [cursor] Undefined before the first answer, and null at the end.
 * @property {Error} [error]
 */

/** @type {Reading} */
const BEGINNING = { records: [], found: 0, examined: 0, remaining: 0, isRunning: true };

/** @param {Reading} before @param {any} answer @param {boolean} isLive @returns {Reading} */
function advanced(before, { records, cursor, examined, remaining }, isLive) {
  return {
    records: isLive
      ? [...records.toReversed(), ...before.records].slice(0, KEPT_MAX)
      : [...before.records, ...records].slice(-KEPT_MAX),
    found: before.found + records.length, examined: before.examined + examined, remaining, cursor, isRunning: true,
  };
}

/**
 * Reads a page of records, or follows the topic. `goOn` continues where a page, `stop` or an error has ended that.
 * @param {string} vhost @param {string} topic @param {{follow: boolean}} wanted The fields of the API's request.
 */
export function useRecords(vhost, topic, wanted) {
  const [reading, setReading] = useState(BEGINNING);
  const running = useRef(new AbortController());
  const run = async (/** @type {Reading} */ from) => {
    running.current.abort();
    running.current = new AbortController();
    const { signal } = running.current;
    const enough = wanted.follow ? Infinity : from.found + PAGE;
    let now = /** @type {Reading} */ ({ ...from, isRunning: true, error: undefined });
    while (now.cursor !== null && now.found < enough && !now.error) {
      setReading(now);
      const count = Math.min(enough - now.found, KEPT_MAX);
      try {
        const body = { ...wanted, cursor: now.cursor, count, body_bytes: EXCERPT_BYTES };
        now = advanced(now, await step(vhost, topic, body, signal), wanted.follow);
        if (wanted.follow) await new Promise((resolve) => setTimeout(resolve, LIVE_PAUSE_MS));
      } catch (problem) {
        const error = /** @type {Error & {status?: number}} */ (problem);
        if (error.status === 0) await answered();
        else now = { ...now, error };
      }
      if (signal.aborted) return;
    }
    setReading({ ...now, isRunning: false });
  };
  const asked = useStore(refreshes);
  useEffect(() => {
    run(BEGINNING);
    return () => running.current.abort();
    // A live list is fresh already, and would lose its records.
  }, [vhost, topic, JSON.stringify(wanted), wanted.follow || asked]);
  const stop = () => {
    running.current.abort();
    setReading((before) => ({ ...before, isRunning: false }));
  };
  return { ...reading, stop, goOn: () => run(reading) };
}
