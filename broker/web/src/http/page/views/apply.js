// The dialog that applies a declaration. A dry run comes first, and a change to an existing job
// or a warning needs a second confirmation.

import { labelled, openForm, select } from '../dialog.js';
import { h, text } from '../dom.js';
import { codeEditor, diagnosticOf } from '../editor.js';
import { api, post, Refusal, send } from '../live.js';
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

/** What an edit does to the job's earlier results, as fields of the request. */
const HISTORIES = [
  { label: 'Recompute if the change affects them', fields: {} },
  { label: 'Recompute in any case (--from earliest)', fields: { from: 'earliest' } },
  { label: 'Do not recompute (--from latest)', fields: { from: 'latest' } },
  { label: 'Recompute even if some are lost (--force)', fields: { from: 'earliest', force: true } },
];

/**
 * @param {object} options
 * @param {string} options.title
 * @param {string} options.action The label of the main button before the dry run.
 * @param {boolean} options.isNew Whether the user means to create a job.
 * @param {(jobs: Applied[]) => void} options.onApplied
 * @param {() => void} [options.onEdit]
 * @param {unknown[]} [options.above]
 * @param {unknown[]} [options.below]
 * @returns {Application}
 */
export function openApplication({ title, action, isNew, onApplied, onEdit, above, below }) {
  /** The text whose dry run the user has seen. */
  let reviewed = '';
  const editor = codeEditor({ label: 'Declaration in YAML', onInput: () => (reset(), onEdit?.()) });
  const effects = h('ul', { class: 'warnings', 'aria-live': 'polite' });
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
  const content = [above, editor.node, below, choice, hint, effects];
  const form = openForm({ title, content, action, submit, extra: copy, isWide: true });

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
      if (declaration !== reviewed && !(await mayApply(declaration))) return false;
      onApplied((await send('POST', api(['jobs']), request(declaration))).jobs);
      return true;
    } catch (error) {
      if (!(error instanceof Refusal) || !error.errors.length) throw error;
      editor.report(error.errors.map((each) => diagnosticOf(declaration, each)));
      return false;
    }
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
    effects.replaceChildren(...jobs.map((job) => effect(job, isNew)));
    if (jobs.every(({ done }) => done === 'unchanged')) return false;
    reviewed = declaration;
    form.label(onlyCreates ? `${action} anyway` : isNew ? 'Replace the job' : 'Apply the change');
    return false;
  }

  return {
    form,
    declaration: () => editor.area.value,
    declare: (declaration) => (editor.set(declaration), reset()),
  };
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
    consequence && h('p', {}, consequence),
    ...warnings.map((warning) => h('p', { 'data-warn': true }, ...withCode(warning))),
  );
}

/**
 * @param {string} wanted
 * @param {string[]} taken
 * @returns {string} `wanted`, with a number if it is taken.
 */
export function freeName(wanted, taken) {
  let name = wanted;
  for (let n = 2; taken.includes(name); n++) name = `${wanted}-${n}`;
  return name;
}
