// The line above a chart that an alert's link has opened: the rule, and the time at which it fired.

import { content, h, icon } from '../dom.js';
import { moment } from '../format.js';
import { place, set } from '../state.js';

/** @typedef {{ alert: string, expr: string, has_changed: boolean }} Rule */

/**
 * @typedef {object} Chart
 * @property {string[]} shown Its columns.
 * @property {boolean} lacksValue True if it has none for the time at which the alert began.
 * @property {(() => void) | null} openRecords Opens the records of that time, if the chart has one group.
 */

/** The most steps that a chart can have. A merged step would hide the window that fired. */
const POINTS_MAX = 2000;

/** @returns {Record<string, ?(string | number)>} What the request for the chart needs of the URL. */
export function ruleParameters() {
  const { params } = place();
  const alert = params.get('alert');
  return alert ? { alert, rule: params.get('rule'), points: POINTS_MAX } : {};
}

/** @returns {?number} The end of the window in which the alert fired. */
export const firedAt = () => Number(place().params.get('at')) || null;

/**
 * @param {string[]} columns Those that can be drawn.
 * @param {(column: string) => void} choose
 * @returns {{ node: HTMLElement, update: (rule: ?Rule, chart: Chart) => void }}
 */
export function ruleLine(columns, choose) {
  const node = h('div', { class: 'rule-line', hidden: true });
  /** @type {(() => void) | null} */
  let open = null;

  /**
   * @param {Rule} rule
   * @param {string[]} shown
   * @returns {HTMLElement} The condition, in which each column is a button.
   */
  function condition(rule, shown) {
    const pieces = rule.expr.split(/('[^']*'|[\p{L}\p{N}_]+)/u).map((piece) => {
      const props = { 'aria-pressed': shown.includes(piece), onclick: () => choose(piece) };
      return columns.includes(piece) ? h('button', props, piece) : piece;
    });
    return h('code', {}, pieces);
  }

  const close = () => set({ alert: null, rule: null, at: null }, false);

  return {
    node,
    update(rule, { shown, lacksValue, openRecords }) {
      const [alert, at] = [place().params.get('alert'), firedAt()];
      node.hidden = !alert;
      open = openRecords;
      content(node, [alert, at, rule, shown, lacksValue, !!open], () => {
        const remark = !rule ? 'No such rule is known now.' : rule.has_changed && 'The rule has changed since.';
        const parts = [
          h('b', {}, alert),
          rule && condition(rule, shown),
          at && h('span', { class: 'quiet' }, `began at ${moment(at)}`),
          lacksValue && h('span', {}, 'There is no value at that time.'),
          remark && h('span', { class: 'unfiltered' }, remark),
          open && h('button', { onclick: () => open?.() }, 'Records at that time'),
          h('button', { class: 'plain', 'aria-label': 'Hide the rule', onclick: close }, icon('close')),
        ];
        return parts.filter((part) => part instanceof HTMLElement);
      });
    },
  };
}
