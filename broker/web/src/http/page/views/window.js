// The records behind one window: what a value in a chart is made of.

import { h } from '../dom.js';
import { formatFor, period, plural } from '../format.js';
import { api, get } from '../live.js';
import { command, nothing, quoted } from '../part.js';
import { recordTable } from './records.js';

const dialog = h('dialog', {
  class: 'drawer',
  'aria-label': 'Window',
  onclick: (e) => e.target === dialog && dialog.close(),
});
document.body.append(dialog);

/** `group` is one of a chart, with its name and its columns. */
export function openWindow(topic, group, start, end) {
  const labels = JSON.stringify(group.labels ?? {});
  const head = h(
    'header',
    {},
    h('h2', {}, topic.topic),
    h('button', { class: 'plain', onclick: () => dialog.close(), autofocus: true }, 'Close'),
  );
  const lead = h('p', { class: 'lead' }, h('b', {}, group.name || 'All records'), `, ${period(start, end)}`);
  const result = h('dl', { class: 'figures' });
  const made = h('div', { 'aria-busy': 'true' }, h('p', { class: 'quiet' }, 'Looking for the records…'));
  dialog.replaceChildren(head, lead, result, made, command(inTerminal(topic, group, start, end)));
  if (!dialog.open) dialog.showModal();

  // A column may be called like another parameter.
  const columns = Object.entries(group.labels ?? {}).map(([name, value]) => [`group.${name}`, value]);
  const ask = { from: start, to: end, limit: 1, ...Object.fromEntries(columns) };
  get(api(['topics', topic.topic, 'results'], ask))
    .then((answer) => result.replaceChildren(...figures(topic, answer)))
    .catch(() => result.remove()); // The records tell as much.
  get(api(['topics', topic.topic, 'window'], { start, end, group: labels }))
    .then((answer) => made.replaceChildren(...records(answer)))
    .catch((error) => made.replaceChildren(nothing(`The records are not available: ${error.message}.`)))
    .finally(() => made.removeAttribute('aria-busy'));
}

function inTerminal(topic, group, start, end) {
  const times = `--start ${new Date(start).toISOString()} --end ${new Date(end).toISOString()}`;
  const columns = Object.entries(group.labels ?? {}).map(([name, value]) => ` --group ${quoted(`${name}=${value}`)}`);
  return `streamgauge topic window ${quoted(topic.topic)} ${times}${columns.join('')}`;
}

function figures(topic, answer) {
  const [newest] = answer.results ?? [];
  if (!newest) return [];
  const shown = Object.entries(newest).filter(([name]) => topic.columns.includes(name));
  return shown.map(([name, value]) => h('div', {}, h('dt', {}, name), h('dd', {}, formatFor(name)(value))));
}

function records({ count, is_complete, records }) {
  if (!count) return [nothing(is_complete ? 'No record of this group is left in the source topic.' : 'None was found in the part of the topic that was searched.')];
  const parts = [
    is_complete ? '' : ', or more',
    count > records.length ? `, here the first ${records.length}` : '',
  ];
  return [h('h3', {}, `Made of ${plural(count, 'record')}`, h('small', {}, parts.join(''))), recordTable(records)];
}
