/** Icons. They are drawn, because a machine may have no font with such symbols. */

import { html } from '../../html.js';

/** The strokes of each icon, on a grid of 16 by 16. */
const STROKES = {
  close: 'M4 4l8 8M12 4l-8 8',
  refresh: 'M13.5 8a5.5 5.5 0 1 1-2-4.2L13.5 6M13.5 2.5V6H10',
  language: 'M8 2a6 6 0 0 0 0 12A6 6 0 0 0 8 2M2 8h12M8 2C4.5 5 4.5 11 8 14c3.5-3 3.5-9 0-12',
  up: 'M8 13V3M4 7l4-4 4 4',
  down: 'M8 3v10M4 9l4 4 4-4',
  rising: 'M4 12l8-8M6 4h6v6',
  folded: 'M6 4l4 4-4 4',
  unfolded: 'M4 6l4 4 4-4',
  star: 'M8 2l1.9 3.9 4.2.6-3.1 3 .8 4.2L8 11.7l-3.8 2L5 9.5l-3.1-3 4.2-.6z',
  queues: 'M2 4h12v8H2zM2 4l6 5 6-5',
  topics: 'M2 4h7M12 4h2M2 8h3M8 8h6M2 12h8M13 12h1',
  clients: 'M6 2v3M10 2v3M4 5h8v2a4 4 0 0 1-8 0zM8 11v3',
  access: 'M3 7h10v7H3zM5 7V5a3 3 0 0 1 6 0v2',
  configuration: 'M2 5h12M2 11h12M6 3v4M10 9v4',
  operations: 'M2 8h3l2-5 2 10 2-5h3',
};

/** @typedef {keyof typeof STROKES} IconName */

/**
 * An icon in the colour of its text. Screen readers leave it out, so a button that has only an icon needs a label.
 * @param {{name: IconName}} props
 */
export function Icon({ name }) {
  return html`<svg class="drawn" viewBox="0 0 16 16" aria-hidden="true"><path d=${STROKES[name]} /></svg>`;
}
