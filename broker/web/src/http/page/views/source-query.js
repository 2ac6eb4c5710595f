// The way from a value of a chart into the query editor, with SQL for the records behind it.

import { reasonOf } from '../dialog.js';
import { h } from '../dom.js';
import { link } from '../state.js';

/** @typedef {{ filter: ?string, sql: string, format: ?string, notes: string[] }} SourceQuery */

/** The bounds of the time range that the query reads are multiples of this. */
const RANGE_UNIT_MS = 10_000;
const DROPPED_NOTE = 'The query also lists any records that the job dropped as late or unreadable.';

/**
 * @param {Promise<{ queries: SourceQuery[], reason: ?string }>} written
 * @param {Promise<?[number, number]>} timestamps The least and the greatest Kafka timestamp of the
 *   window's records, if they are known. The query then reads only that part of the topic.
 * @returns {HTMLElement}
 */
export function queryOffer(written, timestamps) {
  const node = h('section', { class: 'query-offer', 'aria-label': 'Query', 'aria-busy': 'true' });
  /** @param {string} reason */
  const refuse = (reason) => node.append(h('p', { class: 'quiet' }, `No query gives these records: ${reason}.`));
  Promise.all([written, timestamps])
    .then(([{ queries, reason }, bounds]) => (reason ? refuse(reason) : node.append(...offer(queries, bounds))))
    .catch((error) => refuse(reasonOf(error)))
    .finally(() => node.removeAttribute('aria-busy'));
  return node;
}

/**
 * @param {SourceQuery[]} queries The first one is chosen.
 * @param {?[number, number]} timestamps
 * @returns {HTMLElement[]}
 */
function offer(queries, timestamps) {
  const go = h('a', { class: 'go' }, 'Query these records');
  const notes = h('p', { class: 'quiet' });
  const [from = 0, last = 0] = (timestamps ?? []).map((ms) => ms - (ms % RANGE_UNIT_MS));
  /** @type {Record<string, ?(string | number)>} */
  const period = from > 0 ? { read: 'range', range: null, from, to: last + RANGE_UNIT_MS } : {};

  /** @param {SourceQuery} query */
  function choose({ sql, format, notes: own }) {
    // To find duplicates, a query also reads earlier records.
    go.href = link('query', undefined, { ...(sql.includes('\nQUALIFY ') ? {} : period), format, sql });
    notes.textContent = [...own, DROPPED_NOTE].join(' ');
  }

  const options = queries.map((query, i) =>
    h(
      'label',
      {},
      h('input', { type: 'radio', name: 'filter', checked: i === 0, onchange: () => choose(query) }),
      query.filter ? h('code', {}, query.filter) : 'All records of the group',
    ),
  );
  choose(queries[0]);
  const choices = h('div', { role: 'radiogroup', 'aria-label': 'Records to query' }, options);
  return queries.length > 1 ? [go, choices, notes] : [go, notes];
}
