// The choice between the dashboards and the charts of all topics.

import { h, keyed, live, text } from '../dom.js';
import { api } from '../live.js';
import { part } from '../part.js';
import { place, set } from '../state.js';

/** The dashboard that the user has just chosen or saved. */
let opened = null;

/**
 * True once after the user has chosen or saved this dashboard, as opposed to following a link to it.
 * @param {string} board
 */
export function takeChoice(board) {
  const isChosen = opened === board;
  opened = null;
  return isChosen;
}

/**
 * Variables keep their values, since dashboards often share them.
 * @param {?string} board Null for the charts of all topics.
 */
export function showBoard(board) {
  opened = board;
  const columns = [...place().params.keys()].filter((key) => key.startsWith('column.'));
  set({ board, ...Object.fromEntries(columns.map((key) => [key, null])) }, false);
}

/** The dashboards there are, beside the charts of all topics. Without any, it takes no room. */
export const choice = ({ on }) =>
  part(
    on,
    api(['dashboards']),
    (node) => {
      const choices = h('div', { class: 'choices', role: 'group', 'aria-label': 'Dashboard' });
      node.append(choices);
      return ({ items }) => {
        node.hidden = !items.length;
        const all = [{ name: null, title: 'All topics' }, ...items];
        keyed(
          choices,
          all,
          ({ name }) => name,
          () =>
            live(h('button', { onclick: (e) => showBoard(e.currentTarget.board) }), function ({ name, title }) {
              this.board = name;
              text(this, title ?? name);
              this.setAttribute('aria-pressed', name === place().params.get('board'));
            }),
        );
      };
    },
    { rows: 0, className: 'boards' },
  );
