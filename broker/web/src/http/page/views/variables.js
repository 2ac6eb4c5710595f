// The pickers of a dashboard's variables. The URL has their values, as in `var.shop=a&var.shop=b`.

import { labelled, openForm } from '../dialog.js';
import { content, h } from '../dom.js';
import { api, refresh } from '../live.js';
import { place, set, span } from '../state.js';

/** @typedef {{ values: string[], has_more: boolean }} Values */

/** The request of every chart repeats the chosen values, and all requests share one URL. */
const CHOSEN_MAX = 20;

/** @type {(value: string) => string} */
const nameOf = (value) => value || '(empty)';

/**
 * @param {string} board
 * @param {{ on: Function }} context
 * @returns {{ node: HTMLElement, update: (variables: string[]) => void }}
 */
export function pickers(board, { on }) {
  const node = h('div', { class: 'variables', role: 'group', 'aria-label': 'Variables' });
  /** @type {{ node: HTMLElement, update: (values?: Values) => void, name: string }[]} */
  let all = [];
  /** @type {Map<string, Values>} */
  let known = new Map();
  const draw = () => all.forEach((picker) => picker.update(known.get(picker.name)));
  on(
    () => (all.length ? api(['dashboards', board, 'variables'], span()) : null),
    (/** @type {{ data?: Record<string, Values> }} */ { data }) => {
      if (data) known = new Map(Object.entries(data));
      draw();
    },
  );
  return {
    node,
    update(variables) {
      content(node, variables, () => {
        all = variables.map(picker);
        // The question of the values has changed.
        if (all.length) queueMicrotask(refresh);
        return all.map((each) => each.node);
      });
      node.hidden = !all.length;
      draw();
    },
  };
}

/**
 * A list to choose from, or a text field with suggestions if the list is incomplete.
 * @param {string} name
 * @returns {{ node: HTMLElement, update: (values?: Values) => void, name: string }}
 */
function picker(name) {
  const key = `var.${name}`;
  /** @type {string[]} */
  let listed = [];
  /** @param {?string | string[] | undefined} value */
  const choose = (value) => set({ [key]: value }, false);
  const list = h('select', {
    'aria-label': name,
    onchange: () => choose(listed[list.selectedIndex - 1]),
  });
  const suggestions = h('datalist', { id: `values-${encodeURIComponent(name)}` });
  const field = h('input', {
    type: 'search',
    'aria-label': name,
    list: suggestions.id,
    onchange: () => choose(field.value || null),
  });
  const control = h('span', {});
  const title = `Choose several values of ${name}`;
  const onclick = () => openChoice(title, listed, place().params.getAll(key), choose);
  const node = h(
    'div',
    {},
    h('label', {}, h('span', { class: 'quiet' }, name), control),
    h('button', { class: 'plain', title, 'aria-label': title, onclick }, '+'),
  );

  /** @param {Values} [found] */
  function update({ values, has_more } = { values: [], has_more: false }) {
    const chosen = place().params.getAll(key);
    const several = chosen.length > 1 ? chosen.map(nameOf).join(', ') : '';
    node.toggleAttribute('data-chosen', chosen.length > 0);
    control.title = several;
    content(control, has_more, () => (has_more ? [field, suggestions] : [list]));
    // A link may name a value that has no results in this time range.
    listed = [...new Set([...values, ...chosen])];
    listed.sort(new Intl.Collator(undefined, { numeric: true }).compare);
    const options = () => listed.map((value) => h('option', {}, nameOf(value)));
    const summary = () => (several ? [h('option', {}, `${chosen.length}: ${several}`)] : []);
    const all = () => [h('option', {}, 'All'), ...options(), ...summary()];
    if (has_more) content(suggestions, listed, options);
    else content(list, [listed, several], all);
    const index = (several ? listed.length : listed.indexOf(chosen[0])) + 1;
    if (list.selectedIndex !== index) list.selectedIndex = index;
    field.placeholder = several || 'All';
    if (document.activeElement !== field) field.value = several ? '' : (chosen[0] ?? '');
  }
  return { node, update, name };
}

/**
 * A checkbox for each value, and one for the search text, since the list may be incomplete.
 * @param {string} title
 * @param {string[]} values
 * @param {string[]} before
 * @param {(values: string[]) => void} choose
 */
function openChoice(title, values, before, choose) {
  const chosen = new Set(before);
  const search = h('input', { type: 'search', autocapitalize: 'off', oninput: draw });
  const boxes = h('div', { class: 'checks several', role: 'group', 'aria-label': 'Values' });

  function draw() {
    const typed = search.value;
    const found = values.filter((value) => value.toLowerCase().includes(typed.toLowerCase()));
    const labels = [...new Set([...chosen, ...found, ...(typed ? [typed] : [])])].map((value) => {
      const onchange = () => chosen.delete(value) || chosen.add(value);
      const box = h('input', { type: 'checkbox', checked: chosen.has(value), onchange });
      return h('label', {}, box, nameOf(value));
    });
    boxes.replaceChildren(...labels);
  }

  draw();
  openForm({
    title,
    action: 'Show',
    content: [labelled('Find or add a value', search), boxes],
    async submit() {
      if (chosen.size > CHOSEN_MAX) throw new Error(`Choose at most ${CHOSEN_MAX} values.`);
      choose([...chosen]);
      return true;
    },
  });
}
