// The values of a panel as rows of a download: unrounded, without units, and with their caveats.

import { denoised } from '../format.js';
import { caveats } from './values.js';

/** @typedef {import('../csv.js').Cell} Cell */
/** @typedef {import('./values.js').Panel} Panel */
/** @typedef {import('./values.js').Labels} Labels */
/** @typedef {import('../stack.js').Group & { labels: Labels, column: string }} Line */

/**
 * @typedef {object} Lines
 * @property {number[]} starts
 * @property {number[]} open
 * @property {Line[]} groups
 * @property {number} more
 */

/**
 * @typedef {object} Value
 * @property {(?number)[]} period
 * @property {Labels} labels
 * @property {string} column
 * @property {?number} value
 * @property {?number} [earlier]
 * @property {boolean} isOpen
 */

/**
 * @param {Panel} data
 * @returns {Cell[][]}
 */
export function summaryRows(data) {
  const { columns, groups, is_open: isOpen, more } = data.summary;
  const all = groups.flatMap(({ labels, values, previous }) =>
    columns.map(({ column, from, to }, i) => {
      return { period: [from, to], labels, column, value: values[i], earlier: previous[i], isOpen };
    }),
  );
  return rows(all, data, more);
}

/**
 * @param {Panel & Lines} data
 * @param {(start: number) => number[]} bounds The period of a step's value.
 * @param {number} from The start of the time range. A chart also has the step before it.
 * @returns {Cell[][]}
 */
export function lineRows(data, bounds, from) {
  const closed = data.starts.length;
  const all = [...data.starts, ...data.open].flatMap((start, i) => {
    const [period, isOpen] = [bounds(start), i >= closed];
    if (period[1] <= from) return [];
    return data.groups.map(({ labels, column, values, open, previous }) => {
      const value = isOpen ? open[i - closed] : values[i];
      return { period, labels, column, value, earlier: previous?.[i], isOpen };
    });
  });
  const known = all.filter(({ value, earlier }) => value != null || earlier != null);
  return rows(known, data, data.more);
}

/**
 * @param {Value[]} values
 * @param {Panel} data
 * @param {number} more
 * @returns {Cell[][]}
 */
function rows(values, data, more) {
  const names = Object.keys(values[0]?.labels ?? {});
  const isCompared = values.some(({ earlier }) => earlier != null);
  const notes = [...caveats(data), ...(more ? [`smaller groups left out: ${more}`] : [])];
  return [
    ['from', 'to', ...names, 'column', 'value', ...(isCompared ? ['earlier'] : []), 'note'],
    ...values.map(({ period, labels, column, value, earlier, isOpen }) => [
      ...period.map((time) => (time == null ? null : new Date(time).toJSON())),
      // Labels have no types, and a negative number must not be escaped as a formula.
      ...Object.values(labels).map((it) => (/^-\d/.test(it) && `${+it}` === it ? +it : it)),
      column,
      denoised(value),
      ...(isCompared ? [denoised(earlier)] : []),
      [...(isOpen ? ['so far'] : []), ...notes].join(' · ') || null,
    ]),
  ];
}
