// What is in a topic, as it comes.

import { content, h, text } from '../dom.js';
import { bytes, duration, moment, number, plural, rate } from '../format.js';
import { api, now } from '../live.js';
import { command, part, quoted } from '../part.js';
import { debounced, polled } from '../request.js';
import { offered } from '../session.js';
import { firstQuery } from '../sql.js';
import { boundTo, link, onAddress, parameter, set } from '../state.js';
import { fieldTable } from './fields.js';
import { importFile } from './import.js';
import { listAndDetail } from './list.js';
import { showChart } from './panel.js';
import { recordTable } from './records.js';
import { currentRows } from './rows.js';
import { consumerTable, partitionTable } from './topic-partitions.js';
import { settingsTable } from './topic-settings.js';
import { createTopic, deleteTopic, recordsFrom, seekForm, sendRecord } from './topic-tools.js';

/** The broker lists so many of the newest records. */
const TAIL_LENGTH = 50;
/** The parameters of the address that name a position in the topic. */
const NEWEST = { partition: null, offset: null, time: null, cursor: null };

export function topics(main, context) {
  listAndDetail(main, context, {
    view: 'topics',
    title: 'Topics',
    emptyText: 'No topic yet. Drop a file here, or create one with Kafka’s tools or with: streamgauge topic create orders',
    figure: (t) => (t.offline ? 'offline' : t.under_replicated ? 'under-replicated' : t.bytes == null ? 'unknown' : `${bytes(t.bytes)} · ${rate(t.per_second)}`),
    warn: (t) => t.offline + t.under_replicated > 0 || t.bytes == null,
    action: offered('create_topics', h('button', { onclick: createTopic }, 'New topic')),
    detail: (node, name) => node.append(...detail(name, context)),
  });
}

/**
 * @param {string} name
 * @param {{ on: Function, onLeave: Function }} context
 * @returns {HTMLElement[]}
 */
function detail(name, context) {
  const chart = h('div', {});
  const rows = h('div', {});
  const pane = h('div', { class: 'pane' });
  const newest = records(name, context);
  const [partitions, consumers] = [partitionTable(name, context), consumerTable(name, context)];
  const panes = {
    Records: () => newest,
    Fields: () => fieldTable(name),
    Partitions: () => partitions,
    Consumers: () => consumers,
    Settings: () => settingsTable(name),
  };
  const tabs = Object.keys(panes).map((title) => h('button', { onclick: () => set({ tab: title }) }, title));
  onAddress(context, () => {
    const title = Object.hasOwn(panes, parameter('tab')) ? parameter('tab') : 'Records';
    for (const tab of tabs) tab.ariaPressed = String(tab.textContent === title);
    content(pane, title, panes[title]);
  });
  const actions = h(
    'div',
    { class: 'actions' },
    h('a', { class: 'button', href: link('query', '', { sql: firstQuery(name) }) }, 'Query this topic'),
    offered('write_topic', h('button', { onclick: () => sendRecord(name, () => set({ tab: null, ...NEWEST })) }, 'Send a record'), { topic: name }),
    offered('write_topic', h('button', { onclick: () => importFile(name) }, 'Import a file'), { topic: name }),
    offered('delete_topic', h('button', { onclick: () => deleteTopic(name) }, 'Delete'), { topic: name }),
  );
  return [
    h('header', { class: 'head' }, h('h1', {}, name), actions),
    part(context.on, api(['topics', name]), (node) => head(node, chart, rows, context), { rows: 2 }),
    chart,
    rows,
    h('div', { class: 'choices panes', role: 'group', 'aria-label': 'About the topic' }, tabs),
    pane,
  ];
}

/**
 * The newest records, or those from a position that the user has asked for.
 * @param {string} name
 * @param {{ on: Function, onLeave: Function }} context
 * @returns {HTMLElement}
 */
function records(name, context) {
  const search = h('input', {
    type: 'search',
    placeholder: 'Show only records with this text',
    'aria-label': 'Search records',
    ...boundTo('search', { cursor: null }),
  });
  const sought = h('div', {});
  const question = () => (position() ? null : api(['topics', name, 'tail'], { filter: parameter('search'), cursor: parameter('cursor') }));
  // A search can take seconds, for which the stream's other questions would have to wait.
  const isSearch = () => !!(parameter('search') || parameter('cursor'));
  /** @type {(question: () => ?string, callback: Function) => void} */
  const on = (asked, callback) => {
    context.on(() => (isSearch() ? null : asked()), callback);
    polled(() => (isSearch() ? asked() : null), callback, context);
  };
  const newest = part(on, question, (node) => tail(node, name, question), { rows: 8 });
  // The same position may have new records.
  const seek = (wanted) => ((sought.made = null), set({ ...NEWEST, ...wanted }, false));
  const show = async () => content(sought, position(), (at) => (at ? recordsFrom(name, at, seek) : []));
  // Each page may search much of the topic, so it waits for a pause in the typing.
  const typing = debounced(show, reportError);
  onAddress(context, () => {
    if (document.activeElement === search && position()) typing.start();
    else show();
    newest.hidden = !!position();
  });
  const tools = h('div', { class: 'tail-head' }, search, seekForm(seek));
  return h('div', {}, tools, newest, sought, command(`streamgauge consume ${quoted(name)}`));
}

/** @returns {?import('./topic-tools.js').Position} The position that the address names. */
function position() {
  const [partition, offset, time, cursor] = Object.keys(NEWEST).map(parameter);
  const others = { cursor, filter: parameter('search') };
  if (offset) return { partition: partition || 0, offset, ...others };
  return new Date(Number(time)).getTime() > 0 ? { partition, time: Number(time), ...others } : null;
}

function head(node, chart, rows, context) {
  const description = h('p', { class: 'quiet' });
  const figures = h('dl', { class: 'figures' });
  node.append(description, figures);
  let hasAsked = false;
  return (t) => {
    text(description, t.description ?? '');
    const values = {
      // Compaction and transaction markers leave offsets without a record.
      [t.is_compacted ? 'offsets' : 'records']: number(t.offsets),
      rate: rate(t.per_second),
      partitions: t.offline ? `${t.offline} of ${t.partitions} offline` : t.partitions,
      replicas: t.replicas,
      size: bytes(t.bytes),
      retention: kept(t),
      ...(t.backup && savedTimes(t.backup)),
    };
    figures.replaceChildren(
      ...Object.entries(values).map(([key, value]) => figure(key, String(value))),
      ...(t.source ? [figure('derived from', h('a', { href: link('topics', t.source) }, t.source))] : []),
    );
    if (t.mirror_link) {
      const origin = h('a', { href: link('links', t.mirror_link) }, t.mirror_link);
      figures.append(figure('read-only mirror of', origin));
    }
    if (t.has_rows && !rows.firstChild) rows.append(currentRows(t.name, context));
    if (t.source && !hasAsked) {
      hasAsked = true;
      showChart(t.name, context, chart).catch(() => (hasAsked = false));
    }
  };
}

const figure = (name, value) => h('div', {}, h('dt', {}, name), h('dd', {}, value));

/**
 * @param {{ is_enabled: boolean, saved_ms: ?number, cluster_saved_ms: ?number }} backup
 * @returns {Record<string, string>}
 */
function savedTimes({ is_enabled, saved_ms, cluster_saved_ms }) {
  const [own, cluster] = [saved_ms, cluster_saved_ms].map((time) => (time ? `up to ${moment(time)}` : 'not yet'));
  return { saved: is_enabled ? own : 'no', 'cluster saved': cluster };
}

function kept({ retention_ms, is_compacted }) {
  if (is_compacted) return retention_ms < 0 ? 'compacted' : `compacted, ${duration(retention_ms)}`;
  return retention_ms < 0 ? 'unlimited' : duration(retention_ms);
}

/** Holds still while the reader has scrolled down or selected something; says what came meanwhile. */
function tail(node, topic, question) {
  const note = h('span', {});
  const table = recordTable([], topic);
  const scroller = h('section', { class: 'scroll tail', tabindex: 0, 'aria-label': 'Newest records' }, table);
  let [shown, latest] = [{ question: null, records: [], next: null }, null];
  const fresh = h('button', { class: 'fresh', hidden: true, onclick: () => ((shown.question = null), update(latest)) });
  const older = h('button', { onclick: () => set({ cursor: shown.next }, false) }, 'Older');
  const back = h('button', { onclick: () => set({ cursor: null }, false) }, 'Back to the newest');
  node.append(h('p', { class: 'quiet paging' }, note, older, back), fresh, scroller);
  return update;

  function update(answer) {
    const { records, next } = (latest = answer);
    const isSame = shown.question === question();
    const isRead =
      scroller.scrollTop > 8 ||
      !!table.querySelector('[data-unfolded]') ||
      (!getSelection().isCollapsed && scroller.contains(getSelection().anchorNode));
    const still = isRead && isSame && shown.records.length > 0;
    const newer = records.findIndex((r) => r.time_ms <= shown.records[0]?.time_ms);
    fresh.hidden = !still || !newer;
    if (still) {
      const count = newer < 0 ? `${records.length} or more` : number(newer);
      return text(fresh, `${count} new above`);
    }
    if (!isSame) scroller.scrollTop = 0;
    shown = { question: question(), records, next };
    table.update(records);
    text(note, explain(answer));
    [older.hidden, back.hidden] = [!next, !parameter('cursor')];
  }
}

function explain({ records, searched_since_ms: since, is_complete, silent }) {
  if (silent.length) return '';
  if (!is_complete) return 'Incomplete: the search has ended at its limit, and records may be missing.';
  const [which, back] = [parameter('cursor') ? 'older' : 'newest', since ? `, back to ${moment(since)}` : ''];
  const none = parameter('cursor') ? 'No older record' : 'No record';
  if (parameter('search')) return records.length ? `The ${which} records with this text${back}.` : `${none} has this text${back}.`;
  if (!records.length) return 'There are no records here.';
  const isFlood = which === 'newest' && records.length >= TAIL_LENGTH && now() - records.at(-1).time_ms < 2000;
  return isFlood ? 'Records arrive too fast to list: these are the newest of each second.' : `The ${which} records.`;
}
