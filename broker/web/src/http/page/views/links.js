// Links to other Kafka clusters: their state, lag and errors.

import { content, h, icon } from '../dom.js';
import { moment, number, plural } from '../format.js';
import { api } from '../live.js';
import { command, part, quoted } from '../part.js';
import { link as address } from '../state.js';
import { listAndDetail } from './list.js';

/**
 * @typedef {{ topic: string, state: string, lag: number | null }} Topic
 * @typedef {object} Link
 * @property {string} name
 * @property {string} source
 * @property {string} state
 * @property {number | null} lag
 * @property {string[]} errors
 * @property {string[]} warnings
 * @property {{ at_ms: number, message: string } | null} last_error
 * @property {Topic[]} mirrors
 * @property {Topic[]} exports
 * @property {string[]} groups
 */

/** @type {Record<string, string>} */
const ANSWERS = {
  starting: 'The link is starting.',
  running: 'The link is running.',
  failing: 'The link is failing, and retries.',
  stopped: 'A mirror has stopped.',
};

/** @param {Link} [link] */
const hasErrors = (link) => Boolean(link?.errors.length);

/**
 * @param {HTMLElement} main
 * @param {{ on: Function, name: string }} context
 */
export function links(main, context) {
  listAndDetail(main, context, {
    view: 'links',
    title: 'Links',
    emptyText: 'To mirror topics of another Kafka, start the broker with --mirror HOST:PORT/TOPIC.',
    figure: (/** @type {Link} */ link) => link.state,
    warn: hasErrors,
    action: undefined,
    detail: (/** @type {HTMLElement} */ node, /** @type {string} */ name) =>
      node.append(
        part(context.on, api(['links', name]), detail, { rows: 6 }),
        command(`streamgauge link describe ${quoted(name)}`),
      ),
  });
}

/**
 * @param {HTMLElement} node
 * @returns {(link: Link) => void}
 */
function detail(node) {
  const [head, notes, topics] = [h('div', {}), h('div', {}), h('div', {})];
  node.append(head, notes, topics);
  return ({ name, source, state, lag, errors, warnings, last_error: last, ...link }) => {
    content(head, [state, source, lag], () => [
      h('header', { class: 'head' }, h('h1', {}, name)),
      h(
        'p',
        { class: 'answer' },
        h('b', {}, ANSWERS[state]),
        source && ` Its source is ${source}.`,
        lag == null ? ' The lag is unknown.' : ` The lag is ${plural(lag, 'record')}.`,
      ),
    ]);
    content(notes, [errors, warnings, last], () => [
      ...errors.map((text) => note('firing', text)),
      ...warnings.map((text) => note('pending', text)),
      last && !errors.includes(last.message) ? h('p', { class: 'quiet' }, `Last error, ${moment(last.at_ms)}: ${last.message}`) : '',
    ]);
    content(topics, link, () => [
      ...table('Mirrors', link.mirrors),
      ...table('Exports', link.exports),
      ...(link.groups.length ? [h('h2', {}, 'Groups'), h('p', {}, link.groups.join(', '))] : []),
    ]);
  };
}

/**
 * @param {string} shape
 * @param {string} text
 */
const note = (shape, text) => h('div', { class: 'problem' }, icon(shape), h('p', {}, text));

/**
 * @param {string} title
 * @param {Topic[]} topics
 */
function table(title, topics) {
  if (!topics.length) return [];
  const heads = [h('th', {}, 'Topic'), h('th', {}, 'State'), h('th', { class: 'n' }, 'Lag')];
  const rows = topics.map(({ topic, state, lag }) =>
    h(
      'tr',
      {},
      h('td', {}, h('a', { href: address('topics', topic) }, topic)),
      h('td', {}, state),
      h('td', { class: 'n' }, number(lag)),
    ),
  );
  const parts = [h('thead', {}, h('tr', {}, heads)), h('tbody', {}, rows)];
  return [h('h2', {}, title), h('section', { class: 'scroll', tabindex: 0, 'aria-label': title }, h('table', {}, parts))];
}
