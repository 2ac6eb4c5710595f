// Makes and arranges a dashboard. Every control edits its YAML, which is shown beside the charts,
// and saving sends that text as `apply` does.

import { labelled, openForm, reasonOf } from '../dialog.js';
import { h, icon, text } from '../dom.js';
import { codeEditor, diagnosticOf } from '../editor.js';
import { api, get, post, Refusal, send } from '../live.js';
import { debounced } from '../request.js';
import { boardText, rangeText, typedRange, withCharts, withField } from './board-text.js';
import { openChartForm } from './chart-form.js';
import { showBoard } from './dashboard.js';
import { panelGrid } from './grid.js';

/** @typedef {import('./board-text.js').Board} Board */
/** @typedef {import('./board-text.js').Chart} Chart */

const SIZES = ['normal', 'wide', 'large'];
/** A corner that is dragged so far changes the size. */
const RESIZE_STEP_PX = 40;

/**
 * @param {Board & { declaration?: string }} opened With its `declaration` if it is stored.
 */
export function openBoardEditor(opened) {
  const original = opened.declaration ?? boardText(opened);
  /** @type {Board} What the text declared when it was last understood. */
  let board = opened;
  /** False from typing in the YAML until the broker has accepted it. */
  let isUnderstood = true;
  /** The text for which the user has seen that it replaces another one. */
  let mayReplace = '';
  /** The position of the chart that is being dragged. */
  let dragged = -1;

  const editor = codeEditor({
    label: 'Dashboard in YAML',
    onInput: () => ((isUnderstood = false), changed()),
  });
  const { area } = editor;
  const check = debounced(preview, report);
  const status = h('p', { class: 'unseen', role: 'status' });
  const grid = panelGrid({ isBoard: true, frame });
  const name = field('dashboard', (value) => ({ name: value }));
  const title = field('title', (value) => ({ title: value }));
  const variables = field('variables', (value) => ({ variables: value.split(/[\s,]+/).filter(Boolean) }));
  variables.placeholder = 'Group columns, such as shop';
  const range = field('range', (value) => ({ range: typedRange(value) }));
  range.placeholder = '6h, or 08:00 to 12:00';
  const add = button('Add a chart', () => edit(board.charts.length));
  const copy = h('button', { type: 'button', class: 'plain', onclick: copyText }, 'Copy');
  const remove = h('button', { type: 'button', class: 'plain', onclick: deleteBoard }, 'Delete');

  const fields = [
    labelled('Name', name),
    labelled('Title', title),
    labelled('Variables', variables),
    labelled('Time range', range),
  ];
  const hint = ['A file with this text does the same: ', h('code', {}, 'streamgauge apply -f FILE')];
  const body = h(
    'div',
    { class: 'arranging' },
    h('div', {}, h('div', { class: 'fields' }, fields), grid.node, add, status),
    h('div', {}, editor.node, h('p', { class: 'quiet' }, hint)),
  );
  const form = openForm({
    title: opened.declaration ? 'Change the dashboard' : 'New dashboard',
    action: 'Save',
    content: [body],
    extra: h('div', { class: 'actions' }, opened.declaration && remove, copy),
    submit: save,
    hasChanges: () => area.value !== original,
  });
  const dialog = body.closest('dialog');
  dialog.classList.add('full');
  form.closed.addEventListener('abort', () => (check.stop(), grid.stop()));
  write(original);
  if (!board.charts.length) edit(0);

  /**
   * @param {'dashboard' | 'title' | 'range' | 'variables'} key
   * @param {(value: string) => Partial<Board>} read
   * @returns {HTMLInputElement}
   */
  function field(key, read) {
    const oninput = () => {
      board = { ...board, ...read(input.value.trim()) };
      write(withField(area.value, board, key));
    };
    const input = h('input', { oninput, autocomplete: 'off' });
    return input;
  }

  /**
   * A button that changes the charts, which it can only while the YAML is understood.
   * @param {string} label
   * @param {() => void} act
   * @param {Record<string, unknown>} [props]
   * @returns {HTMLElement}
   */
  function button(label, act, props = {}) {
    const onclick = async () => {
      if (!isUnderstood) await preview().catch(report);
      if (isUnderstood) act();
      else form.refuse('Correct the YAML first.');
    };
    return h('button', { type: 'button', onclick, ...props }, label);
  }

  /**
   * Surrounds a panel with its controls. The panel itself takes no input here.
   * @param {HTMLElement} panel
   * @param {Chart} chart
   * @returns {HTMLElement}
   */
  function frame(panel, chart) {
    const label = chart.title ?? chart.topic;
    const at = () => [...grid.node.children].indexOf(node);
    /** @type {(label: string, verb: string, act: () => void) => HTMLElement} */
    const control = (shown, verb, act) =>
      button(shown, act, { class: 'plain', 'aria-label': `${verb}: ${label}`, title: verb });
    const controls = [
      control('←', 'Move earlier', () => move(at(), -1)),
      control('→', 'Move later', () => move(at(), 1)),
      control('Edit', 'Edit', () => edit(at())),
      control('Remove', 'Remove', () => drop(at())),
    ];
    panel.inert = true;
    const node = h('div', { class: 'framed' }, h('div', { class: 'controls' }, controls), grip(chart, at), panel);
    node.draggable = true;
    node.addEventListener('dragstart', () => (dragged = isUnderstood ? at() : -1));
    node.addEventListener('dragend', () => (dragged = -1));
    node.addEventListener('dragover', (/** @type {Event} */ event) => dragged >= 0 && event.preventDefault());
    node.addEventListener('drop', (/** @type {Event} */ event) => (event.preventDefault(), move(dragged, at() - dragged)));
    return node;
  }

  /**
   * The corner that resizes a chart. It snaps to the sizes that a dashboard has.
   * @param {Chart} chart
   * @param {() => number} at
   * @returns {HTMLElement}
   */
  function grip(chart, at) {
    const own = SIZES.indexOf(chart.size ?? 'normal');
    /** @type {?{ x: number, y: number }} */
    let start = null;
    /** @type {?string} The size that a drag has reached. Without a drag, a click takes the next one. */
    let reached = null;
    const resize = () => {
      const size = reached ?? SIZES[(own + 1) % SIZES.length];
      reached = null;
      if (size !== SIZES[own]) arrange(entries().with(at(), { chart: { ...board.charts[at()], size }, from: at() }), at(), 4, `Resized to ${size}.`);
    };
    /** @param {PointerEvent} event */
    const onpointerdown = (event) => {
      // Or the browser would drag the whole chart.
      event.preventDefault();
      [start, reached] = [{ x: event.clientX, y: event.clientY }, null];
      node.setPointerCapture(event.pointerId);
    };
    /** @param {PointerEvent} event */
    const onpointermove = (event) => {
      if (!start || !isUnderstood) return;
      const [x, y] = [event.clientX - start.x, event.clientY - start.y].map((by) => Math.trunc(by / RESIZE_STEP_PX));
      if (!x && !y && !reached) return;
      reached = y > 0 ? 'large' : x < 0 ? 'normal' : (x > 0 && own === 0) || (y < 0 && own === 2) ? 'wide' : SIZES[own];
      node.parentElement?.setAttribute('data-size', reached);
    };
    /** @param {PointerEvent} event */
    const onpointerup = (event) => {
      // A finger that has moved makes no click.
      if (reached && event.pointerType !== 'mouse') resize();
    };
    const label = `Resize: ${chart.title ?? chart.topic}`;
    const handlers = { onpointerdown, onpointermove, onpointerup, onlostpointercapture: () => (start = null) };
    const node = button('', resize, { class: 'plain grip', 'aria-label': label, title: 'Resize', ...handlers });
    node.append(icon('grip'));
    return node;
  }

  const entries = () => board.charts.map((chart, from) => ({ chart, from }));

  /**
   * @param {{ chart: Chart, from?: number }[]} charts
   * @param {number} focused The chart that gets the focus.
   * @param {number} control The position of its button.
   * @param {string} message For screen readers.
   */
  function arrange(charts, focused, control, message) {
    const next = withCharts(area.value, board, charts);
    board = { ...board, charts: charts.map(({ chart }) => chart) };
    write(next);
    (grid.node.children[focused]?.querySelectorAll('button')[control] ?? add).focus();
    text(status, message);
  }

  /**
   * @param {number} at
   * @param {number} by
   */
  function move(at, by) {
    const charts = entries();
    if (at < 0 || !by || !charts[at + by]) return;
    charts.splice(at + by, 0, ...charts.splice(at, 1));
    arrange(charts, at + by, by < 0 ? 0 : 1, `Moved to position ${at + by + 1} of ${charts.length}.`);
  }

  /** @param {number} at */
  function drop(at) {
    const charts = entries().filter(({ from }) => from !== at);
    arrange(charts, Math.min(at, charts.length - 1), 2, 'Removed the chart.');
  }

  /** @param {number} at After the last chart, it adds one. */
  function edit(at) {
    if (at < 0) return;
    /** @param {Chart} chart */
    const take = (chart) =>
      arrange(entries().toSpliced(at, 1, { chart, from: at }), at, 2, `Set chart ${at + 1}.`);
    openChartForm(board.charts[at] ?? null, take).catch((error) => form.refuse(reasonOf(error)));
  }

  /** @param {string} declaration It matches `board`. */
  function write(declaration) {
    editor.set(declaration);
    draw();
    changed();
  }

  function changed() {
    form.label('Save');
    form.refuse('');
    text(copy, 'Copy');
    if (board.charts.length || !isUnderstood) check.start();
    else check.stop();
  }

  function draw() {
    /** @type {[HTMLInputElement, string][]} */
    const values = [
      [name, board.name],
      [title, board.title ?? ''],
      [variables, board.variables.join(', ')],
      [range, rangeText(board.range)],
    ];
    // The spaces and commas that the user is typing must stay.
    for (const [input, value] of values)
      if (input !== document.activeElement || !input.value) input.value = value;
    grid.draw(board.charts, board.variables);
  }

  /** @param {AbortSignal} [signal] */
  async function preview(signal = form.closed) {
    const declaration = area.value;
    /** @type {Board & { warnings: string[] }} */
    const checked = await post(api(['dashboards', 'preview']), { declaration }, { signal });
    if (declaration !== area.value) return;
    [board, isUnderstood] = [checked, true];
    editor.report(checked.warnings.map((warning) => ({ text: warning, spans: [], isError: false })));
    draw();
  }

  /** @param {unknown} error */
  function report(error) {
    if (!(error instanceof Refusal) || !error.errors.length) form.refuse(reasonOf(error));
    else editor.report(error.errors.map((each) => diagnosticOf(area.value, each)));
  }

  async function save() {
    const declaration = area.value;
    try {
      await preview();
      if (declaration !== area.value) return false;
      if (declaration !== mayReplace && (await wouldOverwrite())) {
        mayReplace = declaration;
        form.label('Replace it');
        return false;
      }
      showBoard((await send('POST', api(['dashboards']), { declaration }, form.closed)).name);
      return true;
    } catch (error) {
      report(error);
      throw error instanceof Refusal && error.errors.length ? new Error('Not saved: the YAML has errors.') : error;
    }
  }

  /** Says so if saving would replace a text that the user has not seen. */
  async function wouldOverwrite() {
    /** @type {{ items: { name: string }[] }} */
    const { items } = await get(api(['dashboards'], { filter: board.name }));
    if (!items.some((item) => item.name === board.name)) return false;
    const { declaration } = await get(api(['dashboards', board.name]));
    if (declaration === opened.declaration) return false;
    const isOwn = opened.declaration && board.name === opened.name;
    form.refuse(isOwn ? 'Somebody has changed this dashboard meanwhile.' : `A dashboard ${board.name} exists.`);
    return true;
  }

  function deleteBoard() {
    const loss = 'This deletes the dashboard for everybody, and cannot be undone. Its jobs and their results stay.';
    openForm({
      title: `Delete the dashboard ${opened.name}?`,
      content: [h('p', {}, loss)],
      action: 'Delete the dashboard',
      destroys: true,
      async submit() {
        await send('DELETE', api(['dashboards', opened.name]));
        dialog.close();
        showBoard(null);
        return true;
      },
    });
  }

  function copyText() {
    navigator.clipboard?.writeText(area.value).then(() => text(copy, 'Copied'));
  }
}
