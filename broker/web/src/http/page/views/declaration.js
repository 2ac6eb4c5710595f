// A job's declaration and alert rules, and the actions that change the job.

import { consequences, openForm, reasonOf } from '../dialog.js';
import { h, text } from '../dom.js';
import { api, get, Refusal, send } from '../live.js';
import { command, quoted } from '../part.js';
import { fetched, repeat } from '../request.js';
import { offered } from '../session.js';
import { leaveDeleted, link } from '../state.js';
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

const RELOAD_DELAY_MS = 2000;

/** The job that was saved from a query, until its view has said so. */
let saved = '';

/** @param {string} job */
export function announceSaved(job) {
  saved = job;
}

/**
 * @param {string} job
 * @param {{ onLeave: Function }} context
 * @returns {{ actions: HTMLElement, status: HTMLElement, node: HTMLElement, reload: () => void }}
 */
export function jobControls(job, { onLeave }) {
  const actions = h('div', { class: 'actions' });
  const status = h('p', { class: 'done', role: 'status' });
  const resource = { topic: job };
  const pause = offered('alter_topic', h('button', { onclick: () => withDeclared(togglePause) }), resource);
  const address = api(['jobs', job, 'declaration']);
  const { node, reload } = fetched(address, show);
  const left = new AbortController();
  onLeave(() => left.abort());
  // Somebody else may change the job or its rules, which its status does not show.
  setTimeout(() => repeat(reload, left.signal), RELOAD_DELAY_MS);

  /**
   * @param {Declared} declared
   * @returns {HTMLElement[]}
   */
  function show(declared) {
    const hasColumns = declared.columns.length > 0;
    const alert = () => addAlert(job, declared, () => done('The alert was added.'));
    text(pause, declared.is_paused ? 'Resume' : 'Pause');
    const hadFocus = document.activeElement === pause;
    actions.replaceChildren(
      offered('create_topics', h('button', { class: saved === job ? 'main' : null, hidden: !hasColumns, onclick: alert }, 'Add an alert')),
      offered('alter_topic', h('button', { onclick: () => withDeclared(change) }, 'Change'), resource),
      pause,
      offered('delete_topic', h('button', { onclick: () => withDeclared((it) => confirmDeletion(job, it)) }, 'Delete'), resource),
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

  let isActing = false;

  /**
   * Acts on the job as it is now. A second click meanwhile does nothing.
   * @param {(declared: Declared) => unknown} act
   */
  async function withDeclared(act) {
    if (isActing) return;
    isActing = true;
    try {
      await act(await get(address));
    } catch (error) {
      status.classList.add('trouble');
      text(status, reasonOf(error));
    }
    isActing = false;
  }

  /** @param {Declared} declared */
  async function togglePause({ on_stop: notes }) {
    const verb = pause.textContent.toLowerCase();
    const submit = async () => (await send('POST', api(['jobs', job, verb]), {}), await done(''), true);
    if (verb === 'resume') return submit();
    const effect = 'The job keeps its state, and continues where it stopped when you resume it.';
    openForm({
      title: `Pause ${job}?`,
      content: [h('p', {}, effect), consequences(notes), blindness(notes), command(`streamgauge job pause ${quoted(job)}`)],
      action: 'Pause the job',
      submit,
    });
  }

  /** @param {Declared} declared */
  function change({ declaration }) {
    /** @param {import('./apply.js').Applied[]} jobs */
    function onApplied(jobs) {
      if (jobs.some(({ topic }) => topic === job)) done('The change was applied.');
      else location.hash = link('jobs', jobs[0].topic);
    }
    openApplication({ title: `Change ${job}`, action: 'Dry run', edited: { topic: job, declaration }, onApplied });
  }

  return { actions, status, node, reload };
}

const source = (/** @type {string} */ yaml) => h('pre', { class: 'source' }, yaml.trimEnd());

/** @param {string[]} notes What stops with the job. */
const blindness = (notes) =>
  notes.some((note) => note.startsWith('this stops rule')) &&
  h('p', {}, 'A rule whose source job has stopped raises RuleBlind, and its firing alerts do not resolve.');

/**
 * @param {string} job
 * @param {Declared} declared
 */
function confirmDeletion(job, { on_stop: notes, alerts }) {
  let force = false;
  let isDeleted = false;
  const rules = alerts.map(({ topic }) => topic);
  const withRules = h('input', { type: 'checkbox' });
  const loss = h('div', { role: 'alert' });
  const form = openForm({
    title: `Delete ${job}?`,
    content: [
      h(
        'p',
        {},
        `This deletes the job, its state, and the topic ${job} with all of its records. It cannot be undone.`,
      ),
      consequences(notes),
      blindness(notes),
      rules.length > 0 && h('label', { class: 'checks' }, h('span', {}, withRules, `Also delete its rules in ${rules.join(', ')}, which ends their alerts`)),
      loss,
      command(`streamgauge job delete ${quoted(job)}`),
    ],
    action: 'Delete the job',
    destroys: true,
    async submit() {
      try {
        if (!isDeleted) await send('DELETE', api(['jobs', job]), { force });
        isDeleted = true;
      } catch (error) {
        if (!(error instanceof Refusal) || error.status !== 409 || force) throw error;
        loss.replaceChildren(consequences([error.message.split('; help: ')[0]]));
        force = true;
        form.label('Delete them for good');
        return false;
      }
      for (; withRules.checked && rules.length; rules.shift()) await send('DELETE', api(['jobs', rules[0]]), { force: true });
      leaveDeleted('jobs');
      return true;
    },
  });
}
