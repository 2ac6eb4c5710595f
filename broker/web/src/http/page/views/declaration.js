// A job's declaration and alert rules, and the actions that change the job.

import { openForm, reasonOf } from '../dialog.js';
import { h, text } from '../dom.js';
import { api, get, Refusal, send } from '../live.js';
import { command, quoted } from '../part.js';
import { fetched } from '../request.js';
import { link } from '../state.js';
import { openApplication } from './apply.js';
import { addAlert } from './rule.js';

/**
 * @typedef {object} Declared
 * @property {string} declaration
 * @property {boolean} is_paused
 * @property {string[]} columns The result columns on which a rule can be set.
 * @property {{ topic: string, declaration: string }[]} alerts The alert jobs that read the job.
 * @property {string[]} on_stop The jobs and rules that a pause or a deletion stops, in words.
 */

/** The job that was saved from a query, until its view has said so. */
let saved = '';

/** @param {string} job */
export function announceSaved(job) {
  saved = job;
}

/**
 * @param {string} job
 * @returns {{ actions: HTMLElement, status: HTMLElement, node: HTMLElement, reload: () => void }}
 */
export function jobControls(job) {
  const actions = h('div', { class: 'actions' });
  const status = h('p', { class: 'done', role: 'status' });
  const pause = h('button', { onclick: togglePause });
  const address = api(['jobs', job, 'declaration']);
  const { node, reload } = fetched(address, show);
  let isPaused = false;
  let onStop = '';

  /**
   * @param {Declared} declared
   * @returns {HTMLElement[]}
   */
  function show(declared) {
    const hasColumns = declared.columns.length > 0;
    const alert = () => addAlert(job, declared, () => done('The alert was added.'));
    isPaused = declared.is_paused;
    onStop = sentences(declared.on_stop);
    text(pause, isPaused ? 'Resume' : 'Pause');
    const hadFocus = document.activeElement === pause;
    actions.replaceChildren(
      h(
        'button',
        { class: saved === job ? 'main' : null, hidden: !hasColumns, onclick: alert },
        'Add an alert',
      ),
      h('button', { onclick: () => change().catch(refuse) }, 'Change'),
      pause,
      h('button', { onclick: () => confirmDeletion(job, declared) }, 'Delete'),
    );
    if (hadFocus) pause.focus();
    if (saved === job) text(status, 'The query is saved. This job keeps its results current.');
    saved = '';
    const rules = declared.alerts.map(({ topic, declaration }) => [
      h('h2', {}, 'Alert rules in ', h('a', { href: link('jobs', topic) }, topic)),
      source(declaration),
    ]);
    return [h('h2', {}, 'Declaration'), source(declared.declaration), ...rules.flat()];
  }

  /** @param {string} words */
  function done(words) {
    status.classList.remove('trouble');
    text(status, words);
    return reload();
  }

  /** @param {unknown} error */
  function refuse(error) {
    status.classList.add('trouble');
    text(status, reasonOf(error));
  }

  function togglePause() {
    const words = isPaused ? '' : onStop;
    send('POST', api(['jobs', job, isPaused ? 'resume' : 'pause']), {}).then(
      () => done(words),
      refuse,
    );
  }

  async function change() {
    // Somebody else may have changed the job since the view was opened.
    const { declaration } = await get(address);
    const onApplied = () => done('The change was applied.');
    openApplication({ title: `Change ${job}`, action: 'Dry run', isNew: false, onApplied }).declare(
      declaration,
    );
  }

  return { actions, status, node, reload };
}

const source = (/** @type {string} */ yaml) => h('pre', { class: 'source' }, yaml.trimEnd());

const sentences = (/** @type {string[]} */ notes) =>
  notes.map((note) => `${note[0].toUpperCase()}${note.slice(1)}.`).join(' ');

/**
 * @param {string} job
 * @param {Declared} declared
 */
function confirmDeletion(job, { on_stop: notes }) {
  let force = false;
  const loss = h('p', { 'data-warn': true, hidden: true, role: 'alert' });
  const form = openForm({
    title: `Delete ${job}?`,
    content: [
      h(
        'p',
        {},
        `This deletes the job, its state, and the topic ${job} with all of its records. It cannot be undone.`,
      ),
      notes.length > 0 && h('p', { 'data-warn': true }, sentences(notes)),
      loss,
      command(`streamgauge job delete ${quoted(job)}`),
    ],
    action: 'Delete the job',
    destroys: true,
    async submit() {
      try {
        await send('DELETE', api(['jobs', job]), { force });
      } catch (error) {
        if (!(error instanceof Refusal) || error.status !== 409 || force) throw error;
        text(loss, sentences([error.message.split('; help: ')[0]]));
        [force, loss.hidden] = [true, false];
        form.label('Delete them for good');
        return false;
      }
      history.replaceState(null, '', link('jobs'));
      dispatchEvent(new Event('viewreset'));
      return true;
    },
  });
}
