/** Numbers, sizes and times as people read them. Columns of them have one width for each digit. */

import { numberText, timeText } from './text.js';

/** @param {number | null | undefined} number */
export function count(number) {
  return number === null || number === undefined ? '' : numberText(number % 1 ? Math.round(number) : number);
}

/** A number in few characters: 1.2M. @param {number} number */
export function short(number) {
  const options = /** @type {const} */ ({ notation: 'compact', maximumFractionDigits: number < 1 ? 2 : 1 });
  return numberText(number, options);
}

/** Messages per second. Nothing is a dash, so that what moves is seen. @param {number | null | undefined} number */
export function rate(number) {
  if (!number) return '–';
  const digits = number < 10 ? 1 : 0;
  return `${number < 0.1 ? '<0.1' : numberText(number, { maximumFractionDigits: digits })}/s`;
}

const SIZES = ['B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB'];

/** @param {number | null | undefined} number */
export function bytes(number) {
  if (number === null || number === undefined) return '';
  const step = number < 1 ? 0 : Math.min(Math.floor(Math.log2(number) / 10), SIZES.length - 1);
  const scaled = number / 1024 ** step;
  const digits = scaled < 10 && step > 0 ? 1 : 0;
  return `${numberText(scaled, { maximumFractionDigits: digits })} ${SIZES[step]}`;
}

/** @type {[string, number][]} */
const UNITS = [['day', 86_400], ['hour', 3_600], ['minute', 60], ['second', 1]];

/** A length of time in its two largest units. @param {number | null | undefined} seconds */
export function duration(seconds) {
  if (seconds === null || seconds === undefined) return '';
  const unit = (/** @type {number} */ value, /** @type {string} */ name) =>
    numberText(value, { style: 'unit', unit: name, unitDisplay: 'narrow' });
  if (seconds > 0 && seconds < 1) return unit(Number((seconds * 1000).toPrecision(2)), 'millisecond');
  if (seconds < 10) return unit(Math.round(seconds * 10) / 10, 'second');
  const first = UNITS.findIndex(([, size]) => seconds >= size);
  const [name, size] = UNITS[first] ?? ['second', 1];
  const rest = UNITS[first + 1];
  const whole = Math.floor(seconds / size);
  const left = rest ? Math.floor((seconds - whole * size) / rest[1]) : 0;
  return left && rest && whole < 10 ? `${unit(whole, name)} ${unit(left, rest[0])}` : unit(whole, name);
}

/** How long ago a time was. @param {number | null | undefined} ms Since the Unix epoch. */
export function age(ms) {
  return ms ? duration(Math.max(0, (Date.now() - ms) / 1000)) : '';
}

/** The time of day, to the second. @param {number} ms */
export function clock(ms) {
  return timeText(ms, { timeStyle: 'medium', hourCycle: 'h23' });
}

/** The time of day, with the date unless that is today. @param {number} ms */
export function moment(ms) {
  const day = (/** @type {number} */ of) => new Date(of).toDateString();
  if (day(ms) === day(Date.now())) return clock(ms);
  return timeText(ms, { month: 'short', day: 'numeric', hour: '2-digit', minute: '2-digit', second: '2-digit', hourCycle: 'h23' });
}

/** A time with its date, to the second; empty beyond the calendar. @param {number | null | undefined} ms */
export function time(ms) {
  if (!ms || Number.isNaN(new Date(ms).getTime())) return '';
  const options = /** @type {const} */ ({ dateStyle: 'medium', timeStyle: 'medium', hourCycle: 'h23' });
  return timeText(ms, options);
}

/** A text with stars for the password, if it is a URI with one. @param {string} text */
export function withoutPassword(text) {
  return text.replace(/([?&]password=)[^&]*/g, '$1***').replace(/(:\/\/[^:/]*:).*@/s, '$1***@');
}
