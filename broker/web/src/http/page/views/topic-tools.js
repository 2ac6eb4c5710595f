// What one can do with a topic besides watching it: create it, write to it, seek in it, and see its
// settings.

import { labelled, openForm } from '../dialog.js';
import { h } from '../dom.js';
import { moment, plural } from '../format.js';
import { api, send } from '../live.js';
import { command, quoted } from '../part.js';
import { fetched } from '../request.js';
import { link } from '../state.js';
import { localTime } from '../times.js';
import { recordTable } from './records.js';

/** @typedef {{ partition?: number | string, offset?: number | string, time?: number }} Position */
/** @typedef {{ partition: number, offset: number, time_ms: number }} StoredRecord */

/** The broker returns at most this many records from a position. */
const RECORDS_MAX = 100;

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
  openForm({
    title: `Send a record to ${topic}`,
    content: [
      labelled('Key', key),
      labelled('Value', value),
      h(
        'p',
        { class: 'quiet' },
        'The text is written as it is. All consumers and jobs of the topic will read it.',
      ),
    ],
    action: 'Send',
    async submit() {
      await send('POST', api(['topics', topic, 'records']), {
        key: key.value || undefined,
        value: value.value,
      });
      onSent();
      return true;
    },
  });
}

/**
 * @param {string} topic
 * @returns {HTMLElement}
 */
export function settingsTable(topic) {
  /** @param {{ configs: { name: string, value: ?string, is_own: boolean }[] }} response */
  function show({ configs }) {
    const own = configs.filter(({ is_own }) => is_own);
    const rows = [...own, ...configs.filter(({ is_own }) => !is_own)].map(
      ({ name, value, is_own }) =>
        h(
          'tr',
          { class: is_own ? null : 'quiet' },
          h('td', {}, name),
          h('td', {}, h('code', {}, value ?? '')),
          h('td', {}, is_own ? 'topic' : 'default'),
        ),
    );
    const head = h(
      'tr',
      {},
      ['Setting', 'Value', 'Set by'].map((name) => h('th', {}, name)),
    );
    return [
      h(
        'section',
        { class: 'scroll', tabindex: 0, 'aria-label': 'Settings' },
        h('table', { class: 'facts settings' }, h('thead', {}, head), h('tbody', {}, rows)),
      ),
    ];
  }
  return h(
    'div',
    {},
    fetched(api(['topics', topic, 'configs']), show).node,
    command(`streamgauge topic describe ${quoted(topic)}`),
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
  const { partition, offset, time } = position;
  const isOfOne = partition !== '' && partition != null;
  const start = `${time == null ? `offset ${offset}` : moment(time)}${isOfOne ? ` in partition ${partition}` : ''}`;
  const back = h('button', { onclick: () => onSeek(null) }, 'Back to the newest');

  /** @param {{ records: StoredRecord[] }} response */
  function show({ records }) {
    const last = records.at(-1);
    if (!last) return [h('p', { class: 'quiet' }, `There are no records from ${start} on.`)];
    const isFull = records.length >= RECORDS_MAX;
    const count = `${isFull ? 'The first ' : ''}${plural(records.length, 'record')}`;
    const next = () => onSeek({ partition, offset: last.offset + 1 });
    return [
      h(
        'p',
        { class: 'quiet' },
        `${count} from ${start} on, oldest first. `,
        isOfOne && h('button', { class: 'plain', onclick: next }, 'Next'),
      ),
      h('section', { class: 'scroll tail', tabindex: 0, 'aria-label': 'Records' }, recordTable(records)),
    ];
  }

  return h(
    'div',
    { class: 'sought' },
    fetched(api(['topics', topic, 'records'], position), show).node,
    back,
  );
}
