// The dialog that applies a declaration. A dry run comes first, and a change to an existing job
// or a warning needs a second confirmation.

import { labelled, openForm, select } from '../dialog.js';
import { h, text } from '../dom.js';
import { codeEditor, diagnosticOf } from '../editor.js';
import { api, get, post, Refusal, send } from '../live.js';
import { withCode } from '../health.js';

/**
 * @typedef {object} Applied
 * @property {string} topic
 * @property {'created' | 'changed' | 'unchanged'} done
 * @property {?string} consequence
 * @property {string[]} warnings
 */

/**
 * @typedef {object} Application
 * @property {import('../dialog.js').Form} form
 * @property {() => string} declaration
 * @property {(declaration: string) => void} declare Replaces the text.
 */

/** @typedef {{ topic: string, declaration: string }} Edited A job, as the user has last seen it. */

/** What an edit does to the job's earlier results, as fields of the request. */
const HISTORIES = [
  { label: 'Recompute if the change affects them', fields: {} },
  { label: 'Recompute in any case (--from earliest)', fields: { from: 'earliest' } },
  { label: 'Use only new records (--from latest)', fields: { from: 'latest' } },
  { label: 'Recompute even if some are lost (--force)', fields: { from: 'earliest', force: true } },
];

/**
 * @param {object} options
 * @param {string} options.title
 * @param {string} options.action The label of the main button before the dry run.
 * @param {Edited} [options.edited] Without it, the user means to create a job.
 * @param {(jobs: Applied[]) => void} options.onApplied
 * @param {() => void} [options.onEdit]
 * @param {unknown[]} [options.above]
 * @param {unknown[]} [options.below]
 * @returns {Application}
 */
export function openApplication({ title, action, edited, onApplied, onEdit, above, below }) {
  const isNew = !edited;
  /** The text without the user's own edits. */
  let generated = '';
  /** The text whose dry run the user has seen. */
  let reviewed = '';
  const editor = codeEditor({ label: 'Declaration in YAML', onInput: () => (reset(), onEdit?.()) });
  const effects = h('ul', { class: 'warnings', 'aria-live': 'polite' });
  const conflict = h('div', { class: 'notes', role: 'status' });
  const hint = h(
    'p',
    { class: 'quiet' },
    'A file with this text does the same: ',
    h('code', {}, 'streamgauge apply -f job.yaml'),
  );
  const copyText = () =>
    navigator.clipboard?.writeText(editor.area.value).then(() => text(copy, 'Copied'));
  const copy = h('button', { type: 'button', class: 'plain', onclick: copyText }, 'Copy');
  const history = select(
    HISTORIES.map(({ label }, at) => [String(at), label]),
    { onchange: reset },
  );
  const request = (/** @type {string} */ declaration) => ({
    declaration,
    ...HISTORIES[history.selectedIndex].fields,
  });
  const choice = !isNew && h('div', { class: 'fields' }, labelled('Earlier results', history));
  const content = [above, editor.node, below, choice, hint, conflict, effects];
  const hasChanges = () => editor.area.value !== generated;
  const form = openForm({ title, content, action, submit, hasChanges, extra: copy, isWide: true });
  if (edited) declare(edited.declaration);

  /** @param {string} declaration */
  function declare(declaration) {
    if (!hasChanges()) generated = declaration;
    editor.set(declaration);
    reset();
  }

  function reset() {
    reviewed = '';
    effects.replaceChildren();
    text(copy, 'Copy');
    form.label(action);
  }

  async function submit() {
    const declaration = editor.area.value;
    if (!declaration.trim()) return false;
    editor.report([]);
    try {
      if (await isOutdated()) reviewed = '';
      if (declaration !== reviewed && !(await mayApply(declaration))) return false;
      onApplied((await send('POST', api(['jobs']), request(declaration), form.closed)).jobs);
      return true;
    } catch (error) {
      if (!(error instanceof Refusal) || !error.errors.length) throw error;
      editor.report(error.errors.map((each) => diagnosticOf(declaration, each)));
      return false;
    }
  }

  /** Shows the job's present text if somebody else has changed it since the user last saw it. */
  async function isOutdated() {
    if (!edited) return false;
    const { declaration } = await get(api(['jobs', edited.topic, 'declaration'])).catch((error) => {
      if (error.status !== 404) throw error;
      return { declaration: '' };
    });
    if (declaration === edited.declaration) return false;
    edited.declaration = declaration;
    const news = declaration ? 'changed this job meanwhile. Applying your text replaces theirs:' : 'deleted this job meanwhile.';
    conflict.replaceChildren(h('p', { 'data-warn': true }, `Somebody has ${news}`), h('pre', { class: 'source', hidden: !declaration }, declaration.trimEnd()));
    return true;
  }

  /**
   * Makes the dry run, and shows its result if the user has to confirm it.
   * @param {string} declaration
   * @returns {Promise<boolean>}
   */
  async function mayApply(declaration) {
    const chosen = history.value;
    /** @type {{ jobs: Applied[] }} */
    const { jobs } = await post(
      api(['jobs']),
      { ...request(declaration), dry_run: true },
      { signal: form.closed },
    );
    if (declaration !== editor.area.value || chosen !== history.value) return false;
    const onlyCreates = isNew && jobs.every(({ done }) => done !== 'changed');
    if (onlyCreates && jobs.every(({ warnings }) => !warnings.length)) return true;
    effects.replaceChildren(...jobs.map((job) => effect(job, job.topic !== edited?.topic)));
    if (jobs.every(({ done }) => done === 'unchanged')) return false;
    reviewed = declaration;
    const isOther = edited && jobs.every(({ topic }) => topic !== edited.topic);
    if (isOther) effects.append(h('li', {}, `${edited.topic} would stay as it is, since the text has another topic.`));
    const replaces = jobs.some(({ topic, done }) => done === 'changed' && topic !== edited?.topic);
    if (onlyCreates) form.label(`${action} anyway`);
    else if (isNew || isOther) form.label(replaces ? 'Replace the job' : 'Create a second job');
    else form.label('Apply the change');
    return false;
  }

  return { form, declaration: () => editor.area.value, declare };
}

/**
 * @param {Applied} job
 * @param {boolean} isNew
 * @returns {HTMLElement}
 */
function effect({ topic, done, consequence, warnings }, isNew) {
  const what = {
    created: `${topic} would be created.`,
    changed: isNew ? `A job ${topic} exists, and would be replaced.` : `${topic} would change.`,
    unchanged: `${topic} would not change.`,
  };
  return h(
    'li',
    {},
    h('b', {}, what[done]),
    consequence && h('p', {}, `${consequence[0].toUpperCase()}${consequence.slice(1)}.`),
    ...warnings.map((warning) => h('p', { 'data-warn': true }, ...withCode(warning))),
  );
}

/**
 * @param {string} wanted
 * @param {string[]} taken
 * @param {string} [separator]
 * @returns {string} `wanted`, with a number if it is taken.
 */
export function freeName(wanted, taken, separator = '-') {
  let name = wanted;
  for (let n = 2; taken.includes(name); n++) name = `${wanted}${separator}${n}`;
  return name;
}
