// Edits the YAML of a dashboard line by line, so that comments and spelling survive. Only the
// broker parses it. A text in another style than one field or chart per block is written anew.

import { ago, durationText, localText, localTime } from '../times.js';

/**
 * @typedef {object} Chart As the broker describes it.
 * @property {string} topic
 * @property {'line' | 'figure' | 'table' | 'bars'} [type]
 * @property {?string} [title]
 * @property {?string} [column]
 * @property {string[]} [columns]
 * @property {?string[]} [by]
 * @property {?import('../units.js').Units} [unit]
 * @property {?string} [compare]
 * @property {string} [reduce]
 * @property {?string} [groups]
 * @property {?number} [largest]
 * @property {string} [size]
 * @property {boolean} [zero]
 * @property {boolean} [stack]
 */

/**
 * @typedef {object} Board
 * @property {string} name
 * @property {?string} [title]
 * @property {?string} [description]
 * @property {?(string | { from: number, to: number })} [range] A text is typed, and no range yet.
 * @property {string[]} variables
 * @property {Chart[]} charts
 */

/** @typedef {{ head: string[], items: string[][], tail: string[], indent: string }} Parts */

/** The fields of a chart in their written order, each with the default that is left out. */
const FIELDS = {
  topic: null,
  type: 'line',
  title: null,
  column: null,
  columns: '[]',
  by: null,
  unit: null,
  compare: null,
  reduce: 'auto',
  zero: 'true',
  stack: 'false',
  groups: null,
  largest: null,
  size: 'normal',
};

/** @type {(line: string) => boolean} */
const isRemark = (line) => /^\s*(#|$)/.test(line);
/** @type {(text: string) => string[]} */
const linesOf = (text) => text.replace(/\n$/, '').split('\n');
/** @type {(lines: string[]) => string} */
const textOf = (lines) => `${lines.join('\n')}\n`;

/**
 * A value in YAML's flow style.
 * @param {unknown} value
 * @returns {string}
 */
function flow(value) {
  if (Array.isArray(value)) return `[${value.map(flow).join(', ')}]`;
  if (typeof value === 'object' && value) {
    const entries = Object.entries(value).map(([key, it]) => `${flow(key)}: ${flow(it)}`);
    return `{ ${entries.join(', ')} }`;
  }
  const word = String(value);
  const isPlain = /^(\p{L}|\d+[smhdwy]\b)([\p{L}\d_./ -]*[\p{L}\d_])?$/u.test(word);
  return isPlain && !/^(true|false|null|yes|no|on|off)$/i.test(word) ? word : JSON.stringify(value);
}

/**
 * @param {Chart} chart
 * @returns {string}
 */
function chartText(chart) {
  const given = new Map(Object.entries(chart));
  const fields = Object.entries(FIELDS).filter(([name, usual]) => {
    const value = given.get(name);
    return value != null && value !== '' && flow(value) !== usual;
  });
  return flow(Object.fromEntries(fields.map(([name]) => [name, given.get(name)])));
}

/**
 * @param {Board['range']} range
 * @param {(time: number) => string} [write]
 * @returns {string} A duration, or two times with `to` between them.
 */
export function rangeText(range, write = (time) => localText(time).replace('T', ' ')) {
  if (range == null || typeof range === 'string') return range ?? '';
  if (range.from < 0) return durationText(-range.from);
  return [range.from, range.to].map((time) => write(time)).join(' to ');
}

/**
 * Reads the times as the form of the time range does.
 * @param {string} typed
 * @returns {Board['range']}
 */
export function typedRange(typed) {
  const [start, end = 'now', ...rest] = typed.split(/ +to +/);
  if (rest.length) return typed;
  if (ago(start) > 0 && ago(end) === 0) return { from: -Math.round(ago(start)), to: 0 };
  const [from, to] = [start, end].map((it) => (ago(it) >= 0 ? Date.now() - ago(it) : localTime(it)));
  return from > 0 && to > 0 && typed !== start ? { from, to } : typed;
}

/**
 * @param {Board} board
 * @returns {Record<string, unknown>} Its optional fields as YAML has them; falsy if not set.
 */
function optionalFields({ title, description, range, variables }) {
  const [from, to] = rangeText(range, (time) => new Date(time).toJSON()).split(/ +to +/);
  const time = to ? { from, to } : from;
  return { title, description, range: time, variables: variables.length && variables };
}

/**
 * @param {Board} board
 * @returns {string}
 */
export function boardText(board) {
  const { name, charts } = board;
  const given = Object.entries(optionalFields(board)).filter(([, value]) => value);
  return textOf([
    `dashboard: ${flow(name)}`,
    ...given.map(([field, value]) => `${field}: ${flow(value)}`),
    'charts:',
    ...charts.map((chart) => `  - ${chartText(chart)}`),
  ]);
}

/**
 * The lines of a top-level field, without the comments that follow it.
 * @param {string[]} lines
 * @param {string} field
 * @returns {?[start: number, end: number]}
 */
function blockOf(lines, field) {
  const start = lines.findIndex((line) => new RegExp(`^["']?${field}["']? *:`).test(line));
  if (start < 0) return null;
  let end = lines.findIndex((line, i) => i > start && /^([^\s#-]|---)/.test(line));
  if (end < 0) end = lines.length;
  while (isRemark(lines[end - 1])) end--;
  return [start, end];
}

/**
 * Sets or removes a top-level field.
 * @param {string} text
 * @param {Board} board With the new value.
 * @param {'dashboard' | 'title' | 'range' | 'variables'} field
 * @returns {string}
 */
export function withField(text, board, field) {
  const lines = linesOf(text);
  const charts = blockOf(lines, 'charts');
  if (!charts) return boardText(board);
  const value = field === 'dashboard' ? board.name : optionalFields(board)[field];
  const [start, end] = blockOf(lines, field) ?? [charts[0], charts[0]];
  const isSet = field === 'dashboard' || value;
  lines.splice(start, end - start, ...(isSet ? [`${field}: ${flow(value)}`] : []));
  return textOf(lines);
}

/**
 * Changes the list of charts. A chart keeps its lines, unless it is new or has changed.
 * @param {string} text
 * @param {Board} before What the text declares.
 * @param {{ chart: Chart, from?: number }[]} charts Each with its position in `before`.
 * @returns {string}
 */
export function withCharts(text, before, charts) {
  const parts = partsOf(linesOf(text));
  if (parts?.items.length !== before.charts.length)
    return boardText({ ...before, charts: charts.map(({ chart }) => chart) });
  const items = charts.flatMap(({ chart, from = -1 }) => {
    const old = parts.items[from] ?? [];
    if (chart === before.charts[from]) return old;
    const comments = old.slice(0, Math.max(0, old.findIndex((line) => !isRemark(line))));
    return [...comments, `${parts.indent}- ${chartText(chart)}`];
  });
  return textOf([...parts.head, ...items, ...parts.tail]);
}

/**
 * @param {string[]} lines
 * @returns {?Parts} Each item has the comments above it. Null unless `charts` is a block sequence.
 */
function partsOf(lines) {
  const [start, end] = blockOf(lines, 'charts') ?? [0, 0];
  if (!/^charts *:\s*(#.*)?$/.test(lines[start])) return null;
  const body = lines.slice(start + 1, end);
  const indent = (body.find((line) => !isRemark(line)) ?? '  -').match(/^ *(?=-)/)?.[0];
  if (indent == null) return null;
  /** @type {string[][]} */
  const items = [];
  /** @type {string[]} */
  let pending = [];
  for (const line of body) {
    pending.push(line);
    if (isRemark(line)) continue;
    if (line.startsWith(`${indent}-`)) items.push([]);
    items.at(-1)?.push(...pending);
    pending = [];
  }
  return { head: lines.slice(0, start + 1), items, tail: lines.slice(end), indent };
}
