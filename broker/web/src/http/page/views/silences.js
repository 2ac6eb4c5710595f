// The list of silences: the active ones, those that are planned, and those that have expired.

import { reasonOf } from '../dialog.js';
import { h, icon, keyed, live, text } from '../dom.js';
import { duration, minute, moment, number } from '../format.js';
import { api, now, send } from '../live.js';
import { part } from '../part.js';
import { offered } from '../session.js';
import { parameter, set } from '../state.js';
import { openSilence } from './silence-form.js';

/**
 * @typedef {object} Silence
 * @property {number} id
 * @property {'pending' | 'active' | 'expired'} state
 * @property {string[]} conditions
 * @property {number} from
 * @property {number} until
 * @property {string} by
 * @property {string} comment
 */

const STATES = ['active', 'pending', 'expired'];

/**
 * @param {{ on: Function }} context
 * @returns {HTMLElement}
 */
export function silences({ on }) {
  const create = offered('alter_cluster', h('button', { onclick: () => openSilence() }, 'New silence'));
  return h(
    'section',
    { class: 'silences' },
    h('header', {}, h('h2', {}, 'Silences'), create),
    part(on, api(['silences']), list, { rows: 1 }),
  );
}

/**
 * @param {HTMLElement} node
 * @returns {(data: { silences: Silence[] }) => void}
 */
function list(node) {
  const rows = h('ul', {});
  const none = h('p', { class: 'quiet' }, 'No silence is active or planned.');
  const showsAll = () => parameter('silences') === 'all';
  const onclick = () => set({ silences: showsAll() ? null : 'all' });
  const toggle = h('button', { class: 'plain', onclick });
  node.append(none, rows, toggle);
  return ({ silences }) => {
    const expired = silences.filter(({ state }) => state === 'expired').length;
    const shown = silences.filter(({ state }) => state !== 'expired' || showsAll()).sort(byUrgency);
    keyed(rows, shown, (/** @type {Silence} */ silence) => `${silence.id} ${silence.from}`, row);
    none.hidden = silences.length > expired;
    toggle.hidden = !expired;
    text(toggle, `${showsAll() ? 'Hide' : 'Show'} ${number(expired)} expired in the last day`);
  };
}

/**
 * Within a state, the silence that is nearest to the present comes first.
 * @param {Silence} a
 * @param {Silence} b
 * @returns {number}
 */
function byUrgency(a, b) {
  /** @param {Silence} silence */
  const key = ({ state, from, until }) => ({ active: until, pending: from, expired: -until })[state];
  return STATES.indexOf(a.state) - STATES.indexOf(b.state) || key(a) - key(b);
}

/**
 * @param {Silence} silence
 * @returns {HTMLElement}
 */
function row({ id, conditions, by, comment }) {
  const when = h('span', {});
  const refusal = h('p', { role: 'alert', 'data-warn': true });
  const onclick = () =>
    send('DELETE', api(['silences', String(id)])).catch((error) => text(refusal, reasonOf(error)));
  const end = offered('alter_cluster', h('button', { onclick }));
  const about = [`Silence ${id}${by ? ` by ${by}` : ''}`, comment].filter(Boolean).join(': ');
  const node = h(
    'li',
    {},
    icon('silenced'),
    h(
      'div',
      {},
      h('p', {}, h('b', {}, conditions.join(' '))),
      h('p', {}, when),
      h('p', { class: 'quiet' }, about),
      refusal,
    ),
    end,
  );
  return live(node, (/** @type {Silence} */ silence) => {
    node.dataset.state = silence.state;
    text(when, timeOf(silence));
    end.hidden = silence.state === 'expired';
    text(end, silence.state === 'pending' ? 'Cancel' : 'End now');
  });
}

/**
 * @param {Silence} silence
 * @returns {string}
 */
function timeOf({ state, from, until }) {
  const [start, end] = [moment(from, minute), moment(until, minute)];
  /** @param {number} time */
  const left = (time) => duration(Math.max(1000, time - now()));
  if (state === 'active') return `Active until ${end}, for another ${left(until)}`;
  if (state === 'pending') return `Pending: ${start} – ${end}, starts in ${left(from)}`;
  return until <= from ? `Cancelled before its start at ${start}` : `Expired: ${start} – ${end}`;
}
