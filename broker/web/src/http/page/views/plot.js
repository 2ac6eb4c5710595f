// The rows of a windowed query as a chart: one column at a time, with a line for each group.

import { windowChart } from '../chart.js';
import { seriesToken } from '../colours.js';
import { h, text } from '../dom.js';
import { Numeral, numberOf, textOf } from '../exact.js';
import { moment, period, plural, short } from '../format.js';

/** @typedef {import('../exact.js').Value} Value */
/** @typedef {{ node: HTMLElement, draw: () => void, destroy: () => void }} ResultChart */
/** @typedef {{ name: string, rows: Map<number, Value[]> }} Group Its rows by window start. */

/** There are as many series colours. */
const GROUPS_MAX = 5;
/** Sessions have no step, so each is drawn this share of the period wide. */
const SESSION_SHARE = 1 / 400;

/**
 * @param {import('./outcome.js').Result} result
 * @returns {?ResultChart} Null if a chart cannot show these rows. Call `draw` once it is attached.
 */
export function resultChart({ columns, rows, windows }) {
  if (!windows) return null;
  const isValue = (/** @type {string} */ name, /** @type {number} */ i) =>
    !windows.groups.includes(name) &&
    !/^window_(start|end|time)$/.test(name) &&
    rows.some((row) => row[i] instanceof Numeral);
  const names = columns.filter(isValue);
  const groups = groupsOf(columns, rows, windows);
  if (!names.length || !groups) return null;
  const { starts, step } = timeline(windows);
  const whole = [starts[0], starts[starts.length - 1] + step];

  const plot = h('div', {
    class: 'plot',
    tabindex: 0,
    role: 'application',
    'aria-label': 'Chart of the result. Arrow keys move by windows.',
    onkeydown,
  });
  const when = h('p', { class: 'when' });
  const legend = h('ol', { class: 'legend' });
  const smaller = groups.length - GROUPS_MAX;
  const more =
    smaller > 0 && h('p', { class: 'quiet' }, `${plural(smaller, 'smaller group')} in the rows`);
  const buttons = names.map((name) => h('button', { onclick: () => draw(name) }, name));
  /** @type {?ReturnType<typeof windowChart>} */
  let chart = null;

  /** @param {KeyboardEvent} event */
  function onkeydown(event) {
    const by = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
    if (!by) return;
    chart?.step(by);
    event.preventDefault();
  }

  /** @param {string} name */
  function draw(name) {
    const lines = largest(groups ?? [], starts, columns.indexOf(name));
    const data = { starts, open: [], step, groups: lines };
    const values = lines.map(() => h('span', { class: 'value' }));
    const showValues = (/** @type {?number} */ start) => {
      const at = start == null ? starts.length - 1 : starts.indexOf(start);
      text(when, windows?.step_ms ? period(starts[at], starts[at] + step) : moment(starts[at]));
      lines.forEach((line, i) => text(values[i], short(line.values[at])));
    };
    const zoom = (/** @type {?number} */ from, /** @type {?number} */ to) =>
      chart?.draw(data, from ?? whole[0], to ?? whole[1]);
    const entry = (/** @type {{ name: string }} */ line, /** @type {number} */ i) =>
      h(
        'li',
        { onpointerenter: () => chart?.focus(i), onpointerleave: () => chart?.focus(null) },
        h('i', { class: 'swatch', style: { background: `var(--${seriesToken(i)})` } }),
        h('span', { class: 'name', title: line.name }, line.name || 'all'),
        values[i],
      );

    buttons.forEach((button, i) => (button.ariaPressed = String(names[i] === name)));
    legend.replaceChildren(...lines.map(entry));
    chart?.destroy();
    // The chart ignores new data until the mouse button that selects the range is released.
    const onZoom = (/** @type {?number} */ from, /** @type {?number} */ to) =>
      setTimeout(zoom, 0, from, to);
    chart = windowChart(plot, { format: short, onZoom, onHover: showValues, onPick: null });
    zoom(null, null);
    showValues(null);
  }

  return {
    node: h(
      'div',
      { class: 'result-chart' },
      h('div', { class: 'choices', role: 'group', 'aria-label': 'Column' }, buttons),
      h('div', { class: 'result' }, plot, h('div', { class: 'beside' }, when, legend, more)),
    ),
    draw: () => draw(names[0]),
    destroy: () => chart?.destroy(),
  };
}

/**
 * @param {string[]} columns
 * @param {Value[][]} rows
 * @param {import('./outcome.js').Windows} windows
 * @returns {?Group[]} Null if a group has several rows in one window, of which a line would hide some.
 */
function groupsOf(columns, rows, windows) {
  const places = windows.groups.map((name) => columns.indexOf(name)).filter((place) => place >= 0);
  /** @type {Map<string, Group>} */
  const groups = new Map();
  for (const [i, row] of rows.entries()) {
    const labels = places.map((place) => textOf(row[place]));
    const key = JSON.stringify(labels);
    const group = groups.get(key) ?? { name: labels.join(' · '), rows: new Map() };
    if (group.rows.has(windows.starts[i])) return null;
    group.rows.set(windows.starts[i], row);
    groups.set(key, group);
  }
  return [...groups.values()];
}

/**
 * The window starts in order, with an empty step in each gap so that no line bridges it.
 * @param {import('./outcome.js').Windows} windows
 * @returns {{ starts: number[], step: number }}
 */
function timeline(windows) {
  const known = [...new Set(windows.starts)].sort((a, b) => a - b);
  const step =
    windows.step_ms ?? Math.max(1000, (known[known.length - 1] - known[0]) * SESSION_SHARE);
  const starts = known.flatMap((start, i) =>
    known[i + 1] > start + step ? [start, start + step] : [start],
  );
  return { starts, step };
}

/**
 * @param {Group[]} groups
 * @param {number[]} starts
 * @param {number} column
 * @returns {{ name: string, values: (?number)[], open: never[] }[]}
 */
function largest(groups, starts, column) {
  const valueOf = (/** @type {Value[] | undefined} */ row) => (row ? numberOf(row[column]) : null);
  const sized = groups.map((group) => ({
    ...group,
    size: [...group.rows.values()].reduce((sum, row) => sum + Math.abs(valueOf(row) ?? 0), 0),
  }));
  return sized
    .sort((a, b) => b.size - a.size)
    .slice(0, GROUPS_MAX)
    .map(({ name, rows }) => ({
      name,
      values: starts.map((start) => valueOf(rows.get(start))),
      open: [],
    }));
}
