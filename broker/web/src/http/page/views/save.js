// Turns a query into a job.

import { labelled, reasonOf } from '../dialog.js';
import { h } from '../dom.js';
import { plural, yaml } from '../format.js';
import { api, now, post } from '../live.js';
import { sourcesOf } from '../sql.js';
import { link, RANGES } from '../state.js';
import { freeName, openApplication } from './apply.js';
import { announceSaved } from './declaration.js';

/** @typedef {import('./outcome.js').Windows} Windows */

/**
 * @typedef {object} Proposal
 * @property {string} declaration
 * @property {string[]} notes
 * @property {boolean} has_window
 * @property {import('./outcome.js').Summary} summary Of a run by the rules of the job.
 */

const WINDOW_UNITS = ['MINUTE', 'HOUR', 'DAY'];

/**
 * @param {import('./query.js').Query} query
 * @param {object} context
 * @param {string[]} context.taken The names of all topics.
 * @param {?Windows} context.windows Those of the query's result, if it has run.
 * @param {?((unit: string) => void)} context.addWindow Null if no window can be added.
 */
export function saveAsJob(query, { taken, windows, addWindow }) {
  const topic = freeName(`${sourcesOf(query.sql).at(-1) ?? 'query'}-results`, taken);
  const name = h('input', {
    value: topic,
    required: true,
    spellcheck: 'false',
    oninput: () => declare(dialog.declaration()),
  });
  const notes = h(
    'div',
    { class: 'notes' },
    h('p', { class: 'quiet' }, 'Running the query as the job would…'),
  );
  const dialog = openApplication({
    title: 'Save as job',
    action: 'Create the job',
    above: [labelled('Name of the job and of its result topic', name)],
    below: [notes],
    onApplied([job]) {
      announceSaved(job.topic);
      location.hash = link('jobs', job.topic, rangeOf(windows));
    },
  });

  /** @param {string} declaration */
  function declare(declaration) {
    dialog.declare(declaration.replace(/^topic:.*$/m, () => `topic: ${yaml(name.value.trim())}`));
  }

  /** @param {Proposal} proposal */
  function show(proposal) {
    declare(proposal.declaration);
    notes.replaceChildren(
      lateness(proposal.summary),
      ...proposal.notes.map((note) => h('p', {}, note)),
    );
    if (proposal.has_window || !addWindow) return;
    const add = (/** @type {string} */ unit) => (name.closest('dialog').close(), addWindow(unit));
    notes.append(windowOffer(add, 'The query has no window. Add one:'));
  }

  const signal = dialog.form.closed;
  post(api(['queries', 'declaration']), { ...query, topic }, { signal }).then(show, (error) => {
    notes.replaceChildren();
    dialog.form.refuse(reasonOf(error));
  });
}

/**
 * @param {(unit: string) => void} add
 * @param {string} words
 * @returns {HTMLElement}
 */
export function windowOffer(add, words) {
  const button = (/** @type {string} */ unit) =>
    h('button', { type: 'button', onclick: () => add(unit) }, `per ${unit.toLowerCase()}`);
  return h('p', { class: 'offer' }, h('span', {}, words), WINDOW_UNITS.map(button));
}

/**
 * @param {import('./outcome.js').Summary} summary
 * @returns {HTMLElement}
 */
function lateness({ late, records, limit, unreadable, text }) {
  const read = `${limit ? 'the first ' : ''}${plural(records, 'record')}`;
  const verdict = late
    ? `Of ${read}, ${late.toLocaleString()} would be late.`
    : `Of ${read}, none would be late.`;
  const isClean = !late && !limit && !unreadable;
  return h('p', { 'data-warn': !isClean }, h('b', {}, verdict), !isClean && ` ${text}`);
}

/**
 * A time range in which the chart of the new job has the windows of the query.
 * @param {?Windows} windows
 * @returns {Record<string, ?number>} Parameters of the address.
 */
function rangeOf(windows) {
  if (!windows?.starts.length) return {};
  const [first, last] = [Math.min(...windows.starts), Math.max(...windows.starts)];
  const step = windows.step_ms ?? 60_000;
  const ranges = RANGES.map(([seconds]) => Number(seconds));
  const reaching = (/** @type {number} */ time) =>
    ranges.find((seconds) => now() - seconds * 1000 <= time);
  if (!reaching(last)) return { range: null, from: first, to: last + step };
  return { range: reaching(first) ?? Math.max(...ranges), from: null, to: null };
}
