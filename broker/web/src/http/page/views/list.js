// A list beside its chosen item. Jobs, groups and topics look alike; on a phone the list comes first.

import { flag, h, keyed, live, text } from '../dom.js';
import { number } from '../format.js';
import { api, refresh } from '../live.js';
import { part } from '../part.js';
import { boundTo, link, parameter } from '../state.js';

const PAGE = 100;

/**
 * `nameOf(item)` is the name, `figure(item)` the one number that ranks items; `warn(item)` marks those to look at
 * first. The broker filters and sorts, so that long lists cost nothing here. `action` is a button
 * beside the title.
 */
export function listAndDetail(
  main,
  { on, name },
  { view, title, nameOf = (item) => item.name, figure, warn = () => false, emptyText, detail, action },
) {
  let filter = '';
  let limit = PAGE;
  let order = [];
  const count = h('small', {});
  const search = h('input', { type: 'search', placeholder: 'Filter', 'aria-label': `Filter ${view}`, ...boundTo('filter') });
  const linkTo = (name) => link(view, name, { filter: parameter('filter') || null });
  function question() {
    const wanted = parameter('filter').trim();
    if (wanted !== filter) [filter, limit, order] = [wanted, PAGE, []];
    return api([view], { filter, limit });
  }
  const rows = h('ul', {});
  const none = h('p', { class: 'quiet' });
  const more = h('button', { class: 'plain', hidden: true, onclick: () => ((limit += PAGE), refresh()) });
  const content = h('div', { class: 'detail' });
  let open = name;

  function draw({ total, found, items, silent = [] }) {
    text(count, total || !silent.length ? number(total) : '');
    text(none, total ? (found ? '' : 'No name has this text.') : emptyText);
    none.hidden = !!found || silent.length > 0;
    order = steady(order, items.map(nameOf));
    const byName = new Map(items.map((item) => [nameOf(item), item]));
    keyed(
      rows,
      order.map((known) => byName.get(known)),
      nameOf,
      (item) =>
        live(
          h('li', {}, h('a', { href: linkTo(nameOf(item)) }, h('span', {}, nameOf(item)), h('data', {}))),
          function (item) {
            text(this.querySelector('data'), figure(item));
            flag(this, 'data-warn', warn(item));
            flag(this.firstChild, 'aria-current', nameOf(item) === open);
            // The link keeps the time range, which may have changed.
            this.firstChild.href = linkTo(nameOf(item));
          },
        ),
    );
    more.hidden = found <= items.length;
    text(more, `${number(found - items.length)} more`);
  }

  const list = part(
    on,
    question,
    (node) => {
      node.append(rows, none, more);
      return (listed) => {
        draw(listed);
        if (!open && listed.items.length && matchMedia('(min-width: 50rem)').matches) {
          open = nameOf(listed.items[0]);
          detail(content, open);
          draw(listed);
        }
      };
    },
    { rows: 6 },
  );
  main.append(
    h(
      'div',
      { class: 'split', 'data-chosen': !!name },
      h('aside', {}, h('header', {}, h('h1', {}, title, count), action), search, list),
      content,
    ),
  );
  if (name) {
    content.append(h('a', { class: 'back', href: linkTo() }, `All ${view}`));
    detail(content, name);
  }
}

/** Keeps the order of the names that are shown already, so that no row moves away under the pointer. */
export function steady(shown, wanted) {
  const order = shown.filter((name) => wanted.includes(name));
  wanted.forEach((name, i) => {
    if (!order.includes(name)) order.splice(i ? order.indexOf(wanted[i - 1]) + 1 : 0, 0, name);
  });
  return order;
}
