// Dashboards of one's own. They are written in YAML, so that they can be shared and kept in version control; the page
// writes the first draft.

import { h, keyed, live, text } from '../dom.js';
import { yaml } from '../format.js';
import { api, send } from '../live.js';
import { part } from '../part.js';
import { place, set } from '../state.js';

const go = (board) => set({ board }, false);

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
            live(h('button', { onclick: (e) => go(e.currentTarget.board) }), function ({ name, title }) {
              this.board = name;
              text(this, title ?? name);
              this.setAttribute('aria-pressed', name === place().params.get('board'));
            }),
        );
      };
    },
    { rows: 0, className: 'boards' },
  );

// ---- writing one

/** A dashboard of the charts that are on screen, as they are set. */
export function newDashboard(grid) {
  const charts = [...grid.querySelectorAll('.panel')].map((panel) => {
    const fields = Object.entries(panel.chart()).filter(([, value]) => value);
    return `  - { ${fields.map(([name, value]) => `${name}: ${yaml(value)}`).join(', ')} }`;
  });
  return ['dashboard: my-dashboard', 'title: My dashboard', 'charts:', ...charts, ''].join('\n');
}

const area = h('textarea', { 'aria-label': 'Dashboard in YAML', spellcheck: 'false', rows: 16 });
const refusal = h('pre', { role: 'alert', 'data-warn': true });
const remove = h('button', { type: 'button', class: 'plain', onclick: () => attempt(() => send('DELETE', address()), null) }, 'Delete');
let name = null;
const address = () => api(['dashboards', name]);

async function attempt(act, board) {
  try {
    const { name } = await act();
    dialog.close();
    go(board === undefined ? name : board);
  } catch (error) {
    text(refusal, error.message);
  }
}

const form = h(
  'form',
  {
    onsubmit: (e) => {
      e.preventDefault();
      attempt(() => send('POST', api(['dashboards']), { declaration: area.value }));
    },
  },
  h('h2', {}, 'Dashboard'),
  h('p', { class: 'quiet' }, 'A file with this text does the same: streamgauge apply -f dashboard.yaml'),
  area,
  refusal,
  h(
    'footer',
    {},
    remove,
    h('button', { type: 'button', class: 'plain', onclick: () => navigator.clipboard?.writeText(area.value) }, 'Copy'),
    h('button', { type: 'button', class: 'plain', onclick: () => dialog.close() }, 'Cancel'),
    h('button', { class: 'main' }, 'Save'),
  ),
);
const dialog = h('dialog', { class: 'editor', onclick: (e) => e.target === dialog && dialog.close() }, form);
document.body.append(dialog);

export const editor = {
  /** With the name of a dashboard that exists, it can be deleted as well. */
  open(declaration, known = null) {
    name = known;
    remove.hidden = !known;
    area.value = declaration;
    text(refusal, '');
    dialog.showModal();
  },
};
