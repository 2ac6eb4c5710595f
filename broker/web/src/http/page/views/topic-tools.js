// What one can do with a topic besides watching it: create it, write to it, seek in it, and
// delete it.

import { consequences, labelled, openForm, reasonOf } from '../dialog.js';
import { h } from '../dom.js';
import { moment, plural } from '../format.js';
import { api, send } from '../live.js';
import { command, incomplete, quoted } from '../part.js';
import { fetched } from '../request.js';
import { leaveDeleted, link } from '../state.js';
import { localTime } from '../times.js';
import { recordTable } from './records.js';

/** @typedef {{ partition?: number | string, offset?: number | string, time?: number, cursor?: ?string, filter?: string }} Position */
/** @typedef {{ partition: number, offset: number, time_ms: number }} StoredRecord */

export function createTopic() {
  const name = h('input', { required: true, spellcheck: 'false', autocapitalize: 'off' });
  const [partitions, replicas] = [0, 1].map(() =>
    h('input', { type: 'number', min: 1, placeholder: 'Default' }),
  );
  openForm({
    title: 'New topic',
    content: [
      labelled('Name', name),
      h(
        'div',
        { class: 'fields' },
        labelled('Partitions', partitions),
        labelled('Replicas', replicas),
      ),
    ],
    action: 'Create the topic',
    async submit() {
      const topic = {
        name: name.value.trim(),
        partitions: partitions.valueAsNumber || undefined,
        replication_factor: replicas.valueAsNumber || undefined,
      };
      await send('POST', api(['topics']), topic);
      location.hash = link('topics', topic.name);
      return true;
    },
  });
}

/**
 * @param {string} topic
 * @param {() => void} onSent
 */
export function sendRecord(topic, onSent) {
  const key = h('input', { placeholder: 'None', spellcheck: 'false' });
  const value = h('textarea', { rows: 5, required: true, autofocus: true, spellcheck: 'false' });
  const headers = h('textarea', { rows: 2, placeholder: 'name: value', spellcheck: 'false' });
  openForm({
    title: `Send a record to ${topic}`,
    content: [
      labelled('Key', key),
      labelled('Value', value),
      labelled('Headers', headers),
      h(
        'p',
        { class: 'quiet' },
        'The text is written as it is. All consumers and jobs of the topic will read it.',
      ),
    ],
    action: 'Send',
    hasChanges: () => !!value.value,
    async submit() {
      await send('POST', api(['topics', topic, 'records']), {
        key: key.value || undefined,
        value: value.value,
        headers: headersOf(headers.value),
      });
      onSent();
      return true;
    },
  });
}

/**
 * @param {string} typed A header on each line.
 * @returns {string[][]}
 */
function headersOf(typed) {
  return typed.split('\n').filter((line) => line.trim()).map((line) => {
    const [, name, value] = line.match(/^\s*([^:]+?)\s*: ?(.*)$/) ?? [];
    if (!name) throw new Error(`The header '${line}' lacks a colon after its name.`);
    return [name, value];
  });
}

/** @param {string} topic */
export function deleteTopic(topic) {
  const address = api(['topics', topic]);
  const name = h('input', { required: true, autocomplete: 'off', autocapitalize: 'off', spellcheck: 'false' });
  const effects = h('div', { class: 'notes', role: 'status' });
  const form = openForm({
    title: `Delete ${topic}?`,
    content: [
      h('p', {}, 'This deletes the topic with all of its records. It cannot be undone.'),
      effects,
      labelled('Type its name to confirm', name),
      command(`streamgauge topic delete ${quoted(topic)}`),
    ],
    action: 'Delete the topic',
    destroys: true,
    async submit() {
      if (name.value.trim() !== topic) throw new Error('That is not the name of the topic.');
      await send('DELETE', address);
      leaveDeleted('topics');
      return true;
    },
  });
  send('DELETE', address, { dry_run: true }).then(
    ({ on_stop }) => effects.replaceChildren(consequences(on_stop)),
    (error) => form.refuse(reasonOf(error)),
  );
}

/**
 * The form that asks for an offset or a time.
 * @param {(position: Position) => void} onSeek
 * @returns {HTMLElement}
 */
export function seekForm(onSeek) {
  const where = h('input', {
    required: true,
    placeholder: 'Offset or time',
    'aria-label': 'Offset or time',
    oninput: () => where.setCustomValidity(''),
  });
  const partition = h('input', {
    type: 'number',
    min: 0,
    placeholder: 'Partition',
    'aria-label': 'Partition',
  });

  /** @param {Event} event */
  function onsubmit(event) {
    event.preventDefault();
    const typed = where.value.trim();
    if (/^\d+$/.test(typed)) return onSeek({ partition: partition.value || 0, offset: typed });
    const time = localTime(typed);
    if (time > 0) return onSeek({ partition: partition.value, time });
    where.setCustomValidity('Enter an offset, or a time such as 14:30 or 2026-03-02 14:30.');
    where.reportValidity();
  }

  return h('form', { class: 'seek', onsubmit }, where, partition, h('button', {}, 'Go'));
}

/**
 * The records from a position on, oldest first.
 * @param {string} topic
 * @param {Position} position
 * @param {(position: ?Position) => void} onSeek Null goes back to the newest records.
 * @returns {HTMLElement}
 */
export function recordsFrom(topic, position, onSeek) {
  const { partition, offset, time, cursor, filter } = position;
  const isOfOne = partition !== '' && partition != null;
  const start = `${time == null ? `offset ${offset}` : moment(time)}${isOfOne ? ` in partition ${partition}` : ''}`;
  const back = h('button', { onclick: () => onSeek(null) }, 'Back to the newest');

  /** @param {{ records: StoredRecord[], next: ?string, is_complete: boolean, silent: number[] }} response */
  function show({ records, next, is_complete, silent }) {
    const which = `${filter ? 'with this text ' : ''}from ${start} on`;
    const why = silent.length ? incomplete(silent) : 'Incomplete: the search has ended at its limit, and the rest of the topic may have more such records.';
    const cut = is_complete ? '' : h('p', { class: 'incomplete' }, why);
    if (!records.length) return [cut, h('p', { class: 'quiet' }, `No record was found ${which}.`)];
    const count = `${cursor ? 'The next ' : next ? 'The first ' : ''}${plural(records.length, 'record')}`;
    const onclick = () => onSeek({ partition, offset, time, cursor: next });
    return [
      cut,
      h('p', { class: 'quiet' }, `${count} ${which}, oldest first. `, next && h('button', { onclick }, 'Next')),
      h('section', { class: 'scroll tail', tabindex: 0, 'aria-label': 'Records' }, recordTable(records, topic)),
    ];
  }

  return h(
    'div',
    { class: 'sought' },
    fetched(api(['topics', topic, 'records'], position), show).node,
    back,
  );
}
