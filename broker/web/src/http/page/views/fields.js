// The fields of a topic, from a sample of its newest records.

import { reasonOf, select } from '../dialog.js';
import { h, withHelp } from '../dom.js';
import { number, percent, plural } from '../format.js';
import { api, get } from '../live.js';
import { command, quoted } from '../part.js';
import { fetched } from '../request.js';
import { kindOf } from './formats.js';

/**
 * @typedef {object} Sample
 * @property {number} records
 * @property {number} unreadable
 * @property {string} format
 * @property {?{ id: number, type: string, text: string }} schema
 * @property {Field[]} fields
 * @property {?{ field: string, unit: ?string }} time The proposed event-time field.
 * @property {string[]} [notes] What a job needs. Brokers of earlier releases send none.
 */

/** @typedef {{ path: string, types: string[], count: number, example: string }} Field */

/**
 * @typedef {object} Catalog
 * @property {HTMLElement} node
 * @property {() => string[]} names The names of all topics.
 * @property {(sources: string[]) => void} follow Shows the topic that a statement reads.
 * @property {(format: string) => void} decodeAs An empty format is detected.
 * @property {(sources: string[]) => import('../sql.js').Option[]} fields Those known so far.
 * @property {(sources: string[]) => Promise<string>} timeField
 */

/**
 * The topic picker of the query view, with the fields of the chosen topic.
 * @param {object} handlers
 * @param {(topic: string) => void} handlers.onPick
 * @param {(path: string) => void} handlers.onField
 * @param {(format: string) => void} handlers.onDetected The format is empty while it is unknown.
 * @returns {Catalog}
 */
export function catalog({ onPick, onField, onDetected }) {
  /** @type {string[]} */
  let names = [];
  /** @type {string[]} */
  let followed = [];
  let format = '';
  /** @type {Map<string, Promise<Sample>>} */
  const requests = new Map();
  /** @type {Map<string, Sample>} */
  const samples = new Map();
  const picker = select([['', 'Choose a topic']], {
    'aria-label': 'Topic',
    onchange: () => (show(picker.value), onPick(picker.value)),
  });
  const list = h('div', { class: 'field-list' });
  picker.options[0].disabled = true;

  /** @param {string} topic */
  function sample(topic) {
    const request = requests.get(topic) ?? get(api(['topics', topic, 'fields'], { format }));
    requests.set(topic, request);
    request.then(
      (found) => requests.get(topic) === request && samples.set(topic, found),
      () => requests.get(topic) === request && requests.delete(topic),
    );
    return request;
  }

  /** @param {string} topic */
  async function show(topic) {
    picker.value = topic;
    list.replaceChildren();
    const asked = format;
    let detected = '';
    const nodes = await sample(topic).then(
      (found) => {
        if (!asked && found.records) detected = found.format;
        return [h('ul', {}, found.fields.map(row)), ...paragraphs(found)];
      },
      (error) => [problem(error)],
    );
    if (picker.value !== topic || format !== asked) return;
    list.replaceChildren(...nodes);
    onDetected(detected);
  }

  /** @param {Field} field */
  function row({ path, types, example }) {
    const props = {
      class: 'plain',
      title: `${path}, such as ${example}`,
      onclick: () => onField(path),
    };
    return h('li', {}, h('button', props, h('code', {}, path), h('small', {}, types.join(', '))));
  }

  function showFollowed() {
    const known = followed.filter((name) => names.includes(name));
    known.forEach(sample);
    if (known.length && !known.includes(picker.value)) show(known[0]);
  }

  get(api(['topics'])).then(
    (/** @type {{ items: { name: string }[] }} */ { items }) => {
      names = items.map(({ name }) => name).sort();
      for (const name of names) picker.append(h('option', { value: name }, name));
      showFollowed();
    },
    (error) => list.replaceChildren(problem(error)),
  );

  return {
    node: h('aside', {}, h('h1', {}, 'Query'), picker, list),
    names: () => names,
    follow(sources) {
      if (String(sources) === String(followed)) return;
      followed = sources;
      showFollowed();
    },
    decodeAs(chosen) {
      if (chosen === format) return;
      format = chosen;
      requests.clear();
      samples.clear();
      if (picker.value) show(picker.value);
      showFollowed();
    },
    fields(sources) {
      const fields = [...sources, picker.value].flatMap(
        (topic) => samples.get(topic)?.fields ?? [],
      );
      const byPath = new Map(fields.map(({ path, types }) => [path, types.join(', ')]));
      return [...byPath].map(([text, kind]) => ({ text, kind }));
    },
    async timeField(sources) {
      const topic = sources.find((name) => names.includes(name));
      const found = topic ? await sample(topic).catch(() => null) : null;
      return found?.time?.field ?? '_timestamp';
    },
  };
}

const problem = (/** @type {unknown} */ error) =>
  h('p', { class: 'problem' }, withHelp(`Not available: ${reasonOf(error)}.`));

/**
 * @param {Sample} sample
 * @returns {HTMLElement[]}
 */
const paragraphs = (sample) =>
  [describe(sample), ...(sample.notes ?? [])].map((words) => h('p', { class: 'quiet' }, words));

/**
 * @param {Sample} sample
 * @returns {string}
 */
function describe({ records, unreadable, format, time }) {
  if (!records && !unreadable) return 'The topic has no records yet.';
  const sentences = [
    `From the newest ${plural(records, 'record')}, read as ${kindOf(format)}.`,
    unreadable && `${number(unreadable)} unreadable.`,
    time && `The event time seems to be ${time.field}${time.unit ? `, in ${time.unit}` : ''}.`,
  ];
  return sentences.filter(Boolean).join(' ');
}

/**
 * The fields and the schema in the view of a topic.
 * @param {string} topic
 * @returns {HTMLElement}
 */
export function fieldTable(topic) {
  const { node } = fetched(api(['topics', topic, 'fields']), (/** @type {Sample} */ sample) => {
    const { fields, records, schema } = sample;
    const head = h(
      'tr',
      {},
      h('th', {}, 'Field'),
      h('th', {}, 'Types'),
      h('th', { class: 'n' }, 'Present'),
      h('th', {}, 'Example'),
    );
    const rows = fields.map(({ path, types, count, example }) =>
      h(
        'tr',
        {},
        h('td', {}, h('code', {}, path)),
        h('td', {}, types.join(', ')),
        h('td', { class: 'n' }, percent(count / records)),
        h('td', { class: 'quiet', title: example }, h('code', {}, example)),
      ),
    );
    const table = h('table', { class: 'facts' }, h('thead', {}, head), h('tbody', {}, rows));
    return [
      ...paragraphs(sample),
      h('section', { class: 'scroll', tabindex: 0, 'aria-label': 'Fields', hidden: !rows.length }, table),
      ...(schema
        ? [
            h('h2', {}, `Schema ${schema.id} `, h('small', {}, schema.type)),
            h('pre', { class: 'source' }, indented(schema.text)),
          ]
        : []),
    ];
  });
  return h('div', {}, node, command(`streamgauge topic fields ${quoted(topic)}`));
}

/**
 * The registry returns Avro and JSON schemas on one line.
 * @param {string} schema
 * @returns {string}
 */
function indented(schema) {
  // Parsing would round a long number, such as a default value.
  if (/\d{16}/.test(schema)) return schema;
  try {
    return JSON.stringify(JSON.parse(schema), null, 2);
  } catch {
    return schema; // Protobuf
  }
}
