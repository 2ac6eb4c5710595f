// Tells the reader of an empty chart where its results are, and offers to go there.

import { h, text } from '../dom.js';
import { period } from '../format.js';
import { api, get } from '../live.js';
import { debounced, repeat } from '../request.js';
import { range, zoom } from '../state.js';

/** @typedef {{ from: number, to: number }} Period */
/** @typedef {{ match: string, groups: [string, string][] }} Filter `groups` has parameters. */

/**
 * @typedef {object} Chart
 * @property {number} step
 * @property {number[]} starts
 * @property {number[]} open
 * @property {{ values: ?number[], open: ?number[] }[]} groups
 */

/** The range that the button selects has at most this many windows, unless it was longer. */
const WINDOWS_MAX = 60;
/** The share of that range which is added before it. It ends with the newest result. */
const MARGIN = 0.1;

/**
 * A notice to lay over a plot. It requests results only while the chart is empty.
 * @param {{ topic: string, is_table?: boolean }} topic
 * @returns {{ node: HTMLElement, update: (isEmpty: boolean, filter: Filter) => void, stop: () => void }}
 */
export function outsideNotice({ topic, is_table }) {
  const words = h('p', {});
  const go = h('button', { onclick: goThere }, 'Go to the results');
  const node = h('div', { class: 'outside', role: 'status', hidden: true }, words, go);
  // The chart reports the broker's errors, so the notice only withdraws.
  const search = debounced((signal) => repeat(() => find(signal), signal), stop);
  /** @type {?Filter} The group filter of the running search. */
  let sought = null;
  /** @type {?{ oldest: Period, newest: Period }} The first and the last window with a result. */
  let extent = null;
  let hasRows = false;

  /** @param {AbortSignal} signal */
  async function find(signal) {
    const match = sought?.match;
    const route = is_table
      ? api(['topics', topic, 'results'], { match, limit: 1 })
      : api(['topics', topic, 'extent'], { match });
    const groups = new URLSearchParams(sought?.groups);
    const found = await get(`${route}${route.includes('?') ? '&' : '?'}${groups}`);
    if (signal.aborted) return;
    hasRows = found.results?.length > 0;
    extent = found.newest ? found : null;
    draw();
  }

  function draw() {
    const { from, to } = range();
    const isOutside = !!extent && (extent.newest.to <= from || extent.newest.to > to);
    node.hidden = !isOutside && !hasRows;
    if (node.hidden) return;
    const where = extent
      ? `There are results for ${period(extent.oldest.from, extent.newest.to)}.`
      : 'The table has rows now.';
    text(words, `No results in this time range. ${where}`);
  }

  async function goThere() {
    // Results may have arrived since the last search. If this one fails, that extent will do.
    await find(new AbortController().signal).catch(() => {});
    if (!extent) return zoom(null);
    const { oldest, newest } = extent;
    const shown = range();
    const length = Math.max(shown.to - shown.from, WINDOWS_MAX * (newest.to - newest.from));
    const from = Math.max(oldest.from, newest.to - length);
    const margin = (newest.to - from) * MARGIN;
    zoom(Math.max(1, from - margin), newest.to);
  }

  function stop() {
    search.stop();
    sought = extent = null;
    hasRows = false;
    node.hidden = true;
  }

  return {
    node,
    stop,
    update(isEmpty, filter) {
      const { fixed } = range();
      // A live chart of a table has the current rows, however old they are.
      if (!isEmpty || (is_table && !fixed)) return stop();
      if (JSON.stringify(filter) === JSON.stringify(sought)) return draw();
      stop();
      sought = filter;
      search.start();
    },
  };
}

/**
 * A chart may also have the last window before its range, which is not drawn.
 * @param {Chart} chart
 * @param {number} from
 * @returns {boolean}
 */
export function hasValues({ step, starts, open, groups }, from) {
  const isDrawn = [...starts, ...open].map((start) => start + step > from);
  return groups.some((group) =>
    [group.values, group.open].flat().some((value, i) => value != null && isDrawn[i]),
  );
}
