// Ad hoc SQL over topics. The address holds the statement, but only the user starts a query.

import { reasonOf } from '../dialog.js';
import { content, h, text } from '../dom.js';
import { codeEditor, diagnosticOf } from '../editor.js';
import { duration, period } from '../format.js';
import { api, post } from '../live.js';
import { command, quoted } from '../part.js';
import { debounced } from '../request.js';
import { offered } from '../session.js';
import { complete, firstQuery, highlight, recordsWith, sourcesOf, usesOf, withWindow } from '../sql.js';
import { link, place, range, set } from '../state.js';
import { catalog } from './fields.js';
import { formatPicker } from './formats.js';
import { outcome, parseResult } from './outcome.js';
import { saveAsJob, windowOffer } from './save.js';

/**
 * The body of a request for a query. Without `from` and `to`, it reads all records.
 * @typedef {{ sql: string, format?: string, from?: number, to?: number }} Query
 */

/**
 * @typedef {object} Validation
 * @property {import('../editor.js').SourceError[]} errors
 * @property {{ text: string, field: ?string }[]} warnings
 */

/** The statement survives a visit to another section. */
let draft = '';

/**
 * @param {HTMLElement} main
 * @param {{ onLeave: (stop: () => void) => void }} context
 */
export function query(main, { onLeave }) {
  /** @type {?AbortController} */
  let running = null;
  /**
   * The result on screen, and the query that it belongs to.
   * @type {?{ key: string, result: import('./outcome.js').Result }}
   */
  let shown = null;

  const format = formatPicker(reformat);
  const topics = catalog({
    onPick: pick,
    onField: (path) => editor.type(path),
    onDetected: format.showDetected,
  });
  const editor = codeEditor({
    label: 'SQL statement',
    onInput: edited,
    highlight,
    complete: (sql, caret, isAsked) =>
      complete(sql, caret, {
        topics: topics.names(),
        fields: topics.fields(sourcesOf(sql)),
        isAsked,
      }),
  });
  const { area } = editor;
  const validation = debounced(validate, (error) =>
    editor.report([{ text: `Not checked: ${reasonOf(error)}.`, spans: [], isError: false }]),
  );
  const results = outcome();
  const start = h('button', {
    class: 'main run',
    title: 'Ctrl+Enter',
    onclick: () => (running ? cancel() : run()),
  });
  const all = h('button', { onclick: () => set({ read: null }) }, 'All records');
  const recent = h('button', { onclick: () => set({ read: 'range' }) });
  const save = offered('create_topics', h('button', { onclick: openSave }, 'Save as job'));
  const offer = h('div', {});
  const inTerminal = h('div', {});
  const periods = h(
    'div',
    { class: 'choices', role: 'group', 'aria-label': 'Records to read' },
    all,
    recent,
  );
  const toolbar = h('div', { class: 'toolbar' }, start, periods, format.choice, save);
  const detail = h(
    'div',
    { class: 'detail' },
    editor.node,
    toolbar,
    format.details,
    results.node,
    offer,
    inTerminal,
  );
  main.append(h('div', { class: 'split workbench' }, topics.node, detail));

  /** @returns {Query} */
  function request() {
    return { sql: area.value, format: format.value() || undefined, ...bounds() };
  }

  function update() {
    const current = request();
    const isBlank = !current.sql.trim();
    const isCurrent = shown?.key === JSON.stringify(current);
    text(start, running ? 'Cancel' : 'Run');
    start.disabled = isBlank && !running;
    save.disabled = isBlank;
    all.ariaPressed = String(current.from == null);
    recent.ariaPressed = String(current.from != null);
    text(recent, rangeName());
    results.outdate(!!shown && !isCurrent);
    const lacksWindow = isCurrent && !running && !shown?.result.windows && canAddWindow();
    content(offer, lacksWindow, () =>
      lacksWindow ? windowOffer(addWindow, 'Chart it over time:') : [],
    );
    content(inTerminal, current, () => (isBlank ? [] : command(commandLine(current))));
  }

  function edited() {
    draft = area.value;
    validation.start();
    update();
  }

  /** Browsers limit how often the address may change, so not every key does it. */
  function store() {
    if (place().view === 'query') set({ sql: area.value || null });
  }

  function followAddress() {
    const { view, params } = place();
    if (view !== 'query') return;
    format.set(params.get('format') ?? '');
    topics.decodeAs(format.value());
    const sql = params.get('sql') ?? draft;
    if (sql !== area.value) editor.set(sql);
    topics.follow(sourcesOf(sql));
    edited();
  }

  function reformat() {
    set({ format: format.value() || null });
    topics.decodeAs(format.value());
    validation.start();
  }

  /** @param {string} topic */
  function pick(topic) {
    const [source = ''] = sourcesOf(area.value);
    if (area.value.trim() && area.value !== firstQuery(source)) return;
    editor.set(firstQuery(topic));
    edited();
  }

  /** @param {AbortSignal} signal */
  async function validate(signal) {
    const { sql, format } = request();
    store();
    topics.follow(sourcesOf(sql));
    if (!sql.trim()) return editor.report([]);
    /** @type {Validation} */
    const { errors, warnings } = await post(
      api(['queries', 'validate']),
      { sql, format },
      { signal },
    );
    editor.report([
      ...errors.map((error) => diagnosticOf(sql, error)),
      ...warnings.map(({ text, field }) => ({
        text,
        spans: field ? usesOf(sql, field) : [],
        isError: false,
      })),
    ]);
  }

  async function run() {
    const asked = request();
    if (!asked.sql.trim()) return;
    running?.abort();
    const { signal } = (running = new AbortController());
    const read = asked.from == null ? 'All records' : rangeName();
    store();
    shown = null;
    results.wait(read);
    update();
    try {
      const result = await post(api(['queries']), asked, { signal, parse: parseResult });
      shown = { key: JSON.stringify(asked), result };
      results.show(result, read, (column) => finderOf(asked, column));
    } catch (error) {
      if (signal.aborted) return;
      results.fail('The query failed.', reasonOf(error));
    }
    running = null;
    update();
  }

  /**
   * @param {Query} asked
   * @param {string} column
   * @returns {((literal: string) => void) | null}
   */
  function finderOf({ sql, format }, column) {
    const statement = recordsWith(sql, column);
    if (!statement) return null;
    return (literal) => {
      // A new entry in the history, so that Back returns to the previous statement.
      location.hash = link('query', undefined, { sql: statement(literal), format: format ?? null, read: null });
      followAddress();
      run();
    };
  }

  function cancel() {
    running?.abort();
    running = null;
    results.say('The query was cancelled.');
    update();
  }

  const canAddWindow = () => withWindow(area.value, '', '') != null;

  /** @param {string} unit */
  async function addWindow(unit) {
    const time = await topics.timeField(sourcesOf(area.value));
    const sql = withWindow(area.value, time, unit);
    if (sql) editor.type(sql, { start: 0, end: area.value.length });
    await run();
  }

  function openSave() {
    const asked = request();
    store();
    saveAsJob(asked, {
      taken: topics.names(),
      windows: shown?.key === JSON.stringify(asked) ? shown.result.windows : null,
      addWindow: canAddWindow()
        ? (unit) => addWindow(unit).then(() => main.contains(save) && openSave())
        : null,
    });
  }

  const leaving = new AbortController();
  const { signal } = leaving;
  addEventListener('hashchange', followAddress, { signal });
  addEventListener('statechange', update, { signal });
  addEventListener(
    'keydown',
    (event) => {
      const isRun = event.key === 'Enter' && (event.ctrlKey || event.metaKey);
      if (!isRun || document.querySelector('dialog[open]')) return;
      event.preventDefault();
      run();
    },
    { signal },
  );
  onLeave(() => (leaving.abort(), running?.abort(), validation.stop(), results.clear()));
  area.placeholder = 'SELECT shop, sum(amount) FROM orders GROUP BY shop';
  results.say('Ctrl+Enter runs the statement, and Ctrl+Space completes a name.');
  followAddress();
}

/** @returns {{ from?: number, to?: number }} */
function bounds() {
  if (place().params.get('read') !== 'range') return {};
  const { from, to, seconds } = range();
  return seconds ? { from: -seconds * 1000 } : { from, to };
}

/** @returns {string} */
function rangeName() {
  const { from, to, seconds } = range();
  return seconds ? `Last ${duration(seconds * 1000)}` : period(from, to);
}

/**
 * @param {Query} query
 * @returns {string}
 */
function commandLine({ sql, format, from, to }) {
  const statement = sql.trim();
  const words = [
    'streamgauge sql',
    from != null && `--since ${timeArgument(from)}`,
    to != null && `--until ${timeArgument(to)}`,
    format && `--format ${quoted(format)}`,
    // A leading comment would be taken for an option.
    statement.startsWith('-') && '--',
    /["$`\\!]/.test(statement) ? quoted(statement) : `"${statement}"`,
  ];
  return words.filter(Boolean).join(' ');
}

/**
 * @param {number} ms A timestamp, or if negative an age.
 * @returns {string}
 */
function timeArgument(ms) {
  if (ms > 0) return new Date(ms).toISOString();
  const units = Object.entries({ d: 86_400_000, h: 3_600_000, m: 60_000, s: 1000 });
  const [unit, size] = units.find(([, size]) => ms % size === 0) ?? ['ms', 1];
  return `${-ms / size}${unit}`;
}
