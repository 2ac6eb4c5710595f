// The current rows of a table, in the order of their keys.

import { content, h, text } from '../dom.js';
import { number, plural } from '../format.js';
import { api, refresh } from '../live.js';
import { command, part, quoted } from '../part.js';
import { boundTo, parameter } from '../state.js';

const ROWS_MAX = 100;

/** @typedef {Record<string, unknown>} Row */
/** @typedef {{ total: ?number, results: Row[], next: ?string }} Page */

/**
 * @param {string} topic
 * @param {{ on: Function }} context
 * @returns {HTMLElement}
 */
export function currentRows(topic, { on }) {
  let match = '';
  /** If the rows do not fit into the broker's memory, each request scans the log. */
  let isHeld = false;
  const load = () => ((isHeld = false), refresh());
  const search = h('input', {
    type: 'search',
    placeholder: 'Filter by key',
    'aria-label': 'Filter rows',
    ...boundTo('key'),
  });
  function request() {
    if (match !== parameter('key')) [match, isHeld] = [parameter('key'), false];
    return isHeld ? null : api(['topics', topic, 'results'], { limit: ROWS_MAX, match });
  }

  /** @param {HTMLElement} node */
  function make(node) {
    const note = h('span', {});
    const reload = h('button', { class: 'plain', onclick: load }, 'Reload');
    const table = h('table', {});
    node.append(h('p', { class: 'quiet' }, note, ' ', reload), h('section', { class: 'scroll', tabindex: 0, 'aria-label': 'Rows' }, table));
    return (/** @type {Page} */ page) => {
      text(note, summary(page, match));
      // A selection survives only while its nodes do.
      if (!isSelected(table)) content(table, page.results, cells);
      reload.hidden = page.total != null;
      if (page.total == null && !isHeld) ((isHeld = true), queueMicrotask(refresh));
    };
  }

  return h(
    'section',
    { class: 'rows' },
    h('div', { class: 'tail-head' }, h('h2', {}, 'Current rows'), search),
    part(on, request, make),
    command(`streamgauge topic rows ${quoted(topic)}`),
  );
}

/**
 * @param {Page} page
 * @param {string} match
 */
function summary({ total, results }, match) {
  if (total == null) return 'The table is too large to follow: these rows do not update.';
  if (!total) return match ? 'No key has this text.' : 'The table has no rows.';
  return total > results.length ? `The first ${number(results.length)} of ${plural(total, 'row')}.` : `${plural(total, 'row')}.`;
}

/** @param {HTMLElement} node */
function isSelected(node) {
  const selection = getSelection();
  return !!selection && !selection.isCollapsed && node.contains(selection.anchorNode);
}

/**
 * @param {Row[]} rows
 * @returns {HTMLElement[]} The head and the body of a table.
 */
function cells(rows) {
  const names = [...new Set(rows.flatMap(Object.keys))];
  const classes = names.map((name) => (rows.some((row) => typeof row[name] === 'number') ? 'n' : null));
  const line = (/** @type {Row} */ row) => h('tr', {}, names.map((name, i) => h('td', { class: classes[i] }, cell(row[name]))));
  return [
    h('thead', {}, h('tr', {}, names.map((name, i) => h('th', { class: classes[i] }, name)))),
    h('tbody', {}, rows.map(line)),
  ];
}

/** @param {unknown} value */
function cell(value) {
  if (value == null) return '–';
  // JSON.parse has rounded an integer of this size.
  if (Number.isInteger(value) && !Number.isSafeInteger(value)) return `≈ ${value}`;
  return typeof value === 'string' ? value : JSON.stringify(value);
}
