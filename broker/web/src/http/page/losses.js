// The marks of windows that lack records. A minor loss is a note, and any other is also shaded.

/**
 * @typedef {object} Mark
 * @property {string} cause
 * @property {number} from
 * @property {number} to
 * @property {{ lost: number, records: number }} [size] The counts of the worst window, if known.
 */

/**
 * @param {Mark} mark
 * @returns {number} Infinity if the size is unknown.
 */
const percentOf = ({ size }) => (size ? (100 * size.lost) / size.records : Infinity);

/**
 * @param {Mark} mark
 * @returns {boolean}
 */
export const isMajor = (mark) => percentOf(mark) >= 1;

/**
 * Rounds as the broker does: never to 0 %, nor up to 1 % or 100 %.
 * @param {number} percent
 * @returns {string}
 */
function percentText(percent) {
  if (percent < 0.095) return `${Math.max(percent, 0.01).toFixed(2)} %`;
  if (percent < 1) return `${Math.min(percent, 0.9).toFixed(1)} %`;
  return `${percent < 100 ? Math.min(Math.round(percent), 99) : 100} %`;
}

/**
 * The notes below a chart.
 * @param {Mark[]} marks
 * @returns {string[]}
 */
export function lossNotes(marks) {
  const direct = marks.filter(({ cause }) => cause !== 'indirect');
  const [major, minor] = /** @type {string[][]} */ ([[], []]);
  for (const cause of new Set(direct.map((mark) => mark.cause))) {
    const worst = Math.max(...direct.filter((mark) => mark.cause === cause).map(percentOf));
    const share = worst < Infinity ? ` (up to ${percentText(worst)} of a window)` : '';
    if (worst < 1) minor.push(`${percentText(worst)} ${cause}`);
    else major.push(`${cause} records${share}`);
  }
  const notes = major.length ? [`incomplete because of ${major.join(' and ')}`] : [];
  if (!major.length && (marks.some(isMajor) || (marks.length && !minor.length)))
    notes.push('may depend on records lost earlier');
  return minor.length ? [...notes, `up to ${minor.join(', ')}`] : notes;
}
