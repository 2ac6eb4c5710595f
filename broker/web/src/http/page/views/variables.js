// The pickers of a dashboard's variables. The URL has their values, as in `var.shop=amber`.

import { content, h } from '../dom.js';
import { api, refresh } from '../live.js';
import { place, set, span } from '../state.js';

/** @typedef {{ values: string[], has_more: boolean }} Values */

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
  /** @param {?string | undefined} value */
  const choose = (value) => set({ [key]: value }, false);
  const list = h('select', {
    'aria-label': name,
    onchange: () => choose(listed[list.selectedIndex - 1]),
  });
  const suggestions = h('datalist', { id: `values-${encodeURIComponent(name)}` });
  const field = h('input', {
    type: 'search',
    'aria-label': name,
    placeholder: 'All',
    list: suggestions.id,
    onchange: () => choose(field.value || null),
  });
  const control = h('span', {});
  const node = h('label', {}, h('span', { class: 'quiet' }, name), control);

  /** @param {Values} [found] */
  function update({ values, has_more } = { values: [], has_more: false }) {
    const chosen = place().params.get(key);
    node.toggleAttribute('data-chosen', chosen != null);
    content(control, has_more, () => (has_more ? [field, suggestions] : [list]));
    // A link may name a value that has no results in this time range.
    listed = [...new Set(chosen == null ? values : [...values, chosen])];
    listed.sort(new Intl.Collator(undefined, { numeric: true }).compare);
    const options = () => listed.map((value) => h('option', {}, value || '(empty)'));
    if (has_more) content(suggestions, listed, options);
    else content(list, listed, () => [h('option', {}, 'All'), ...options()]);
    const index = chosen == null ? 0 : listed.indexOf(chosen) + 1;
    if (list.selectedIndex !== index) list.selectedIndex = index;
    if (document.activeElement !== field) field.value = chosen ?? '';
  }
  return { node, update, name };
}
