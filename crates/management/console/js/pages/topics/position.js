/** A position in a topic's partitions, and the preview of a change. Trimming and resetting offsets share them. */

import { call } from '../../api.js';
import { html, useEffect, useState } from '../../html.js';
import { useLive } from '../../live.js';
import { t } from '../../text.js';
import { Field } from '../../ui/widgets/dialog.js';
import { TimeField } from '../../ui/widgets/time.js';

/** How long typing must pause before the broker is asked. */
const TYPING_MS = 250;

/**
 * The fields that choose a position, and that position as the API takes it; empty while it is incomplete.
 * @param {string} label
 * @param {[string, string][]} options Some of `earliest`, `latest`, `offset`, `time`, `+` and `-`, with their names.
 */
export function usePosition(label, options) {
  const [kind, setKind] = useState(options[0]?.[0] ?? '');
  const [text, setText] = useState('');
  const isShift = kind === '+' || kind === '-';
  const isNumber = isShift || kind === 'offset';
  const choose = (/** @type {string} */ chosen) => {
    setKind(chosen);
    setText('');
  };
  // The API would take an offset with a sign for a shift.
  const isWhole = /^\d+$/.test(text);
  const fields = html`
    <${Field} label=${label} value=${kind} onInput=${choose} options=${options} />
    ${kind === 'time' && html`<${TimeField} value=${text} onInput=${setText} />`}
    ${isNumber && html`
      <${Field} label=${isShift ? t('Offsets') : t('Offset')} inputmode="numeric" value=${text} onInput=${setText}
        hint=${text && !isWhole && html`<span class="bad">${t('Only digits are allowed.')}</span>`} required />`}`;
  if (isNumber) return { fields, position: isWhole ? `${isShift ? kind : ''}${text}` : '' };
  return { fields, position: kind === 'time' ? text : kind };
}

/** The sum of a column of a preview, whose table scrolls. @param {any[]} rows @param {string} column */
export const total = (rows, column) => rows.reduce((sum, row) => sum + (row[column] ?? 0), 0);

/**
 * The dry run of a request, kept up to date. It has no data until the answer is that of this very request.
 * @param {string} at @param {object | null} request Null while the form is incomplete.
 */
export function usePreview(at, request) {
  const typed = JSON.stringify(request);
  const [settled, setSettled] = useState(typed);
  useEffect(() => {
    const timer = setTimeout(() => setSettled(typed), TYPING_MS);
    return () => clearTimeout(timer);
  }, [typed]);
  const ready = typed === settled ? request : null;
  return useLive(async () => ready && call('POST', at, { ...ready, dry_run: true }), [at, ready]);
}
