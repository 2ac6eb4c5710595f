// The settings of a topic, and the form that changes one after a dry run.

import { consequences, labelled, openForm } from '../dialog.js';
import { h } from '../dom.js';
import { api, post, send } from '../live.js';
import { command, quoted } from '../part.js';
import { fetched } from '../request.js';
import { offered } from '../session.js';
import { ago } from '../times.js';

/** @typedef {{ name: string, value: ?string, is_own: boolean }} Setting */

/**
 * @param {string} topic
 * @returns {HTMLElement}
 */
export function settingsTable(topic) {
  const { node, reload } = fetched(api(['topics', topic, 'configs']), show);

  /** @param {Setting} setting */
  function row(setting) {
    const { name, value, is_own } = setting;
    const onclick = () => changeSetting(topic, setting, reload);
    // The job's own page changes these, with a dry run of what follows for its results.
    const edit = !name.startsWith('aggregation') && h('button', { onclick, 'aria-label': `Edit ${name}` }, 'Edit');
    return h(
      'tr',
      { class: is_own ? null : 'quiet' },
      h('td', {}, name),
      h('td', {}, h('code', {}, value ?? '')),
      h('td', {}, is_own ? 'topic' : 'default'),
      offered('alter_topic', h('td', {}, edit), { topic }),
    );
  }

  /** @param {{ configs: Setting[] }} response */
  function show({ configs }) {
    const rows = configs.toSorted((a, b) => Number(b.is_own) - Number(a.is_own)).map(row);
    const head = h('tr', {}, ['Setting', 'Value', 'Set by'].map((name) => h('th', {}, name)), offered('alter_topic', h('th', {}, 'Change'), { topic }));
    const table = h('table', { class: 'facts settings' }, h('thead', {}, head), h('tbody', {}, rows));
    return [h('section', { class: 'scroll', tabindex: 0, 'aria-label': 'Settings' }, table)];
  }

  return h('div', {}, node, command(`streamgauge topic describe ${quoted(topic)}`));
}

/**
 * @param {string} topic
 * @param {Setting} setting
 * @param {() => void} onChanged
 */
function changeSetting(topic, { name, value, is_own }, onChanged) {
  const address = api(['topics', topic, 'configs']);
  const input = h('input', { value: is_own ? value : '', placeholder: is_own ? 'Default' : `Default: ${value ?? ''}`, spellcheck: 'false', oninput: reset });
  const hint = name.endsWith('.ms') && h('p', { class: 'quiet' }, 'Milliseconds, or a duration such as 90m or 7d.');
  const preview = h('div', { class: 'notes', role: 'status' });
  /** @type {?string} The text whose consequences the user has seen. */
  let reviewed = null;
  const form = openForm({ title: `Change a setting of ${topic}`, content: [labelled(name, input), hint, preview], action: 'Save', submit });

  function reset() {
    reviewed = null;
    preview.replaceChildren();
    form.label('Save');
  }

  async function submit() {
    const typed = input.value;
    const body = { configs: { [name]: inUnitOf(name, typed.trim()) || null } };
    const { losses } = await post(address, { ...body, dry_run: true }, { signal: form.closed });
    if (typed !== input.value) return false;
    if (losses.length && typed !== reviewed) {
      reviewed = typed;
      preview.replaceChildren(consequences(losses));
      form.label('Save anyway');
      return false;
    }
    await send('POST', address, body, form.closed);
    onChanged();
    return true;
  }
}

/**
 * @param {string} name
 * @param {string} typed
 * @returns {string} A duration as milliseconds, if the setting takes those.
 */
function inUnitOf(name, typed) {
  const ms = name.endsWith('.ms') && /^\d/.test(typed) ? ago(typed) : NaN;
  return Number.isNaN(ms) ? typed : String(Math.round(ms));
}
