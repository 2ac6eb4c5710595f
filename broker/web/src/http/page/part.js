// One part of the page: loading, ready, failed. Each fails by itself and keeps what it showed.

import { content, h, icon, text, withHelp } from './dom.js';
import { brokerNames } from './format.js';
import { renew } from './live.js';

/** `make(node)` runs once with the first data and returns what to call with all later data. */
export function part(on, question, make, { rows = 3, className = '' } = {}) {
  const node = h('div', { class: `part ${className}`, 'aria-busy': 'true' }, skeleton(rows));
  let update = null;
  let problem = null;
  const gap = h('p', { class: 'incomplete', role: 'status' });
  on(question, ({ state, data, error }) => {
    const isBusy = state === 'loading' || state === 'waiting';
    node.setAttribute('aria-busy', isBusy);
    node.toggleAttribute('data-failed', state === 'error');
    if (isBusy) return;
    if (state === 'error') {
      if (!problem) {
        const reason = h('p', {});
        problem = h(
          'div',
          { class: 'problem', role: 'status' },
          icon('pending'),
          reason,
          h('button', { onclick: renew }, 'Try again'),
        );
        problem.reason = reason;
        update ? node.prepend(problem) : node.replaceChildren(problem);
      }
      return content(problem.reason, `Not available: ${error.message}.`, withHelp);
    }
    problem?.remove();
    problem = null;
    if (!update) {
      node.replaceChildren();
      update = make(node);
    }
    update(data);
    if (!data.silent?.length) return gap.remove();
    content(gap, data.silent, incomplete);
    if (!gap.parentNode) node.prepend(gap);
  });
  return node;
}

/**
 * The page's one way to say that a response lacks the part of some brokers.
 * @param {number[]} silent
 * @returns {(Node | string)[]}
 */
export const incomplete = (silent) => [icon('pending'), ` Incomplete: no answer from ${brokerNames(silent)}.`];

/** Grey lines where text will be: the page does not jump when it comes. */
export const skeleton = (rows) =>
  h(
    'div',
    { class: 'skeleton', role: 'img', 'aria-label': 'loading' },
    Array.from({ length: rows }, (_, i) => h('i', { style: { width: `${[62, 88, 74, 46][i % 4]}%` } })),
  );

export const nothing = (title, ...more) => h('div', { class: 'nothing' }, h('p', {}, title), more);

/** A command that does the same in a terminal, to copy. */
export function command(line) {
  const copied = h(
    'button',
    {
      type: 'button',
      class: 'plain',
      onclick: () => navigator.clipboard?.writeText(line).then(() => text(copied, 'copied')),
    },
    'copy',
  );
  return h('p', { class: 'command' }, h('code', {}, line), copied);
}

/** A name as a shell takes it. */
export const quoted = (name) => (/^[\w./-]+$/.test(name) ? name : `'${name.replaceAll("'", String.raw`'\''`)}'`);
