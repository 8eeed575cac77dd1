/** A chart of numbers over time. All charts of a page show the time under the pointer together. */

import { bytes, clock as timeOfDay, duration, short } from '../../format.js';
import { html, useEffect, useRef, useState } from '../../html.js';
import { choices, useStore } from '../../store.js';
import { timeText } from '../../text.js';

/**
 * @typedef {object} Line
 * @property {string} label
 * @property {1 | 2 | 3 | 4} tone Its colour.
 */

/** Seconds that a chart shows at least. */
const SECONDS_MIN = 60;
const AXIS_FONT = '11px system-ui, sans-serif';

/** @param {string} name */
const colour = (name) => getComputedStyle(document.documentElement).getPropertyValue(name);

/** Colours of the present scheme by variable, and the scheme that they are of. */
const known = { scheme: '', colours: /** @type {Map<string, string>} */ (new Map()) };

/** The colour that a variable has in the present scheme, which a canvas needs as such. @param {string} name */
function resolved(name) {
  const scheme = `${document.documentElement.dataset.colours} ${matchMedia('(prefers-color-scheme: dark)').matches}`;
  if (known.scheme !== scheme) Object.assign(known, { scheme, colours: new Map() });
  const before = known.colours.get(name);
  if (before) return before;
  const probe = document.createElement('i');
  probe.style.color = colour(name);
  document.body.append(probe);
  const { color } = getComputedStyle(probe);
  probe.remove();
  known.colours.set(name, color);
  return color;
}

const SECONDS = [
  0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 1800, 3600, 7200, 21_600, 43_200, 86_400, 864_000,
];

/** How values are written, and the steps between those at the side. */
const UNITS = {
  count: { format: short, steps: undefined },
  bytes: { format: bytes, steps: Array.from({ length: 50 }, (_, power) => 2 ** power) },
  seconds: { format: duration, steps: SECONDS },
};

/** From the first to the last time, also where there is only one. @param {any} plot */
function span(plot) {
  const times = /** @type {number[]} */ (plot.data[0]);
  const to = times.at(-1) ?? Date.now() / 1000;
  return [Math.min(times[0] ?? to, to - SECONDS_MIN), to];
}

/** Whether times are written with their seconds. @param {number} from @param {number} to */
const hasSeconds = (from, to) => to - from < 180;

/** What a time needs below a chart. @param {any} _ @param {number} __ @param {number} from @param {number} to */
const clockSpace = (_, __, from, to) => (hasSeconds(from, to) ? 90 : 56);

/** @param {any} plot @param {number[]} ticks */
function clock(plot, ticks) {
  const isShort = hasSeconds(plot.scales.x.min ?? 0, plot.scales.x.max ?? 0);
  /** @type {Intl.DateTimeFormatOptions} */
  const options = { hour: '2-digit', minute: '2-digit', hourCycle: 'h23', ...(isShort ? { second: '2-digit' } : {}) };
  return ticks.map((tick) => timeText(tick * 1000, options));
}

/** Whether there is one number only, of which no line can be drawn: a broker that has just begun. @param {any} plot @param {number} series */
const isAlone = (plot, series) => plot.data[series].filter((/** @type {number | null} */ value) => value !== null).length === 1;

/**
 * @param {Line[]} lines
 * @param {keyof typeof UNITS} unit
 * @param {number} height
 * @param {boolean} hasClock
 * @param {(at: number | null) => void} onPoint
 * @returns {any}
 */
function options(lines, unit, height, hasClock, onPoint) {
  const { format, steps } = UNITS[unit];
  const axis = { stroke: resolved('--soft'), font: AXIS_FONT, ticks: { show: false } };
  const grid = { stroke: resolved('--line'), width: 1 };
  return {
    width: 300,
    height,
    legend: { show: false },
    padding: [8, 24, hasClock ? 0 : 8, 0],
    cursor: { y: false, points: { size: 6 }, sync: { key: 'time' }, drag: { x: false, y: false } },
    scales: { x: { range: span }, y: { range: (/** @type {any} */ _, /** @type {number} */ __, /** @type {number} */ top) => [0, top * 1.1 || 1] } },
    axes: [
      { ...axis, show: hasClock, grid: { show: false }, space: clockSpace, incrs: SECONDS.filter((seconds) => seconds >= 1), size: 24, values: clock },
      { ...axis, grid, size: 56, space: height < 100 ? 20 : 32, ...(steps ? { incrs: steps } : {}), values: (/** @type {any} */ _, /** @type {number[]} */ ticks) => ticks.map(format) },
    ],
    series: [{}, ...lines.map(({ label, tone }, at) => ({
      label,
      stroke: resolved(`--line-${tone}`),
      width: 1.5,
      fill: at === 0 ? `color-mix(in srgb, ${resolved(`--line-${tone}`)} 10%, transparent)` : undefined,
      points: { show: isAlone, size: 4 },
    }))],
    hooks: { setCursor: [(/** @type {any} */ plot) => onPoint(plot.cursor.idx ?? null)] },
  };
}

/**
 * @param {object} props
 * @param {string} props.title
 * @param {Line[]} props.lines
 * @param {import('./series.js').Series} props.data
 * @param {keyof typeof UNITS} [props.unit]
 * @param {number} [props.height]
 * @param {string} [props.none] What is written where there is no number.
 * @param {boolean} [props.hasClock] Whether the time is below; of charts that stand on one another, the last one has it.
 */
export function Chart({ title, lines, data, unit = 'count', height = 140, none = '–', hasClock = true }) {
  const { format } = UNITS[unit];
  const place = useRef(/** @type {HTMLElement | null} */ (null));
  const plot = useRef(/** @type {any} */ (null));
  const newest = useRef(data);
  newest.current = data;
  const [at, setAt] = useState(/** @type {number | null} */ (null));
  const { colours } = useStore(choices);
  const [scheme, setScheme] = useState(0);
  useEffect(() => {
    const dark = matchMedia('(prefers-color-scheme: dark)');
    const change = () => setScheme((count) => count + 1);
    dark.addEventListener('change', change);
    return () => dark.removeEventListener('change', change);
  }, []);
  useEffect(() => {
    let isOver = false;
    const fit = new ResizeObserver(([entry]) => {
      plot.current.setSize({ width: Math.max(120, Math.floor(entry?.contentRect.width ?? 300)), height });
    });
    const draw = (/** @type {any} */ { default: uPlot }) => {
      const node = place.current;
      if (isOver || !node) return;
      const { times, values } = newest.current;
      plot.current = new uPlot(options(lines, unit, height, hasClock, setAt), [times, ...values], node);
      fit.observe(node);
    };
    // The text is shown first. A page without charts is better than none.
    import('../../../vendor/uplot.js').then(draw, () => {});
    return () => {
      isOver = true;
      fit.disconnect();
      plot.current?.destroy();
      plot.current = null;
    };
  }, [colours, scheme, height, hasClock, lines.map(({ label }) => label).join()]);
  useEffect(() => plot.current?.setData([data.times, ...data.values]), [data]);
  const shown = at ?? data.times.length - 1;
  const written = (/** @type {number | null | undefined} */ value) => (value === null || value === undefined ? none : format(value));
  const moment = at === null ? '' : timeOfDay((data.times[at] ?? 0) * 1000);
  return html`
    <figure class="chart">
      <figcaption>${title}</figcaption>
      <p class="keys">
        ${lines.map(({ label, tone }, line) => html`
          <span key=${label} class="key tone-${tone}">${label} <b>${written(data.values[line]?.[shown])}</b></span>`)}
        ${moment && html`<span class="small soft">${moment}</span>`}
      </p>
      <div class="plot" ref=${place} style=${{ minHeight: `${height}px` }} aria-hidden="true"></div>
    </figure>`;
}
