// Turns the response of the route `panel` into the lines of a chart.

import { now } from '../live.js';

/** @typedef {(?number)[]} Values */
/** @typedef {{ name: string, labels: Record<string, string>, values: Values, open: Values }} Group */
/** @typedef {Group & { column: string, merged: ?string, previous?: Values, isUnjudged: boolean, isRest?: boolean, total: ?Total }} Line */
/** @typedef {{ merged: string, caveat: ?string, value: ?number }} Total The value for the whole time range. */

/**
 * @typedef {object} Series One column.
 * @property {string} column
 * @property {?string} merged
 * @property {number[]} starts
 * @property {number[]} open
 * @property {Group[]} groups
 * @property {Values[]} previous
 * @property {?{ merged: string, caveat: ?string, from: number, values: Values }} [totals]
 * @property {number[][]} [periods]
 * @property {number} step
 * @property {?number} window
 * @property {?number} watermark
 * @property {number} more
 */

/** @typedef {{ series: Series[], rule?: object, firing?: { from: number, to: number }[] }} Panel */
/** @typedef {Omit<Series, 'groups' | 'periods'> & Panel & { groups: Line[], periods: Map<number, number[] | undefined> }} Lines */

/**
 * A panel as one chart, with a line for each group and column. Rules mark the first column.
 * @param {Panel} data
 * @returns {Lines}
 */
export function linesOf(data) {
  const { series } = data;
  const open = [...new Set(series.flatMap((each) => each.open))].sort((a, b) => a - b);
  /** @type {(each: Series, i: number) => Line} */
  const line = (each, i) => {
    const group = each.groups[i];
    const hasLabels = Object.keys(group.labels).length > 0;
    const name = group.name || (hasLabels ? '(empty)' : 'all');
    // The filter above an alert's chart names its only group.
    const isNamed = hasLabels && !(data.rule && each.groups.length === 1);
    const names = series.length === 1 ? [name] : isNamed ? [name, each.column] : [each.column];
    return {
      ...group,
      name: names.join(' · '),
      column: each.column,
      merged: each.merged,
      open: open.map((start) => group.open[each.open.indexOf(start)] ?? null),
      previous: each.previous[i],
      total: each.totals ? { ...each.totals, value: each.totals.values[i] } : null,
      isUnjudged: each !== series[0],
    };
  };
  const groups = series[0].groups.flatMap((_, i) => series.map((each) => line(each, i)));
  // A fixed range may end in the future.
  const firing = data.firing?.map((span) => ({ ...span, to: Math.min(span.to, Math.max(span.from, now())) }));
  const periods = series.flatMap((each) =>
    [...each.starts, ...each.open].map((start, i) => /** @type {const} */ ([start, each.periods?.[i]])),
  );
  return { ...series[0], ...data, open, groups, firing, periods: new Map(periods) };
}

/**
 * Adds a line for the groups that a stack leaves out, so that its top is the total.
 * @param {Lines} lines Of one column.
 * @param {Lines} all The same with all groups combined.
 * @returns {Lines}
 */
export function withRest(lines, all) {
  const [total] = all.groups;
  if (!total || all.step !== lines.step || lines.series.length > 1) return lines;
  /** @type {(key: 'values' | 'open', starts: 'starts' | 'open') => Values} */
  const rest = (key, starts) =>
    lines[starts].map((start, i) => {
      const whole = total[key][all[starts].indexOf(start)];
      return whole == null ? null : lines.groups.reduce((left, group) => left - (group[key][i] ?? 0), whole);
    });
  const line = { ...total, name: 'others', values: rest('values', 'starts'), open: rest('open', 'open'), previous: undefined, isRest: true };
  const sum = total.total?.merged === 'sum' ? total.total.value : null;
  line.total = total.total && { ...total.total, value: sum && lines.groups.reduce((left, group) => left - (group.total?.value ?? 0), sum) };
  return { ...lines, groups: [...lines.groups, line] };
}

/**
 * On a long range, a step has the sum of several windows. This divides it by their number, so that
 * a line has the same unit at every range.
 * @param {Lines} lines
 * @param {number} from The start of the time range.
 * @returns {Lines}
 */
export function perWindow(lines, from) {
  const { window, step, watermark } = lines;
  if (!window) return lines;
  // The topic's results may begin within a step, and an open step ends at the watermark.
  const first = lines.series.find((each) => each.totals)?.totals?.from ?? from;
  const begin = first > from + 2 * window ? first : -Infinity;
  /** @type {(values: Values, starts: number[], end: number) => Values} */
  const means = (values, starts, end) =>
    values.map((value, i) => {
      const length = Math.min(starts[i] + step, end) - Math.max(starts[i], begin);
      return value && value / Math.max(1, Math.floor(length / window));
    });
  const groups = lines.groups.map((line) => {
    if (line.merged !== 'sum') return line;
    const [values, open] = [means(line.values, lines.starts, Infinity), means(line.open, lines.open, watermark ?? now())];
    return { ...line, values, open, previous: line.previous?.map((value) => value && value / (step / window)) };
  });
  return { ...lines, groups };
}
