/** How far charts go back, which the user chooses and the address keeps. */

import { refine } from '../../address.js';
import { html } from '../../html.js';
import { t } from '../../text.js';

/** Of the whole broker. */
export const DAY = 86_400;
/** Of a queue. */
export const HOUR = 3600;
const USUAL = 600;

/** @returns {[number, string][]} */
const ranges = () => [[USUAL, t('10 minutes')], [HOUR, t('1 hour')], [28_800, t('8 hours')], [DAY, t('1 day')]];

/** What the address says. @param {Record<string, string>} query @param {number} most */
export function secondsOf(query, most) {
  const wanted = Number(query.seconds);
  return wanted <= most && ranges().some(([value]) => value === wanted) ? wanted : USUAL;
}

/** @param {{seconds: number, most: number}} props */
export function Range({ seconds, most }) {
  return html`
    <div class="chips" role="group" aria-label=${t('Time of the charts')}>
      ${ranges().filter(([value]) => value <= most).map(([value, text]) => html`
        <button type="button" key=${value} aria-pressed=${value === seconds} onClick=${() => refine({ seconds: value === USUAL ? null : value })}>${text}</button>`)}
    </div>`;
}
