// The partitions of a topic, and the groups that consume it.

import { content, flag, h, keyed, live, text } from '../dom.js';
import { behind, bytes, NOTHING, number, plural } from '../format.js';
import { api, refresh } from '../live.js';
import { command, part, quoted } from '../part.js';
import { link, parameter } from '../state.js';

/**
 * @typedef {object} Partition Without a leader, it has only the first two fields.
 * @property {number} partition
 * @property {number[]} replicas
 * @property {number} [leader]
 * @property {number[]} [in_sync]
 * @property {number} [start]
 * @property {number} [end]
 * @property {number} [bytes]
 */

/**
 * @typedef {object} Group
 * @property {string} name
 * @property {string} type
 * @property {number} members
 * @property {?number} lag
 * @property {?number} behind_ms
 * @property {number} unknown_lags
 */

/** @typedef {{ name: string, href: string, cells: string[], isWrong: boolean }} Row */
/** @typedef {{ answer: string, rows: Row[], total: number }} Listing */

const PAGE = 100;

/**
 * @param {string} topic
 * @param {{ on: Function }} context
 * @returns {HTMLElement}
 */
export function partitionTable(topic, { on }) {
  /** @type {(state: Partition) => Row} */
  const row = ({ partition, replicas, leader, in_sync, start, end, bytes: size }) => ({
    name: String(partition),
    href: link('topics', topic, { partition, offset: start ?? 0 }),
    cells: [
      String(leader ?? 'no answer'),
      replicas.join(', '),
      in_sync?.join(', ') ?? NOTHING,
      number(start),
      number(end),
      bytes(size),
    ],
    isWrong: !replicas.every((id) => in_sync?.includes(id)),
  });
  /** @type {(data: { partitions: number, partition_states?: Partition[] }) => Listing} */
  const read = ({ partitions: total, partition_states = [] }) => {
    const rows = partition_states.map(row);
    const wrong = rows.filter(({ isWrong }) => isWrong).length;
    const state = wrong
      ? `${plural(wrong, 'partition has', 'partitions have')} no leader, or a replica out of sync`
      : 'All replicas are in sync';
    const among = rows.length < total ? `, among the first ${number(rows.length)} partitions` : '';
    return { answer: `${state}${among}.`, rows, total };
  };
  const heads = ['Partition', 'Leader', 'Replicas', 'In sync', 'Start', 'End', 'Size'];
  const request = (/** @type {number} */ partitions) => api(['topics', topic], { partitions });
  const table = listing(on, 'Partitions', heads, request, read);
  return h('div', {}, table, command(`streamgauge topic describe ${quoted(topic)}`));
}

/**
 * @param {string} topic
 * @param {{ on: Function }} context
 * @returns {HTMLElement}
 */
export function consumerTable(topic, { on }) {
  /** @type {(group: Group) => Row} */
  const row = ({ name, type, members, lag, behind_ms, unknown_lags }) => {
    const lags = unknown_lags ? ['unknown', NOTHING] : [number(lag), behind(behind_ms)];
    const cells = [type, number(members), ...lags];
    return { name, href: link('groups', name), cells, isWrong: unknown_lags > 0 };
  };
  /** @type {(data: { items: Group[], total: number, silent: number[] }) => Listing} */
  const read = ({ items, total, silent }) => {
    const who = total ? plural(total, 'group has', 'groups have') : 'No group has';
    const answer = silent.length ? '' : `${who} offsets in this topic.`;
    return { answer, rows: items.map(row), total };
  };
  const heads = ['Group', 'Type', 'Members', 'Lag', 'Time lag'];
  const request = (/** @type {number} */ limit) => api(['groups'], { topic, limit });
  const table = listing(on, 'Consumers', heads, request, read);
  return h('div', {}, table, command('streamgauge group list'));
}

/**
 * A live table that requests its rows only while its tab is chosen.
 * @template T
 * @param {Function} on
 * @param {string} tab
 * @param {string[]} heads
 * @param {(limit: number) => string} request
 * @param {(data: T) => Listing} read
 * @returns {HTMLElement}
 */
function listing(on, tab, heads, request, read) {
  let limit = PAGE;
  const [lead, body] = [h('p', { class: 'quiet' }), h('tbody', {})];
  const head = h('tr', {}, heads.map((name, i) => h('th', { class: i > 0 && 'n' }, name)));
  const table = h('table', { class: 'facts' }, h('thead', {}, head), body);
  const more = h('button', { class: 'plain', onclick: () => ((limit *= 10), refresh()) });
  const makeRow = () => {
    const cells = heads.map((_, i) => h('td', { class: i > 0 && 'n' }));
    return live(h('tr', {}, cells), (/** @type {Row} */ row) => {
      content(cells[0], row.href, () => h('a', { href: row.href }, row.name));
      row.cells.forEach((value, i) => flag(text(cells[i + 1], value), 'data-warn', row.isWrong));
    });
  };
  /** @param {HTMLElement} node */
  const make = (node) => {
    node.append(lead, h('section', { class: 'scroll', tabindex: 0, 'aria-label': tab }, table), more);
    return (/** @type {T} */ data) => {
      const { answer, rows, total } = read(data);
      text(lead, answer);
      table.hidden = !rows.length;
      keyed(body, rows, (/** @type {Row} */ row) => row.name, makeRow);
      text(more, `${number(total - rows.length)} more`).hidden = total <= rows.length;
    };
  };
  return part(on, () => (parameter('tab') === tab ? request(limit) : null), make);
}
