/**
 * Data that is read again and again, as often as the user wants: one request at a time, and none while the page is hidden or
 * refreshing is paused.
 */

import { silence } from './connection.js';
import { useEffect, useRef, useState } from './html.js';
import { choices, session, store, useStore } from './store.js';

/** Rises when the user wants everything anew. */
export const refreshes = store(0);

export const refreshNow = () => refreshes.set(refreshes.get() + 1);

/**
 * @template T
 * @typedef {object} Live
 * @property {T | undefined} data Undefined before the first answer.
 * @property {Error | undefined} error Why the last request failed.
 * @property {string} turn Changes with data that the user asked for, and not with the next of the same.
 * @property {boolean} isOld Whether the data is of other inputs, and the wanted one is being read.
 * @property {() => void} reload
 */

/**
 * Reads something now, and again at the chosen pace.
 * @template T
 * @param {() => Promise<T>} load
 * @param {unknown[]} inputs Something else is read when one of these changes.
 * @param {{once?: boolean, keeps?: boolean}} [options] `once`: only when the user asks for it, because it costs
 * the broker much or would move under the user's eyes. `keeps`: what was read before stays until something else is there, so that
 * a list does not vanish while one types a filter.
 * @returns {Live<T>}
 */
export function useLive(load, inputs, { once = false, keeps = false } = {}) {
  const key = JSON.stringify(inputs);
  const { pace } = useStore(choices);
  const asked = useStore(refreshes);
  const [wanted, setWanted] = useState(0);
  const [state, setState] = useState(/** @type {{key: string, turn: string, data?: T, error?: Error}} */ ({ key, turn: '' }));
  const newest = useRef(load);
  newest.current = load;
  const isOnce = useRef(once);
  isOnce.current = once;
  useEffect(() => {
    let timer = 0;
    let isMissing = false;
    /** Counts the requests, of which only the last one matters. */
    let last = 0;
    const read = async () => {
      clearTimeout(timer);
      const number = ++last;
      isMissing = true;
      try {
        const data = await newest.current();
        if (number !== last) return;
        setState({ key, turn: `${asked} ${key}`, data });
        isMissing = false;
      } catch (problem) {
        if (number !== last) return;
        const error = /** @type {Error & {status?: number}} */ (problem);
        isMissing = error.status === 0;
        // After a refusal what was read before is not true any more: it is deleted, or not for this user.
        const isRefused = error.status !== undefined && error.status >= 400 && error.status < 500;
        setState((before) => ({ ...(before.key === key && !isRefused ? before : { key, turn: '' }), error }));
      }
      if (pace && !isMissing && !isOnce.current && !document.hidden && session.get()) timer = setTimeout(read, pace * 1000);
    };
    const onSight = () => (document.hidden ? clearTimeout(timer) : !isOnce.current && pace && read());
    document.addEventListener('visibilitychange', onSight);
    // Unanswered requests are repeated at any refresh rate: the broker may have been restarted.
    const ignore = silence.subscribe(() => !silence.get() && isMissing && read());
    read();
    return () => {
      last = 0;
      clearTimeout(timer);
      document.removeEventListener('visibilitychange', onSight);
      ignore();
    };
  }, [key, pace, asked, wanted]);
  const isCurrent = state.key === key;
  return {
    data: isCurrent || keeps ? state.data : undefined,
    error: isCurrent ? state.error : undefined,
    turn: state.turn,
    isOld: !isCurrent && keeps && state.data !== undefined,
    reload: () => setWanted((count) => count + 1),
  };
}
