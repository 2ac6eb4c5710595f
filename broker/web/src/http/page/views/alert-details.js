// What the list of alerts adds to a row: summary, who is notified or why not, and links to the
// runbook and the sender. Also the list's filter, which is the parameter `filter` of the address.

import { content, h, text } from '../dom.js';
import { duration, plural } from '../format.js';
import { api, now, send } from '../live.js';
import { offered } from '../session.js';
import { place, set } from '../state.js';

/**
 * @typedef {{ name: string, status: string, reason: ?string, until: ?number }} Recipient
 * @typedef {object} Alert
 * @property {string} alert
 * @property {string} state
 * @property {string} summary
 * @property {Record<string, string>} annotations
 * @property {Record<string, string>} all_labels
 * @property {?string} [runbook] An HTTP URL.
 * @property {?string} [generator_url] An HTTP URL at the sender of a posted alert.
 * @property {Recipient[]} [receivers]
 * @property {?string} [no_receiver]
 * @property {boolean} [can_dismiss]
 */

/**
 * @param {Recipient} recipient
 * @returns {string}
 */
function statusOf({ name, status, reason, until }) {
  const left = until && until > now() ? duration(until - now()) : null;
  if (status === 'sent') return `sent to ${name}`;
  if (status === 'pending') return `will go to ${name}`;
  if (status === 'waiting') return `waiting for ${name}${left ? `, due in ${left}` : ''}`;
  return `not sent to ${name}: ${reason}${left ? ` for another ${left}` : ''}`;
}

/**
 * Adds a second line to a row.
 * @param {HTMLElement & { update: (alert: Alert) => void }} row
 * @returns {HTMLElement}
 */
export function withDetails(row) {
  const summary = h('span', {});
  const [runbook, source] = ['Runbook', 'Source'].map((name) =>
    h('a', { target: '_blank', rel: 'noopener noreferrer' }, name),
  );
  const receivers = h('span', { class: 'receivers' });
  const problem = h('span', { 'data-warn': true, role: 'status', hidden: true });
  const dismiss = offered('alter_cluster', h('button', { class: 'plain', title: 'End this alert, unless its data says that it fires' }, 'Dismiss'));
  row.append(h('p', { class: 'details' }, summary, runbook, source, receivers, dismiss, problem));
  const { update } = row;
  row.update = (a) => {
    update(a);
    // Without such an annotation, the summary repeats the condition and the value.
    const isWritten = a.annotations.summary || a.annotations.description;
    text(summary, isWritten && !row.querySelector('.value')?.textContent?.includes(a.summary) ? a.summary : '');
    dismiss.hidden = !a.can_dismiss;
    dismiss.onclick = () =>
      send('POST', api(['alerts', 'dismiss']), { matchers: { ...a.all_labels, alert: a.alert } }).catch(
        (error) => ((problem.hidden = false), text(problem, error.message)),
      );
    runbook.hidden = !a.runbook;
    if (a.runbook) runbook.href = a.runbook;
    source.hidden = !a.generator_url;
    if (a.generator_url) source.href = a.generator_url;
    const parts = a.no_receiver
      ? [[`not sent: ${a.no_receiver}`, false]]
      : (a.receivers ?? []).map((r) => [statusOf(r), ['missing', 'failing'].includes(r.status)]);
    content(receivers, parts, () => parts.map(([words, isWrong]) => h('span', { 'data-warn': isWrong }, words)));
  };
  return row;
}

/**
 * A term is `label=value`, `label!=value`, or a text in any letter case.
 * @param {Alert} a
 * @param {string} term
 * @returns {boolean}
 */
function matches(a, term) {
  const [, name, not, value] = term.match(/^([^=!]+)(!?)=(.*)$/) ?? [];
  const receivers = a.receivers ?? [];
  if (name) {
    const labels = new Map(Object.entries({ ...a.all_labels, alert: a.alert, alertname: a.alert }));
    const own = name === 'receiver' && !labels.has(name) ? receivers.map((r) => r.name) : [labels.get(name) ?? ''];
    return own.includes(value) !== Boolean(not);
  }
  const texts = [a.alert, a.state, a.summary, ...Object.values(a.all_labels)];
  texts.push(...receivers.flatMap((r) => [r.name, r.status]));
  return texts.some((it) => it.toLowerCase().includes(term.toLowerCase()));
}

/**
 * @param {() => void} redraw Called when the filter is edited.
 * @returns {{ node: HTMLElement, apply: (data: { now: Alert[], firing: number, pending: number }) => Alert[] }}
 */
export function alertFilter(redraw) {
  const input = h('input', {
    type: 'search',
    placeholder: 'Filter: severity=page receiver=ops muted',
    'aria-label': 'Filter alerts',
    oninput: () => (set({ filter: input.value || null }), redraw()),
  });
  const count = h('span', { class: 'quiet', role: 'status' });
  const node = h('p', { class: 'alert-filter' }, input, count);
  /** @param {{ now: Alert[], firing: number, pending: number }} data */
  const apply = (data) => {
    const filter = place().params.get('filter') ?? '';
    if (input.value !== filter) input.value = filter;
    const terms = (filter.match(/(?:[^\s"]|"[^"]*"?)+/g) ?? []).map((term) => term.replaceAll('"', ''));
    const shown = data.now.filter((a) => terms.every((term) => matches(a, term)));
    const unlisted = data.firing + data.pending - data.now.length;
    const notes = [
      terms.length > 0 && `${shown.length} of ${plural(data.now.length, 'alert')}`,
      unlisted > 0 && `${unlisted} more are neither listed nor searched`,
    ];
    text(count, notes.filter(Boolean).join('; '));
    node.hidden = !data.now.length && !filter && document.activeElement !== input;
    return shown;
  };
  return { node, apply };
}
