// The units of a dashboard's charts.

import {
  bytes,
  DIGITS,
  duration,
  formatted,
  NOTHING,
  number,
  percent,
  shifted,
  short,
} from './format.js';

/** @typedef {import('./format.js').Format} Format */
/** @typedef {string | Record<string, string>} Units One for all columns, or one for each. */

/** Where there is room, numbers below this are written in full. */
const FULL_MAX = 10_000_000;
const CURRENCIES = new Set(Intl.supportedValuesOf('currency'));
const DAY_MS = 86_400_000;

/** @typedef {(value: number, digits: number) => string} Writer */

/** @type {Writer} */
function time(ms, digits) {
  if (ms < 0) return `-${time(-ms, digits)}`;
  if (!ms) return '0';
  const isRough = digits <= DIGITS && ms >= 60_000;
  if (isRough) return ms < DAY_MS ? duration(ms) : `${number(ms / DAY_MS)}\u00a0d`;
  // The unit follows the rounded value, or 999.9 ms would look different from 1 s, as 1,000 ms.
  const rounded = Number(ms.toPrecision(digits));
  if (rounded < 1000) return `${number(rounded, digits)}\u00a0ms`;
  const isRound = rounded < DAY_MS ? rounded % 60_000 === 0 : rounded % DAY_MS === 0;
  return isRound ? duration(rounded) : `${number(shifted(rounded, -3), digits)}\u00a0s`;
}

/** @type {Map<string, Writer>} */
const SCALED = new Map([
  ['milliseconds', time],
  ['seconds', (seconds, digits) => time(shifted(seconds, 3), digits)],
  ['bytes', bytes],
  ['percent', (value, digits) => `${number(value, digits)}%`],
  ['ratio', percent],
]);

/** The units that the editor offers. */
export const UNITS = [...SCALED.keys(), 'number', 'EUR', 'USD', 'GBP'];

/**
 * The chart's unit for a column, or else the one that the broker derives from its job.
 * @param {string} column
 * @param {{ unit?: ?Units, derived?: ?{ units?: Units } }} chart
 * @param {boolean} [hasRoom] Whether thousands are written in full.
 * @returns {Format}
 */
export function formatOf(column, chart, hasRoom = false) {
  const unit = unitOf(column, chart.unit) ?? unitOf(column, chart.derived?.units) ?? 'number';
  if (unit === 'number' && !hasRoom) return short;
  /** @type {(value: number) => boolean} */
  const isFull = (value) => Math.abs(value) < (hasRoom ? FULL_MAX : 10_000) - 0.5;
  const suffix = unit === 'number' ? '' : unit.startsWith('/') ? unit : `\u00a0${unit}`;
  /** @type {Writer} */
  const plain = (value, digits) => `${(isFull(value) ? number : short)(value, digits)}${suffix}`;
  const format = SCALED.get(unit) ?? (CURRENCIES.has(unit) ? money(unit, isFull) : plain);
  return (value, digits = DIGITS) => (value == null ? NOTHING : format(value, digits));
}

/**
 * @param {string} column
 * @param {?Units} [units]
 * @returns {?string}
 */
function unitOf(column, units) {
  if (units == null || typeof units === 'string') return units ?? null;
  return Object.hasOwn(units, column) ? units[column] : null;
}

/**
 * @param {string} currency
 * @param {(value: number) => boolean} isFull
 * @returns {Writer}
 */
function money(currency, isFull) {
  return (value, digits) => {
    /** @param {Intl.NumberFormatOptions} options */
    const write = (options) => formatted(value, { style: 'currency', currency, ...options });
    const size = Math.abs(value);
    if (!isFull(value)) return write({ notation: 'compact', maximumSignificantDigits: digits });
    if (size >= 10 ** (digits - 1)) return write({ maximumFractionDigits: 0 });
    const isSmall = Number(size.toPrecision(digits)) < 0.1;
    if (digits > DIGITS || isSmall) return write({ maximumSignificantDigits: digits });
    return write({ trailingZeroDisplay: 'stripIfInteger' });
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
  return `${arrow}\u00a0${previous > 0 ? percent(difference / previous, 2) : format(difference)}`;
}
