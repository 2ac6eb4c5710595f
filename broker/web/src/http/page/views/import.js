// Imports a file into a topic. A dry run shows the decisions before anything is written.

import { consequences, labelled, openForm, reasonOf } from '../dialog.js';
import { h, withHelp } from '../dom.js';
import { plural } from '../format.js';
import { api, post, send } from '../live.js';
import { command, quoted } from '../part.js';
import { may } from '../session.js';
import { link } from '../state.js';

/**
 * @typedef {object} Report
 * @property {number} rows
 * @property {number} imported The rows that the topic did not have.
 * @property {string} summary
 * @property {{ name: string, type: string, notes: string }[]} columns
 * @property {string} event_time
 * @property {string[]} records
 * @property {string[]} warnings
 * @property {string[]} changes
 */

const FILE_MIB_MAX = 16;
const CANCEL_NOTE = 'Cancel stops a running import. The rows written until then stay, and a second import adds the rest.';

/**
 * Opens the form for a file that is dropped anywhere on the page.
 * @param {() => string} shownTopic
 */
export function acceptDrops(shownTopic) {
  addEventListener('dragover', (event) => {
    if (event.dataTransfer?.types.includes('Files')) event.preventDefault();
  });
  addEventListener('drop', async (event) => {
    const files = event.dataTransfer?.files;
    const isOnPicker = event.target instanceof HTMLInputElement && event.target.type === 'file';
    if (!files?.length || isOnPicker) return;
    event.preventDefault();
    // The browser empties the event's own list when the event ends.
    const kept = new DataTransfer();
    for (const file of files) kept.items.add(file);
    const topic = shownTopic();
    if (await may(topic ? 'write_topic' : 'create_topics', { topic })) importFile(topic, kept.files);
  });
}

/**
 * @param {string} shownTopic If empty, the topic is named after the file.
 * @param {FileList} [dropped]
 */
export function importFile(shownTopic, dropped) {
  const typed = { spellcheck: 'false', autocapitalize: 'off', oninput: forget };
  const picker = h('input', { type: 'file', required: true, onchange: picked });
  const topic = h('input', { ...typed, required: true, value: shownTopic });
  const flags = h('input', { ...typed, placeholder: '--time-zone Europe/Berlin' });
  const outcome = h('div', { class: 'import', 'aria-live': 'polite' });
  let step = check;
  let proposed = '';
  /** Counts the edits, so that the answer for an earlier input is ignored. */
  let version = 0;
  const form = openForm({
    title: 'Import a file',
    content: [labelled('File', picker), labelled('Topic', topic), labelled('Flags', flags), outcome],
    action: 'Check the file',
    submit: () => step(),
    isWide: true,
  });
  if (dropped) {
    picker.files = dropped;
    picked();
  }

  function forget() {
    version += 1;
    step = check;
    form.label('Check the file');
    outcome.replaceChildren();
  }

  function picked() {
    forget();
    form.refuse('');
    if (!picker.files.length) return;
    const name = picker.files[0].name.split('.')[0].replace(/[^\w-]+/g, '_').replace(/^_+|_+$/g, '') || 'imported';
    if ([proposed, ''].includes(topic.value)) topic.value = proposed = name;
    check().catch((error) => form.refuse(reasonOf(error)));
  }

  /** @param {boolean} isDryRun */
  function route(isDryRun) {
    const parameters = { name: picker.files[0].name, dry_run: isDryRun };
    const args = words(flags.value).map((word) => `&arg=${encodeURIComponent(word)}`);
    return api(['topics', topic.value.trim(), 'import'], parameters) + args.join('');
  }

  async function check() {
    const [file, ...others] = picker.files;
    const checked = ++version;
    const names = [...picker.files].map(({ name }) => name);
    const args = [topic.value.trim(), ...names, ...words(flags.value)];
    outcome.replaceChildren(command(`streamgauge import ${args.map(quoted).join(' ')}`));
    if (others.length || file.size > FILE_MIB_MAX * 2 ** 20) {
      throw new Error(`The page takes one file of up to ${FILE_MIB_MAX} MiB. Use the command.`);
    }
    const report = await post(route(true), file, { signal: form.closed }).catch((error) => {
      if (checked === version) outcome.append(h('p', { class: 'actions' }, choicesIn(reasonOf(error)).map(choice)));
      throw error;
    });
    if (checked !== version) return false;
    outcome.prepend(...decisions(report), h('p', { class: 'quiet' }, CANCEL_NOTE));
    form.label(`Import ${plural(report.imported, 'record')}`);
    step = write;
    return false;
  }

  /** @param {string} flag */
  function choice(flag) {
    const onclick = () => ((flags.value = `${flags.value} ${flag}`.trim()), picked());
    return h('button', { type: 'button', onclick }, `Use ${flag}`);
  }

  async function write() {
    const name = topic.value.trim();
    // After a failure, a new check counts the rows that are still missing.
    forget();
    form.label('Importing…');
    outcome.replaceChildren(h('p', { class: 'quiet' }, CANCEL_NOTE));
    /** @type {Report} */
    const report = await send('POST', route(false), picker.files[0], form.closed).finally(forget);
    const done = [`Imported ${plural(report.imported, 'record')} into ${name}`, ...report.changes];
    outcome.replaceChildren(h('p', {}, `${done.join('; ')}.`), ...warnings(report));
    form.label('Open the topic');
    step = async () => {
      location.hash = link('topics', name);
      return true;
    };
    return false;
  }
}

/**
 * The flags with which a refusal offers to decide an ambiguity.
 * @param {string} reason
 * @returns {string[]}
 */
function choicesIn(reason) {
  const offers = reason.split('decide with ').slice(1);
  const found = offers.flatMap((offer) => offer.match(/--[a-z-]+ (?:'[^']*'|[^\s,;])+/g) ?? []);
  return [...new Set(found)].filter((flag) => !flag.endsWith(' NAME'));
}

/**
 * Splits flags at the blanks outside quotes, as a shell does.
 * @param {string} typed
 * @returns {string[]}
 */
function words(typed) {
  const found = typed.match(/(?:'[^']*'|"[^"]*"|\\.|\S)+/g) ?? [];
  return found.map((word) => word.replace(/'([^']*)'|"([^"]*)"|\\(.)/g, '$1$2$3'));
}

/**
 * @param {Report} report
 * @returns {HTMLElement[]}
 */
const warnings = (report) =>
  report.warnings.map((warning) => h('p', { 'data-warn': true }, withHelp(`Warning: ${warning}`)));

/**
 * @param {Report} report
 * @returns {(HTMLElement | string)[]}
 */
function decisions(report) {
  /** @type {(tag: string, cells: string[]) => HTMLElement} */
  const row = (tag, cells) => h('tr', {}, cells.map((cell) => h(tag, {}, cell)));
  const rows = report.columns.map(({ name, type, notes }) => row('td', [name, type, notes]));
  const known = report.rows - report.imported;
  const skipped = known ? ` Skips ${plural(known, 'row')} imported before (see --force).` : '';
  const head = h('thead', {}, row('th', ['Column', 'Type', 'Notes']));
  return [
    h('p', {}, `${report.summary}. ${report.event_time}${skipped}`),
    ...warnings(report),
    consequences(report.changes),
    h('section', { class: 'scroll', tabindex: 0, 'aria-label': 'Columns' }, h('table', { class: 'facts' }, head, h('tbody', {}, rows))),
    h('pre', { class: 'scroll', tabindex: 0, role: 'region', 'aria-label': 'Records' }, report.records.join('\n')),
  ];
}
