// The form for one chart of a dashboard. The broker checks the chart before it is taken.

import { labelled, openForm, select } from '../dialog.js';
import { h } from '../dom.js';
import { api, get, post, Refusal } from '../live.js';
import { UNITS } from '../units.js';
import { boardText } from './board-text.js';

/** @typedef {import('./board-text.js').Chart} Chart */
/** @typedef {{ topic: string, columns: string[], group_by: string[] }} Topic */

/**
 * @param {?Chart} chart Null for a new one.
 * @param {(chart: Chart) => void} onDone Gets the chart as the broker describes it.
 * @returns {Promise<void>}
 */
export async function openChartForm(chart, onDone) {
  /** @type {{ items: Topic[] }} */
  const { items } = await get(api(['derived']));
  const topics = items.filter(({ columns }) => columns.length);
  const old = chart ?? { topic: topics[0]?.topic ?? '' };
  const oldColumns = old.column ? [old.column] : (old.columns ?? []);
  if (chart && !topics.some(({ topic }) => topic === chart.topic))
    topics.unshift({ topic: chart.topic, columns: oldColumns, group_by: chart.by ?? [] });

  const topic = choice(topics.map((it) => [it.topic, it.topic]), old.topic);
  const type = choice(
    [['line', 'Lines'], ['figure', 'Figure'], ['table', 'Table'], ['bars', 'Bars']],
    old.type,
  );
  const size = choice([['normal', 'Normal'], ['wide', 'Wide'], ['large', 'Large']], old.size);
  const reduce = choice([['auto', 'Time range, if exact'], ['last', 'Last window']], old.reduce);
  const title = h('input', { value: old.title });
  const unit = h('input', { value: unitText(old.unit), list: 'units', placeholder: 'From the expression' });
  const compare = h('input', { value: old.compare, list: 'shifts', placeholder: 'Such as 1w' });
  const groups = h('input', { value: old.groups });
  const largest = h('input', { type: 'number', min: 1, max: 50, value: old.largest });
  const columns = checkboxes('Columns');
  const by = checkboxes('Group by; the others are combined');
  const reduceField = labelled('Value of', reduce);
  const axis = choice(
    [['zero', 'From zero'], ['fitted', 'Fitted to the values'], ['stacked', 'Stacked, from zero']],
    old.stack ? 'stacked' : old.zero === false ? 'fitted' : 'zero',
  );
  const axisField = labelled('Axis', axis);

  const chosen = () => topics.find((it) => it.topic === topic.value);
  const groupColumns = () => chosen()?.group_by ?? [];
  const usualBy = () => (type.value === 'figure' ? [] : groupColumns());
  let wasFigure = type.value === 'figure';

  /** @param {string[]} shown */
  const offerColumns = (shown) => columns.set(chosen()?.columns ?? [], shown);
  offerColumns(chart ? oldColumns : (chosen()?.columns.slice(0, 1) ?? []));
  by.set(groupColumns(), old.by ?? usualBy());
  offerOptions();
  topic.onchange = () => {
    offerColumns(chosen()?.columns.slice(0, 1) ?? []);
    by.set(groupColumns(), usualBy());
  };
  type.onchange = () => {
    if (wasFigure !== (type.value === 'figure')) by.set(groupColumns(), usualBy());
    wasFigure = type.value === 'figure';
    offerOptions();
  };

  function offerOptions() {
    reduceField.hidden = type.value === 'line';
    axisField.hidden = type.value !== 'line';
  }

  /** @returns {Chart} */
  function read() {
    const [names, kept] = [columns.get(), by.get()];
    return {
      topic: topic.value,
      type: /** @type {Chart['type']} */ (type.value),
      title: title.value.trim(),
      ...(names.length === 1 ? { column: names[0] } : { columns: names }),
      by: String(kept) === String(usualBy()) ? null : kept,
      unit: unitsOf(unit.value.trim()),
      compare: compare.value.trim(),
      reduce: type.value === 'line' ? 'auto' : reduce.value,
      zero: type.value !== 'line' || axis.value !== 'fitted',
      stack: type.value === 'line' && axis.value === 'stacked',
      groups: groups.value,
      largest: largest.value ? Number(largest.value) : null,
      size: size.value,
    };
  }

  async function submit() {
    if (!topics.length) throw new Error('There is no derived topic yet. Declare a job first.');
    const declaration = boardText({ name: 'draft', variables: [], charts: [read()] });
    try {
      const { charts } = await post(api(['dashboards', 'preview']), { declaration });
      // Closing the form moves the focus, so the caller acts after that.
      form.closed.addEventListener('abort', () => onDone(charts[0]));
      return true;
    } catch (error) {
      if (!(error instanceof Refusal) || !error.errors.length) throw error;
      const reasons = error.errors.map(({ reason, suggestion }) =>
        [reason.replace(/^(chart 1: |charts\.)/, ''), suggestion].filter(Boolean).join('; '),
      );
      form.refuse(reasons.join('\n'));
      return false;
    }
  }

  /** @param {HTMLElement[]} fields */
  const row = (...fields) => h('div', { class: 'fields' }, fields);
  const form = openForm({
    title: chart ? 'Edit a chart' : 'Add a chart',
    action: chart ? 'Done' : 'Add',
    isWide: true,
    submit,
    content: [
      row(labelled('Topic', topic), labelled('Type', type), labelled('Title', title)),
      columns.node,
      by.node,
      row(labelled('Unit', unit), labelled('Compare with earlier', compare), reduceField, axisField),
      row(labelled('Only groups with', groups), labelled('Maximum groups', largest), labelled('Size', size)),
      suggestions('units', UNITS),
      suggestions('shifts', ['1h', '1d', '1w']),
    ],
  });
}

/**
 * @param {[string, string][]} options
 * @param {string} [value]
 * @returns {HTMLSelectElement}
 */
const choice = (options, value) => Object.assign(select(options), value ? { value } : {});

/** @type {(id: string, values: string[]) => HTMLElement} */
const suggestions = (id, values) =>
  h('datalist', { id }, values.map((value) => h('option', { value })));

/**
 * @param {string} legend
 * @returns {{ node: HTMLElement, set: (all: string[], chosen: string[]) => void, get: () => string[] }}
 */
function checkboxes(legend) {
  const node = h('fieldset', { class: 'checks' });
  /** @type {HTMLInputElement[]} */
  let boxes = [];
  return {
    node,
    set(all, chosen) {
      // The chosen ones keep their order.
      boxes = [...new Set([...chosen, ...all])].map((value) =>
        h('input', { type: 'checkbox', value, checked: chosen.includes(value) }),
      );
      node.replaceChildren(h('legend', {}, legend), ...boxes.map((it) => h('label', {}, it, it.value)));
      node.hidden = !boxes.length;
    },
    get: () => boxes.filter((box) => box.checked).map((box) => box.value),
  };
}

/**
 * Units by column are written as in `revenue: EUR, size: bytes`.
 * @param {Chart['unit']} units
 * @returns {string}
 */
function unitText(units) {
  if (units == null || typeof units === 'string') return units ?? '';
  return Object.entries(units).map((entry) => entry.join(': ')).join(', ');
}

/**
 * @param {string} text
 * @returns {Chart['unit']}
 */
function unitsOf(text) {
  const entries = text.split(',').map((entry) => entry.split(': ').map((part) => part.trim()));
  return entries.every((entry) => entry.length === 2) ? Object.fromEntries(entries) : text;
}
