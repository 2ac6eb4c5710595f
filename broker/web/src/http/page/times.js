// Times and durations as people type them.

/** @type {Record<string, number>} The longest first. */
const UNITS_MS = { w: 604_800_000, d: 86_400_000, h: 3_600_000, m: 60_000, s: 1000, ms: 1 };
const DURATION = /(\d+(?:\.\d+)?) *(ms|[wdhms])(?:(?<=m)in)? */g;
const DATE = /^(\d{4}-\d\d-\d\d)(?:[T ]+(\d\d?:\d\d)(:\d\d(?:\.\d+)?)? *(Z|UTC|[+-]\d\d:?\d\d)?)?$/;

/**
 * @param {string} typed A time of today, a date, or both. It is local unless it has a zone.
 * @returns {number} NaN if it is not a time.
 */
export function localTime(typed) {
  const today = /^\d\d?:/.test(typed) ? localText(Date.now()).slice(0, 11) : '';
  const parts = `${today}${typed.toUpperCase()}`.match(DATE);
  if (!parts) return NaN;
  const [, date, clock = '0:00', seconds = '', zone = ''] = parts;
  // JavaScript would read February 30 as a day in March.
  if (!new Date(date).toJSON()?.startsWith(date)) return NaN;
  return Date.parse(`${date}T${clock.padStart(5, '0')}${seconds}${zone.replace('UTC', 'Z')}`);
}

/**
 * @param {number} time
 * @returns {string} As in `2026-03-02T14:30:00`.
 */
export function localText(time) {
  const offsetMs = new Date(time).getTimezoneOffset() * 60_000;
  return new Date(time - offsetMs).toISOString().slice(0, 19);
}

/**
 * @param {string} typed `now`, `now-1h30m`, or only the duration.
 * @returns {number} The milliseconds before now, or NaN.
 */
export function ago(typed) {
  if (/^now$/i.test(typed)) return 0;
  const length = typed.replace(/^(now *)?- */i, '');
  if (!length || length.replace(DURATION, '')) return NaN;
  return [...length.matchAll(DURATION)].reduce((sum, [, n, unit]) => sum + +n * UNITS_MS[unit], 0);
}

/**
 * @param {number} ms
 * @returns {string} In the longest unit that divides it, as in `90m`.
 */
export function durationText(ms) {
  const [unit, size] = Object.entries(UNITS_MS).find(([, size]) => ms % size === 0) ?? ['ms', 1];
  return `${ms / size}${unit}`;
}
