// The units of a dashboard's charts.

import { bytes, duration, formatFor, NOTHING, number, percent, short } from './format.js';

/** @typedef {(value: ?number) => string} Format */
/** @typedef {string | Record<string, string>} Units One for all columns, or one for each. */

/** Where there is room, numbers below this are written in full. */
const FULL_MAX = 10_000_000;
const CURRENCIES = new Set(Intl.supportedValuesOf('currency'));

/** @type {(ms: number) => string} */
function time(ms) {
  if (ms < 0) return `-${time(-ms)}`;
  if (ms < 1000) return ms ? `${number(ms)}\u00a0ms` : '0';
  return ms < 60_000 ? `${number(ms / 1000)}\u00a0s` : duration(ms);
}

/** @type {Map<string, (value: number) => string>} */
const SCALED = new Map([
  ['bytes', bytes],
  ['seconds', (seconds) => time(seconds * 1000)],
  ['milliseconds', time],
  ['percent', (value) => percent(value / 100)],
  ['ratio', percent],
]);

/** The units that the editor offers. */
export const UNITS = [...SCALED.keys(), 'number', 'EUR', 'USD', 'GBP'];

/**
 * @param {string} column
 * @param {?Units} [units]
 * @param {boolean} [hasRoom] Whether thousands are written in full.
 * @returns {Format}
 */
export function formatOf(column, units, hasRoom = false) {
  const unit = unitOf(column, units);
  if (unit == null && (!hasRoom || formatFor(column) !== short)) return formatFor(column);
  /** @type {(value: number) => boolean} */
  const isFull = (value) => Math.abs(value) < (hasRoom ? FULL_MAX : 10_000);
  const suffix = unit == null || unit === 'number' ? '' : `\u00a0${unit}`;
  /** @type {(value: number) => string} */
  const plain = (value) => `${(isFull(value) ? number : short)(value)}${suffix}`;
  const format = SCALED.get(unit ?? '') ?? (unit && CURRENCIES.has(unit) ? money(unit, isFull) : plain);
  return (value) => (value == null ? NOTHING : format(value));
}

/**
 * @param {string} column
 * @param {?Units} [units]
 * @returns {?string}
 */
export function unitOf(column, units) {
  if (units == null || typeof units === 'string') return units ?? null;
  return Object.hasOwn(units, column) ? units[column] : null;
}

/**
 * @param {string} currency
 * @param {(value: number) => boolean} isFull
 * @returns {(value: number) => string}
 */
function money(currency, isFull) {
  /** @param {Intl.NumberFormatOptions} options */
  const formatter = (options) =>
    new Intl.NumberFormat(undefined, { style: 'currency', currency, ...options });
  const exact = formatter({});
  const whole = formatter({ maximumFractionDigits: 0 });
  const compact = formatter({ notation: 'compact', maximumSignificantDigits: 3 });
  return (value) => {
    if (!isFull(value)) return compact.format(value);
    return (Math.abs(value) >= 100 || Number.isInteger(value) ? whole : exact).format(value);
  };
}

/**
 * How a value differs from an earlier one. Whether up is good depends on the column, so a change
 * has a shape and no colour.
 * @param {?number | undefined} value
 * @param {?number | undefined} previous
 * @param {Format} format
 * @returns {string} Empty if either is unknown.
 */
export function change(value, previous, format) {
  if (value == null || previous == null) return '';
  if (value === previous) return '±0';
  const arrow = value > previous ? '▲' : '▼';
  const difference = Math.abs(value - previous);
  // A percentage of a percentage misleads, and there is none of zero or of a negative number.
  if (format(1).endsWith('%')) return `${arrow}\u00a0${format(difference).replace('%', '\u00a0pp')}`;
  return `${arrow}\u00a0${previous > 0 ? percent(difference / previous) : format(difference)}`;
}
