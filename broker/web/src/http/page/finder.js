// `/` goes anywhere by name; `?` lists the keys.

import { flag, h, keyed } from './dom.js';
import { api, get } from './live.js';
import { link } from './state.js';

const found = h('ul', { class: 'found', role: 'listbox', id: 'found', 'aria-label': 'Found' });
const input = h('input', {
  type: 'search',
  placeholder: 'Job, topic or group',
  'aria-label': 'Find',
  'aria-controls': 'found',
  autocomplete: 'off',
  spellcheck: 'false',
  oninput: list,
  onkeydown: keys,
});
const dialog = h(
  'dialog',
  { class: 'finder', 'aria-label': 'Find by name', onclick: (e) => e.target === dialog && dialog.close() },
  input,
  found,
);
document.body.append(dialog);
/** The names that each section has found for the text. */
const hits = { jobs: [], topics: [], groups: [] };
const KINDS = { jobs: 'job', topics: 'topic', groups: 'group' };
const SHOWN_OF_EACH = 4;
let at = 0;

async function list() {
  const filter = input.value.trim();
  at = 0;
  const asked = Object.keys(KINDS).map(async (view) => {
    const { items } = await get(api([view], { filter, limit: SHOWN_OF_EACH }));
    // Answers may overtake each other.
    if (filter !== input.value.trim()) return;
    hits[view] = items.map((item) => item.name ?? item.topic);
    draw();
  });
  await Promise.allSettled(asked);
}

function draw() {
  const all = Object.entries(hits).flatMap(([view, names]) => names.map((name) => ({ view, name, kind: KINDS[view] })));
  keyed(
    found,
    all,
    (x) => `${x.view}/${x.name}`,
    (x) =>
      h(
        'li',
        { role: 'none' },
        h(
          'a',
          { role: 'option', href: link(x.view, x.name), onclick: () => dialog.close() },
          h('span', {}, x.name),
          h('small', {}, x.kind),
        ),
      ),
  );
  [...found.children].forEach((li, i) => flag(li.firstChild, 'aria-selected', i === at));
}

function keys(e) {
  const count = found.children.length;
  if (e.key === 'ArrowDown') at = Math.min(count - 1, at + 1);
  else if (e.key === 'ArrowUp') at = Math.max(0, at - 1);
  else if (e.key === 'Enter') return found.children[at]?.querySelector('a').click();
  else return;
  e.preventDefault();
  draw();
}

export const finder = {
  open() {
    input.value = '';
    dialog.showModal();
    list();
  },
};

const KEYS = [
  ['1 – 8', 'sections'],
  ['/', 'find a job, topic or group'],
  ['Space', 'pause, or back to live'],
  ['[  ]', 'shorter or longer range'],
  ['R', 'type a time range'],
  ['← →', 'in a chart: window by window'],
  ['Enter', 'in a chart: the records behind the window'],
  ['Ctrl+Enter', 'in a query: run'],
  ['Ctrl+Space', 'in a query: complete a name'],
  ['Esc', 'out of a zoom, out of the wall view'],
  ['W', 'wall view'],
  ['T', 'light or dark'],
];
const help = h(
  'dialog',
  { class: 'keys', 'aria-label': 'Keys', onclick: () => help.close() },
  h('h2', {}, 'Keys'),
  h(
    'dl',
    {},
    KEYS.map(([key, what]) => [h('dt', {}, h('kbd', {}, key)), h('dd', {}, what)]),
  ),
);
document.body.append(help);
export const keysHelp = { open: () => help.showModal() };
