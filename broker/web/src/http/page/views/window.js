// The records behind one window: what a value in a chart is made of.

import { h, withHelp } from '../dom.js';
import { period, plural } from '../format.js';
import { api, get, post } from '../live.js';
import { command, incomplete, nothing, quoted } from '../part.js';
import { outcome, parseResult } from './outcome.js';
import { recordTable } from './records.js';
import { queryOffer } from './source-query.js';

const dialog = h('dialog', {
  class: 'drawer',
  'aria-label': 'Window',
  onclick: (e) => e.target === dialog && dialog.close(),
});
document.body.append(dialog);
// A link in the drawer leads to another view.
addEventListener('hashchange', () => dialog.close());

/**
 * @param {{ topic: string, columns: string[] }} topic
 * @param {{ labels: Record<string, string>, key: string, column: string }} group A line of a chart.
 * @param {[number, number]} bounds Those of the value, as far as the chart knows them.
 * @param {{ start: number, length: number, merged: ?string }} step The chart's step with the value.
 * @param {(column: string, value: ?number) => string} write
 */
export async function openWindow(topic, group, bounds, step, write) {
  const head = h(
    'header',
    {},
    h('h2', {}, topic.topic),
    h('button', { class: 'plain', onclick: () => dialog.close(), autofocus: true }, 'Close'),
  );
  const name = Object.values(group.labels).join(' · ') || 'All records';
  const made = h('div', { 'aria-busy': 'true' }, h('p', { class: 'quiet' }, 'Looking for the records…'));
  dialog.replaceChildren(head, made);
  if (!dialog.open) dialog.showModal();

  // A merged value is made of all windows that end in the step. They may begin before it.
  const isMerged = step.merged && step.merged !== 'last';
  const newest = resultIn(topic, group, step, 'newest');
  const [first, result] = await Promise.all([isMerged ? resultIn(topic, group, step, 'oldest') : newest, newest]);
  if (!made.isConnected) return;
  // Only a result has the bounds of a session, or of a cumulative or calendar window.
  const isOfOne = first?.window_end === result?.window_end;
  const own = [first?.window_start, result?.window_end].map(Date.parse);
  const [start, end] = own.every(Number.isFinite) ? own : bounds;
  const asked = { start, end, key: group.key };
  const queries = get(api(['topics', topic.topic, 'window', 'queries'], { ...asked, column: group.column }));
  const found = get(api(['topics', topic.topic, 'window'], asked));
  const timestamps = found.then((answer) => (answer.is_complete ? answer.timestamps : null)).catch(() => null);
  made.before(
    h('p', { class: 'lead' }, h('b', {}, name), `, ${period(start, end)}`),
    h('dl', { class: 'figures' }, isOfOne && result ? figures(topic, result, write) : []),
    queryOffer(queries, timestamps),
  );
  made.after(command(inTerminal(topic, group, start, end)));
  found
    .then(records, (error) => queried(queries, error))
    .then((nodes) => made.replaceChildren(...nodes))
    .catch((error) => made.replaceChildren(nothing(withHelp(`The records cannot be listed here: ${error.message}.`))))
    .finally(() => made.removeAttribute('aria-busy'));
}

/**
 * The group's first or last result in a step. Without one, the records tell as much.
 * @param {{ topic: string }} topic
 * @param {{ labels: Record<string, string> }} group
 * @param {{ start: number, length: number }} step
 * @param {'oldest' | 'newest'} order
 * @returns {Promise<?Record<string, any>>}
 */
function resultIn(topic, group, { start, length }, order) {
  // A column may be called like another parameter, and its value may be empty.
  const columns = new URLSearchParams(Object.entries(group.labels).map(([name, value]) => [`group.${name}`, value]));
  const question = api(['topics', topic.topic, 'results'], { from: start, to: start + length, order, limit: 1 });
  return get(`${question}&${columns}`).then(
    (answer) => answer.results[0],
    () => null,
  );
}

function inTerminal(topic, group, start, end) {
  const times = `--start ${new Date(start).toISOString()} --end ${new Date(end).toISOString()}`;
  const columns = Object.entries(group.labels ?? {}).map(([name, value]) => ` --group ${quoted(`${name}=${value}`)}`);
  return `streamgauge topic window ${quoted(topic.topic)} ${times}${columns.join('')}`;
}

function figures(topic, result, write) {
  const shown = Object.entries(result).filter(([name]) => topic.columns.includes(name));
  const textOf = (name, value) => (typeof (value ?? 0) === 'number' ? write(name, value) : String(value));
  return shown.map(([name, value]) => h('div', {}, h('dt', {}, name), h('dd', {}, textOf(name, value))));
}

/** The rows of the value's query, for a job that reads several topics. */
async function queried(queries, refusal) {
  const query = refusal.status === 400 && (await queries).queries.at(-1);
  if (!query) throw refusal;
  const shown = outcome();
  shown.show(await post(api(['queries']), { sql: query.sql, format: query.format }, { parse: parseResult }), 'All records', () => null);
  return [shown.node];
}

function records({ count, is_complete, is_approximate, records, silent }) {
  const doubt = is_approximate && 'Approximate: copies of a key lie in several partitions, and the job may have counted another one.';
  const reason = silent.length ? incomplete(silent) : doubt;
  const gap = reason ? h('p', { class: 'incomplete' }, reason) : '';
  if (!count) return [gap, nothing(is_complete ? 'The source topic has no record of this group and window.' : 'None was found in the part of the topic that was searched.')];
  const parts = [
    is_complete ? '' : ', or more',
    count > records.length ? `, here the first ${records.length}` : '',
  ];
  return [gap, h('h3', {}, `Computed from ${plural(count, 'record')}`, h('small', {}, parts.join(''))), recordTable(records)];
}
