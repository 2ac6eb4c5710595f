// The dialog for a new silence: its matchers, its time, and the alerts that it matches now.

import { labelled, openForm, reasonOf, select } from '../dialog.js';
import { h, icon, withHelp } from '../dom.js';
import { number, plural } from '../format.js';
import { api, post, send } from '../live.js';
import { debounced, repeat } from '../request.js';
import { localText } from '../times.js';

/** @typedef {{ name: string, operator: string, value: string }} Matcher */

/**
 * @typedef {object} Preview
 * @property {number} matched
 * @property {{ alert: string, labels: Record<string, string> }[]} alerts
 */

const HOUR_MS = 3_600_000;
const OPERATORS = ['=', '!=', '=~', '!~'];
/** @type {[number, string][]} */
const LENGTHS = [
  [1, '1 hour'],
  [4, '4 hours'],
  [24, '1 day'],
  [168, '1 week'],
];
const MATCHED_SHOWN = 5;

/**
 * @param {Record<string, string>} [labels] Those of the alert to silence, with its name as `alert`.
 */
export function openSilence(labels = { alert: '' }) {
  const matchers = matcherRows(labels, retest);
  const times = timeFields(retest);
  const comment = h('input', { placeholder: 'Why? Others will read it' });
  const by = h('input', { value: localStorage.getItem('name') ?? '' });
  const matched = h('div', { class: 'notes matched', role: 'status' });
  const body = () => ({ matchers: matchersOf(matchers.read()), ...times.read() });
  const preview = debounced(test, (error) => {
    matched.ariaBusy = null;
    matched.replaceChildren(h('p', { 'data-warn': true }, withHelp(reasonOf(error))));
  });
  const form = openForm({
    title: labels.alert ? `Silence ${labels.alert}` : 'New silence',
    action: 'Silence',
    content: [
      h('p', { class: 'quiet' }, 'Alerts that satisfy all matchers stay listed, but notify nobody.'),
      matchers.node,
      times.node,
      h('div', { class: 'fields' }, labelled('Comment', comment), labelled('Your name', by)),
      matched,
    ],
    async submit() {
      localStorage.setItem('name', by.value);
      await send('POST', api(['silences']), { ...body(), by: by.value, comment: comment.value });
      return true;
    },
  });
  form.closed.addEventListener('abort', preview.stop);
  if (labels.alert) comment.focus();
  retest();

  function retest() {
    matched.ariaBusy = 'true';
    preview.start();
  }

  /** @param {AbortSignal} signal */
  function test(signal) {
    let shown = '';
    return repeat(async () => {
      const isBlank = matchers.read().every(({ value }) => !value);
      /** @type {?Preview} */
      const found = isBlank ? null : await post(api(['silences', 'preview']), body(), { signal });
      const outcome = JSON.stringify([found?.matched, found?.alerts]);
      if (outcome !== shown) matched.replaceChildren(...describe(found));
      shown = outcome;
      matched.ariaBusy = null;
    }, signal);
  }
}

/**
 * @param {?Preview} preview Null until a matcher has a value.
 * @returns {HTMLElement[]}
 */
function describe(preview) {
  if (!preview) return [h('p', { class: 'quiet' }, 'Enter a value to see the alerts that match.')];
  const { matched, alerts } = preview;
  if (!matched) return [h('p', {}, h('b', {}, 'No active alert matches.'))];
  const rows = alerts.slice(0, MATCHED_SHOWN).map(({ alert, labels }) => {
    const pairs = Object.entries(labels).map(([name, value]) => `${name}=${value}`);
    return h('li', {}, alert, ' ', h('small', {}, pairs.join(' ')));
  });
  const more = matched - rows.length;
  return [
    h('p', {}, h('b', {}, `${plural(matched, 'active alert matches', 'active alerts match')}:`)),
    h('ul', {}, rows, more > 0 && h('li', { class: 'quiet' }, `and ${number(more)} more`)),
  ];
}

/**
 * Only the API's object form takes any name of a label, and only its list has operators.
 * @param {Matcher[]} matchers
 * @returns {Record<string, string> | string[]}
 */
function matchersOf(matchers) {
  const equal = matchers.filter(({ operator }) => operator === '=');
  const labels = Object.fromEntries(equal.map(({ name, value }) => [name, value]));
  if (Object.keys(labels).length === matchers.length) return labels;
  return matchers.map(
    ({ name, operator, value }) => `${name}${operator}"${value.replace(/["\\]/g, '\\$&')}"`,
  );
}

/**
 * @param {Record<string, string>} labels
 * @param {() => void} onEdit
 * @returns {{ node: HTMLElement, read: () => Matcher[] }}
 */
function matcherRows(labels, onEdit) {
  /** @type {Set<Matcher>} An input would drop the line breaks of a value that nobody edits. */
  const matchers = new Set();
  const rows = h('ul', { class: 'matchers' });
  const more = h('button', { type: 'button', onclick: () => add('', '').focus() }, 'Add a matcher');

  /**
   * @param {string} name
   * @param {string} value
   * @returns {HTMLElement} The row's first control.
   */
  function add(name, value) {
    const matcher = { name, operator: '=', value };
    /** @param {keyof Matcher} field */
    const edit = (field) => (/** @type {{ target: HTMLInputElement }} */ event) => {
      matcher[field] = event.target.value;
      onEdit();
    };
    /** @type {(label: string, field: keyof Matcher) => HTMLElement} */
    const input = (label, field) =>
      h('input', {
        'aria-label': label,
        placeholder: label,
        value: matcher[field],
        required: field === 'name',
        autocapitalize: 'off',
        spellcheck: 'false',
        oninput: edit(field),
      });
    const remove = () => (matchers.delete(matcher), row.remove(), more.focus(), onEdit());
    const first = input('Label', 'name');
    const row = h(
      'li',
      {},
      first,
      select(
        OPERATORS.map((operator) => [operator, operator]),
        { 'aria-label': 'Operator', onchange: edit('operator') },
      ),
      input('Value', 'value'),
      h(
        'button',
        { type: 'button', class: 'plain', 'aria-label': 'Remove this matcher', onclick: remove },
        icon('close'),
      ),
    );
    matchers.add(matcher);
    rows.append(row);
    return first;
  }

  for (const [name, value] of Object.entries(labels)) add(name, value);
  const read = () => [...matchers].filter(({ name }) => name);
  return { node: h('div', {}, rows, more), read };
}

/**
 * The start and the end, in the browser's time zone.
 * @param {() => void} onEdit
 * @returns {{ node: HTMLElement, read: () => { from?: number, until?: number, hours?: number } }}
 */
function timeFields(onEdit) {
  /** @type {?number} The end follows the start by this, until the user sets it. */
  let hours = 1;
  /** A start that nobody has changed is the moment at which the broker gets the silence. */
  let isPlanned = false;
  /** @param {() => void} change */
  const edit = (change) => () => (change(), draw(), onEdit());
  /** @param {() => void} change */
  const field = (change) =>
    h('input', { type: 'datetime-local', required: true, oninput: edit(change) });
  const start = field(() => (isPlanned = true));
  const end = field(() => (hours = null));
  const lengths = LENGTHS.map(([count, name]) =>
    h('button', { type: 'button', onclick: edit(() => (hours = count)) }, name),
  );
  const { timeZone } = Intl.DateTimeFormat().resolvedOptions();

  function draw() {
    const from = Date.parse(start.value);
    if (hours && from) end.value = toMinute(from + hours * HOUR_MS);
    lengths.forEach((button, i) => (button.ariaPressed = String(LENGTHS[i][0] === hours)));
  }

  function read() {
    const [from, until] = [Date.parse(start.value), Date.parse(end.value)];
    if (!from || !until) throw new Error('Enter the start and the end.');
    if (isPlanned) return from > Date.now() ? { from, until } : { until };
    return hours ? { hours } : { until };
  }

  start.value = toMinute(Date.now());
  draw();
  const node = h(
    'div',
    { class: 'notes' },
    h('div', { class: 'fields' }, labelled('Start', start), labelled('End', end)),
    h(
      'div',
      { class: 'lengths' },
      h('div', { class: 'choices', role: 'group', 'aria-label': 'For how long' }, lengths),
      h('small', {}, `Times in ${timeZone}`),
    ),
  );
  return { node, read };
}

/** @type {(time: number) => string} */
const toMinute = (time) => localText(time).slice(0, 16);
