// The result of a query: its summary, then its rows or a chart. A partial result must look partial.

import { csvButton } from '../csv.js';
import { flag, h, icon, text, withHelp } from '../dom.js';
import { Numeral, parseExactly, textOf } from '../exact.js';
import { number, period, plural } from '../format.js';
import { resultChart } from './plot.js';

/** @typedef {import('../exact.js').Value} Value */

/**
 * @typedef {object} Summary
 * @property {string} text
 * @property {number} records
 * @property {number} rows
 * @property {number} unreadable
 * @property {number} late
 * @property {?('rows' | 'bytes' | 'time' | 'memory')} limit The limit that ended the query.
 * @property {{ from: number, to: number }} [covered] The period that is complete despite it.
 */

/** @typedef {{ starts: number[], step_ms: ?number, groups: string[] }} Windows */

/**
 * @typedef {object} Result
 * @property {string[]} columns
 * @property {Value[][]} rows
 * @property {?Windows} windows
 * @property {Summary} summary
 * @property {string[]} warnings
 */

/**
 * @typedef {object} Outcome
 * @property {HTMLElement} node
 * @property {(words: string) => void} say
 * @property {(read: string) => void} wait `read` names the period, such as "All records".
 * @property {(result: Result, read: string, finder: Finder) => void} show
 * @property {(title: string, reason: string) => void} fail
 * @property {(isOutdated: boolean) => void} outdate
 * @property {() => void} clear
 */

/** @typedef {(column: string) => ?((literal: string) => void)} Finder Runs the query for a value. */

/** A click on a longer text unfolds its row. */
const FINDABLE_CHARS_MAX = 64;
/** Rows are added to the table in portions, because 10,000 at once would block the page. */
const PORTION = 200;
const LIMITS = {
  rows: 'row limit',
  bytes: 'scan limit',
  time: 'time limit',
  memory: 'memory limit',
};

/**
 * @param {string} json
 * @returns {Result}
 */
export const parseResult = (json) => ({ ...JSON.parse(json), rows: parseExactly(json).rows });

/** @returns {Outcome} */
export function outcome() {
  const summary = h('div', { class: 'summary', role: 'status' });
  const outdated = h('small', { hidden: true }, ' The query has changed since; run it again.');
  const body = h('div', { class: 'body' });
  const node = h('section', { class: 'outcome', 'aria-label': 'Result' }, summary, body);
  /** @type {?import('./plot.js').ResultChart} */
  let chart = null;

  /**
   * @param {string} state
   * @param {HTMLElement[]} lines
   */
  function enter(state, ...lines) {
    chart?.destroy();
    chart = null;
    node.dataset.state = state;
    summary.replaceChildren(...lines);
    body.replaceChildren();
  }

  /** @type {Outcome['show']} */
  function show(result, read, finder) {
    const { limit, covered, unreadable, text: details } = result.summary;
    const scope = covered ? `Covers ${period(covered.from, covered.to)}` : read;
    const rows = plural(result.rows.length, 'row');
    const title = limit
      ? h('b', {}, icon('pending'), ` Incomplete: the ${LIMITS[limit] ?? 'limit'} ended the query.`)
      : h('b', {}, result.rows.length ? `${rows}.` : 'No rows.');
    enter(
      limit ? 'cut' : 'done',
      h('p', { class: 'lead' }, title, outdated),
      h('p', { class: unreadable ? 'trouble' : 'quiet' }, `${scope}. ${details}`),
      ...result.warnings.map((warning) => h('p', { class: 'trouble' }, withHelp(warning))),
    );
    if (!result.rows.length) return;
    chart = resultChart(result);
    if (chart) body.append(...alternatives({ Chart: chart.node, Rows: table(result, finder) }));
    else body.append(table(result, finder));
    const name = limit ? 'query-incomplete' : 'query';
    body.append(csvButton(name, () => [result.columns, ...result.rows], 'CSV'));
    chart?.draw();
  }

  return {
    node,
    show,
    say: (words) => enter('idle', h('p', { class: 'quiet' }, words)),
    wait: (read) =>
      enter('running', h('p', { class: 'lead' }, 'Running…'), h('p', { class: 'quiet' }, read)),
    fail: (title, reason) =>
      enter('failed', h('p', { class: 'lead' }, h('b', {}, title)), h('p', {}, withHelp(reason))),
    outdate(isOutdated) {
      outdated.hidden = !isOutdated;
      flag(node, 'data-outdated', isOutdated);
    },
    clear: () => enter('idle'),
  };
}

/**
 * @param {Record<string, HTMLElement>} views By name. The first one is shown.
 * @returns {HTMLElement[]} The buttons that choose a view, and the views.
 */
function alternatives(views) {
  const buttons = Object.keys(views).map((name) =>
    h('button', { onclick: () => choose(name) }, name),
  );
  /** @param {string} chosen */
  function choose(chosen) {
    Object.entries(views).forEach(([name, view], i) => {
      view.hidden = name !== chosen;
      buttons[i].ariaPressed = String(name === chosen);
    });
  }
  choose(Object.keys(views)[0]);
  const choices = h('div', { class: 'choices', role: 'group', 'aria-label': 'Show as' }, buttons);
  return [choices, ...Object.values(views)];
}

/**
 * @param {Value} value
 * @returns {?string} Its SQL literal, if it may identify records.
 */
function literalOf(value) {
  if (value instanceof Numeral) return /^-?\d+$/.test(value.text) ? value.text : null;
  const isShort = typeof value === 'string' && value.length <= FINDABLE_CHARS_MAX;
  return isShort ? `'${value.replaceAll("'", "''")}'` : null;
}

/**
 * @param {Result} result
 * @param {Finder} finder
 * @returns {HTMLElement}
 */
function table({ columns, rows, summary }, finder) {
  const finds = columns.map(finder);
  const classes = columns.map((_, i) =>
    rows.some((row) => row[i] instanceof Numeral) ? 'n' : null,
  );
  const head = h(
    'tr',
    {},
    columns.map((name, i) => h('th', { class: classes[i] }, name)),
  );
  const body = h('tbody', {});
  const count = h('span', {});
  const more = h('button', { class: 'plain', onclick: extend }, 'Show more');
  const rest = h('p', { class: 'quiet' }, count, ' ', more);

  /** @param {Value[]} row */
  function line(row) {
    const cells = row.map((value, i) => {
      const [find, literal] = [finds[i], literalOf(value)];
      const onclick = () => literal && getSelection()?.isCollapsed && find?.(literal);
      const finding = find && literal ? { 'data-findable': true, title: 'Find the records with this value', onclick } : {};
      return h('td', { class: classes[i], ...finding }, value == null ? h('small', {}, 'NULL') : textOf(value));
    });
    const unfold = () => getSelection()?.isCollapsed && node.toggleAttribute('data-unfolded');
    const node = h('tr', { onclick: unfold }, cells);
    return node;
  }

  function extend() {
    const shown = body.children.length;
    body.append(...rows.slice(shown, shown + Math.max(PORTION, shown)).map(line));
    text(count, `Showing ${number(body.children.length)} of ${plural(rows.length, 'row')}.`);
    rest.hidden = body.children.length === rows.length;
  }

  extend();
  const scroller = h(
    'section',
    { class: 'scroll', tabindex: 0, 'aria-label': 'Rows' },
    h('table', {}, h('thead', {}, head), body),
  );
  const cut =
    summary.limit && h('p', { class: 'trouble' }, 'Rows may be missing, and totals may be wrong.');
  return h('div', { class: 'rows' }, scroller, rest, cut);
}
