// Charts with one value for each group and column: figures, tables and bars.

import { content, h, keyed, live, s, text } from '../dom.js';
import { denoised, isSameDay, minute, moment, period, plural, unrounded } from '../format.js';
import { change, formatOf } from '../units.js';
import { lossNotes } from '../losses.js';

/** @typedef {import('./board-text.js').Chart} Chart */
/** @typedef {import('../units.js').Format} Format */
/** @typedef {Record<string, string>} Labels */

/**
 * @typedef {object} Column
 * @property {string} column
 * @property {'sum' | 'min' | 'max' | 'mean' | 'last'} merged
 * @property {?string} [caveat] What the value is, unless it is the query's.
 * @property {?number} from
 * @property {?number} to
 */

/** @typedef {{ name: string, labels: Labels, values: (?number)[], previous: (?number)[] }} Group */

/**
 * @typedef {object} Summary
 * @property {Column[]} columns
 * @property {Group[]} groups
 * @property {number} more
 * @property {boolean} is_open
 * @property {boolean} is_partial
 */

/**
 * @typedef {object} Series
 * @property {string} column
 * @property {?string} [caveat]
 * @property {{ values: (?number)[] }[]} groups
 * @property {(?number)[][]} previous
 */

/**
 * @typedef {object} Panel The response of the route `panel`.
 * @property {Summary} summary
 * @property {Series[]} series
 * @property {?number} [since] Of lines: older results are left out.
 * @property {boolean} is_combined
 * @property {boolean} has_having
 * @property {boolean} lacks_groups
 * @property {boolean} has_emptied_partition
 * @property {import('../losses.js').Mark[]} [incomplete]
 */

/**
 * @typedef {object} View
 * @property {Chart} chart
 * @property {(labels: Labels, column: string) => string} linkTo The job's view of a group.
 */

export const WORDS = { sum: 'total', min: 'lowest', max: 'highest', mean: 'overall', last: 'latest' };

/**
 * Fills the body of a panel.
 * @param {HTMLElement} node
 * @param {View} view
 * @returns {(data: Panel) => void}
 */
export function values(node, view) {
  const body = h('div', { class: 'shown' });
  const caption = h('p', { class: 'quiet caption' });
  const { type, compare } = view.chart;
  const draw = (type === 'table' ? table : type === 'bars' ? bars : figures)(body, view);
  node.append(body, caption);
  return (data) => {
    const { summary } = data;
    body.hidden = !summary.groups.length;
    draw(data);
    // A wall shrinks the rows until all fit.
    node.style.setProperty('--rows', String(type === 'bars' ? summary.groups.length * summary.columns.length : summary.groups.length + 1));
    const isCompared = summary.groups.some(({ previous }) => previous.some((it) => it != null));
    const comparison = isCompared ? `against ${compare} earlier` : `no values of ${compare} earlier`;
    const notes = summary.groups.length
      ? [when(summary, view.chart), compare && comparison, summary.more && plural(summary.more, 'smaller group')]
      : [!data.lacks_groups && 'No results in this time range'];
    text(caption, [...notes, ...caveats(data)].filter(Boolean).join(' · '));
  };
}

/**
 * How the values of a panel differ from those of the job's query.
 * @param {Panel} data
 * @returns {string[]}
 */
export function caveats(data) {
  const columns = data.summary?.columns ?? data.series;
  const inexact = byColumn(columns, columns.map(({ caveat }) => caveat));
  const cut = data.since == null ? [] : [`too many results before ${moment(data.since)}`];
  return [...inexact, ...cut, ...omissions(data)];
}

/**
 * @param {{ column: string }[]} columns
 * @param {(?string | undefined)[]} remarks One for each column.
 * @returns {string[]} Each remark once, with the names of its columns unless it is true of all.
 */
function byColumn(columns, remarks) {
  return [...new Set(remarks.flatMap((remark) => remark ?? []))].map((remark) => {
    const names = columns.filter((_, i) => remarks[i] === remark).map(({ column }) => column);
    return names.length < columns.length ? `${names.join(', ')}: ${remark}` : remark;
  });
}

/**
 * What the values of a panel lack.
 * @param {Panel} data
 * @returns {string[]}
 */
function omissions({ is_combined, has_having, lacks_groups, has_emptied_partition, incomplete = [] }) {
  const lost = has_emptied_partition ? ['without a partition whose results were all deleted'] : [];
  lost.push(...lossNotes(incomplete));
  if (!lacks_groups) return has_having ? ['only groups that pass HAVING', ...lost] : lost;
  return [is_combined ? 'too many groups to add up' : 'too many groups: larger ones may be missing', ...lost];
}

/**
 * The time that the values cover.
 * @param {Summary} summary
 * @param {Chart} chart
 * @returns {string}
 */
function when({ columns, is_open, is_partial }, chart) {
  const words = columns.map(({ merged, from, to }) => {
    if (from == null || to == null) return 'current rows';
    const isCoarse = to - from >= 300_000 || (from % 60_000 === 0 && to % 60_000 === 0);
    const times = isCoarse && isSameDay(from, to) ? `${moment(from, minute)} – ${minute(to)}` : period(from, to);
    if (is_open) return `since ${moment(from, minute)}, so far`;
    const isCut = is_partial && merged !== 'last';
    return `${WORDS[merged]}, ${times}${isCut ? ' (nothing older)' : ''}`;
  });
  const what = !chart.title && chart.type !== 'table' && columns.length === 1 ? `${columns[0].column}, ` : '';
  return what + (chart.type === 'table' ? [...new Set(words)] : byColumn(columns, words)).join(' · ');
}

/**
 * @typedef {object} Cell One value, as text.
 * @property {string} key
 * @property {string} name Its group and its column, as far as the panel has several.
 * @property {string} href
 * @property {string} value
 * @property {string} exact
 * @property {string} change
 * @property {string} previous
 * @property {Group} group
 * @property {number} at The position of its column.
 */

/**
 * @param {Summary} summary
 * @param {View} view
 * @returns {Cell[][]} The cells of each group.
 */
function cellsOf({ columns, groups }, { chart, linkTo }) {
  const formats = columns.map(({ column }) => formatOf(column, chart, true));
  return groups.map((group) =>
    columns.map(({ column }, at) => {
      const [value, previous] = [group.values[at], group.previous[at]];
      const hasLabels = Object.keys(group.labels).length > 0;
      const names = [...(hasLabels ? [group.name || '(empty)'] : []), ...(columns.length > 1 ? [column] : [])];
      return {
        key: JSON.stringify([group.labels, column]),
        name: names.join(' · '),
        href: linkTo(group.labels, column),
        value: formats[at](value),
        exact: unrounded(formats[at], denoised(value)),
        change: change(value, previous, formats[at]),
        previous: previous == null ? '' : formats[at](previous),
        group,
        at,
      };
    }),
  );
}

/** @type {(cell: Cell) => string} */
const keyOf = (cell) => cell.key;

/** @typedef {(body: HTMLElement, view: View) => (data: Panel) => void} Drawer */

/** @type {Drawer} */
function figures(body, view) {
  const list = h('ul', { class: 'numbers' });
  const trend = h('div', { class: 'trend' });
  body.append(list, trend);
  const make = () => {
    const [name, value, delta] = [h('a', { class: 'quiet' }), h('strong', {}), h('span', {})];
    const link = h('a', {}, value);
    return live(h('li', {}, name, h('p', {}, link, delta)), (/** @type {Cell} */ cell) => {
      link.href = cell.href;
      Object.assign(text(name, cell.name), { href: cell.href, hidden: !cell.name });
      text(value, cell.value).title = cell.exact;
      text(delta, cell.change).title = cell.previous && `from ${cell.previous}`;
    });
  };
  return ({ summary, series: [series] }) => {
    keyed(list, cellsOf(summary, view).flat(), keyOf, make);
    const lines = [series?.groups[0]?.values ?? [], series?.previous[0] ?? []];
    trend.hidden = !series;
    trend.title = series?.caveat ?? '';
    content(trend, lines, sparkline);
  };
}

/**
 * A line and its earlier counterpart, on a scale that has the zero.
 * @param {(?number)[][]} lines
 * @returns {SVGElement}
 */
function sparkline([now, earlier]) {
  const known = [0, ...now, ...earlier].filter((value) => value != null);
  const [low, high] = [Math.min(...known), Math.max(...known)];
  /** @param {(?number)[]} line */
  const path = (line) =>
    line
      .map((value, i) => {
        if (value == null) return '';
        const [x, y] = [i / Math.max(1, line.length - 1), (high - value) / (high - low || 1)];
        return `${line[i - 1] == null ? 'M' : 'L'}${x.toFixed(3)} ${(high === low ? 1 : y).toFixed(3)}`;
      })
      .join('');
  return s(
    'svg',
    { viewBox: '0 0 1 1', preserveAspectRatio: 'none', 'aria-hidden': 'true' },
    s('path', { class: 'earlier', d: path(earlier) }),
    s('path', { d: path(now) }),
  );
}

/** @type {Drawer} */
function bars(body, view) {
  const list = h('ol', { class: 'bars' });
  body.append(list);
  /** @type {(cell: Cell, value: number) => number} The place of a value, from 0 to 100. */
  let scale = () => 0;
  const make = () => {
    const [name, value, delta] = [h('a', {}), h('span', { class: 'n' }), h('small', { class: 'n' })];
    const [bar, mark] = [h('i', {}), h('b', {})];
    const row = h('li', {}, name, h('div', { class: 'track' }, bar, mark), value, delta);
    return live(row, (/** @type {Cell} */ cell) => {
      const ends = [scale(cell, 0), scale(cell, cell.group.values[cell.at] ?? 0)];
      const previous = cell.group.previous[cell.at];
      Object.assign(text(name, cell.name || 'all'), { href: cell.href, title: cell.name });
      bar.style.left = `${Math.min(...ends)}%`;
      bar.style.width = `${Math.abs(ends[1] - ends[0])}%`;
      bar.style.background = `var(--series-${cell.at + 1})`;
      mark.hidden = previous == null;
      mark.style.left = `${scale(cell, previous ?? 0)}%`;
      text(value, cell.value).title = cell.exact;
      text(delta, cell.change).title = cell.previous && `from ${cell.previous}`;
    });
  };
  return ({ summary }) => {
    // Columns share a scale if their values look alike, which is if they have the same unit.
    const units = summary.columns.map(({ column }) => formatOf(column, view.chart)(1));
    const extents = units.map((unit) => {
      const all = summary.groups.flatMap((group) => [group.values, group.previous]);
      const known = all.flatMap((row) => row.map((it, at) => (units[at] === unit && it) || 0));
      return [Math.min(0, ...known), Math.max(0, ...known)];
    });
    scale = ({ at }, value) => (100 * (value - extents[at][0])) / (extents[at][1] - extents[at][0] || 1);
    keyed(list, cellsOf(summary, view).flat(), keyOf, make);
  };
}

/** @type {Drawer} */
function table(body, view) {
  const [head, rows] = [h('tr', {}), h('tbody', {})];
  body.append(h('section', { class: 'scroll', tabindex: 0 }, h('table', {}, h('thead', {}, head), rows)));
  /** @param {Cell[]} first */
  const make = (first) => {
    const labels = Object.values(first[0].group.labels).map((it) => h('a', {}, it || '(empty)'));
    const cells = first.map(() => [h('span', {}), h('small', { hidden: !view.chart.compare })]);
    const row = h(
      'tr',
      {},
      labels.map((label) => h('td', {}, label)),
      cells.map((parts) => h('td', { class: 'n' }, parts)),
    );
    return live(row, (/** @type {Cell[]} */ now) => {
      for (const label of labels) label.href = now[0].href;
      now.forEach((cell, at) => {
        text(cells[at][0], cell.value).title = cell.exact;
        text(cells[at][1], cell.change).title = cell.previous && `from ${cell.previous}`;
      });
    });
  };
  return ({ summary }) => {
    const isMixed = new Set(summary.columns.map(({ merged }) => merged)).size > 1;
    const names = Object.keys(summary.groups[0]?.labels ?? {});
    const titles = summary.columns.map(({ column, merged }) => [column, isMixed ? WORDS[merged] : '']);
    content(head, [names, titles], () => [
      ...names.map((name) => h('th', { scope: 'col' }, name)),
      ...titles.map(([name, word]) => h('th', { scope: 'col', class: 'n' }, name, h('small', {}, word))),
    ]);
    keyed(rows, cellsOf(summary, view), (/** @type {Cell[]} */ row) => row.map(keyOf).join(), make);
  };
}
