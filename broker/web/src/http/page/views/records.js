// Records as rows: folded, a line of names and values to skim; unfolded, the exact bytes.

import { h, keyed } from '../dom.js';
import { Numeral, parseExactly, textOf } from '../exact.js';
import { isSameDay, moment } from '../format.js';
import { recordTools } from './record-tools.js';

const TOKEN = /("(?:[^"\\]|\\.)*")(\s*:)?|([{}[\],])/g;

/** Text with its parts in spans; `field` is marked as the one to blame. */
export function json(value, field) {
  const out = h('code', { class: 'json' });
  let end = 0;
  let blame = false;
  for (const m of value.matchAll(TOKEN)) {
    if (m.index > end)
      (out.append(blame ? h('mark', {}, value.slice(end, m.index)) : value.slice(end, m.index)),
        (blame = false));
    const [whole, string, colon] = m;
    if (colon) (out.append(h('span', { class: 'key' }, whole)), (blame = string === `"${field}"`));
    else if (string && blame) (out.append(h('mark', {}, whole)), (blame = false));
    else out.append(string ? whole : h('span', { class: 'key' }, whole), whole === ',' ? h('wbr') : '');
    end = m.index + whole.length;
  }
  out.append(value.slice(end));
  return out;
}

const TIME = /^\d{4}-\d\d-\d\dT[\d:.]+Z$/;

/** A JSON object as names and values on one line; anything else as it is. */
function summary({ value, headers = [] }) {
  if (value == null) return h('small', {}, 'deleted');
  const parsed = parse(value);
  // A record that was set aside says why.
  const reason = headers.find(([name]) => name === 'streamgauge.reason')?.[1];
  const why = reason && h('span', { class: 'pair reason' }, reason);
  if (!parsed) return h('span', {}, why, value);
  const pairs = [];
  const add = (object, before) => {
    for (const [name, v] of Object.entries(object)) {
      if (isNested(v)) add(v, `${before}${name}.`);
      else
        pairs.push(
          h(
            'span',
            { class: 'pair' },
            h('small', {}, before + name),
            ` ${TIME.test(v) ? moment(Date.parse(v)) : textOf(v)}`,
          ),
        );
    }
  };
  add(parsed, '');
  return h('span', {}, why, pairs);
}

/** A group's key reads as it does in a chart: amber · DE. */
function keyText(key) {
  if (!key) return h('small', {}, 'none');
  const parsed = parse(key);
  if (!parsed) return key;
  const columns = Object.entries(parsed).filter(([name]) => !/^window_(start|end)$/.test(name));
  return columns.map(([, value]) => textOf(value)).join(' · ') || h('small', {}, 'all');
}

/** @param {unknown} value */
const isNested = (value) => !!value && typeof value === 'object' && !(value instanceof Numeral);

/** A JSON object, or nothing. Numbers stay as they are written: an id may be longer than a number can be here. */
function parse(text) {
  try {
    const parsed = parseExactly(text);
    return isNested(parsed) ? parsed : null;
  } catch {
    return null;
  }
}

/** All of a record: its value to the letter, and its headers. */
function whole(record, topic) {
  const { value, headers = [] } = record;
  const shown = h('div', {}, value == null ? h('small', {}, 'deleted') : json(value));
  return h(
    'div',
    {},
    shown,
    headers.map(([name, text]) => h('div', { class: 'json' }, h('span', { class: 'key' }, `${name}: `), text ?? 'null')),
    topic && value != null && recordTools(topic, record, (all) => shown.replaceChildren(h('code', { class: 'json' }, all))),
  );
}

/**
 * One line for each record, so that the eye can run down a column; a click unfolds one. With its
 * `topic`, a record can be read whole.
 */
export function recordTable(records, topic) {
  const body = h('tbody', {});
  const table = h(
    'table',
    { class: 'records' },
    h(
      'thead',
      {},
      h(
        'tr',
        {},
        h('th', { class: 'time' }, 'Time'),
        h('th', { class: 'part n' }, 'Part.'),
        h('th', { class: 'offset n' }, 'Offset'),
        h('th', { class: 'key-column' }, 'Key'),
        h('th', {}, 'Value'),
      ),
    ),
    body,
  );
  table.update = (rows) =>
    keyed(
      body,
      rows,
      // The elements of an unnested list share their offset.
      (r) => `${r.partition}:${r.offset}:${r.value}`,
      (r) => {
        const value = h('td', {}, summary(r));
        const fold = () => value.replaceChildren(row.toggleAttribute('data-unfolded') ? whole(r, topic) : summary(r));
        const row = h(
          'tr',
          {
            tabindex: 0,
            onclick: (e) => !e.target.closest('button') && getSelection().isCollapsed && fold(),
            onkeydown: (e) => e.key === 'Enter' && e.target === row && fold(),
          },
          h('td', { 'data-dated': !isSameDay(r.time_ms, Date.now()) }, moment(r.time_ms)),
          h('td', { class: 'n' }, String(r.partition)),
          h('td', { class: 'n' }, String(r.offset)),
          h('td', {}, keyText(r.key)),
          value,
        );
        return row;
      },
    );
  table.update(records);
  return table;
}
