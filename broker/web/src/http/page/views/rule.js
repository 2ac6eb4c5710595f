// Adds a threshold alert to a job, and backtests it while the user types.

import { labelled, reasonOf, select } from '../dialog.js';
import { h, withHelp } from '../dom.js';
import { against, day, duration, moment, number, numbersIn, plural, yaml } from '../format.js';
import { api, get, post } from '../live.js';
import { debounced, repeat } from '../request.js';
import { identifier } from '../sql.js';
import { range } from '../state.js';
import { freeName, openApplication } from './apply.js';

/**
 * @typedef {object} Backtest
 * @property {number} from
 * @property {number} results How many results were evaluated.
 * @property {{ alert: string, fired: number, firing_ms: number, alerts: Episode[] }[]} rules
 * @property {{ text: string }[]} warnings
 */

/** @typedef {{ labels: Record<string, string>, fired_at: ?number, ended_at: ?number, value: unknown }} Episode */

/** @type {[string, string][]} */
const COMPARISONS = [
  ['>', 'above'],
  ['>=', 'at least'],
  ['<', 'below'],
  ['<=', 'at most'],
];
const BACKTEST_MS = 7 * 86_400_000;
const EPISODES_SHOWN = 5;

/**
 * @param {string} job
 * @param {{ columns: string[], alerts: { topic: string, declaration: string }[] }} declared
 * @param {() => void} onApplied
 */
export function addAlert(job, { columns, alerts }, onApplied) {
  const topic = freeName(
    `${job}-alerts`,
    alerts.map((alert) => alert.topic),
  );
  const column = select(columns.map((name) => [name, name]));
  const comparison = select(COMPARISONS);
  const threshold = h('input', { type: 'number', step: 'any', required: true, autofocus: true });
  const receivers = select([['', 'By the routes']]);
  get(api(['alerts'])).then(offerReceivers, () => {});
  const controls = [
    labelled('Column', column),
    labelled('Comparison', comparison),
    labelled('Threshold', threshold),
    labelled('Notify', receivers),
  ];
  let proposedName = '';
  const past = h('div', { class: 'notes backtest', role: 'status' });
  const backtest = debounced(test, (error) =>
    past.replaceChildren(h('p', { 'data-warn': true }, withHelp(`No backtest: ${reasonOf(error)}`))),
  );
  const dialog = openApplication({
    title: `Add an alert on ${job}`,
    action: 'Add the alert',
    above: [h('div', { class: 'fields', oninput: declare }, controls)],
    below: [past],
    onEdit: retest,
    onApplied,
  });

  /** @param {{ receivers: { name: string }[] }} listed */
  function offerReceivers(listed) {
    receivers.append(...listed.receivers.map(({ name }) => h('option', { value: name }, name)));
  }

  /**
   * Writes the controls into the text, and keeps the lines that the user has added to it.
   * @param {Event} [event]
   */
  function declare(event) {
    const words = [job, column.value, comparison.value.startsWith('>') ? 'high' : 'low'];
    // Rules of one name and labels would be one alert to a receiver.
    const taken = alerts.flatMap(({ declaration }) => declaration.match(/(?<=\balert: *["']?)\w+/g) ?? []);
    const name = freeName(camelCase(words.join(' ')), taken, '');
    const condition = scalar(`${identifier(column.value)} ${comparison.value} ${threshold.value || '…'}`);
    let text = dialog.declaration() || `topic: ${yaml(topic)}\nfrom: { topic: ${yaml(job)} }\nrules:\n  - alert: \n    expr: \n`;
    text = text.replace(new RegExp(`(?<=- alert: )${proposedName}$`, 'm'), name).replace(/(?<=^ +expr: ).*/m, () => condition);
    proposedName = name;
    if (event?.target === receivers) {
      const notify = receivers.value && `\n    notify: [${yaml(receivers.value)}]`;
      text = text.replace(/\n +notify: \[.*/, '').replace(/^ +expr: .*/m, (line) => line + notify);
    }
    dialog.declare(text);
    if (threshold.value) return retest();
    backtest.stop();
    past.replaceChildren(
      h('p', { class: 'quiet' }, 'Enter a threshold to see when the alert would have fired.'),
    );
  }

  function retest() {
    past.ariaBusy = 'true';
    backtest.start();
  }

  /**
   * Repeats the backtest, because a job that was just created is still emitting its results.
   * @param {AbortSignal} signal
   */
  function test(signal) {
    // The period includes what the chart shows.
    const from = Math.round(Math.min(range().from, Date.now() - BACKTEST_MS));
    const body = { declaration: dialog.declaration(), from };
    let shown = '';
    return repeat(async () => {
      try {
        /** @type {Backtest} */
        const report = await post(api(['alerts', 'test']), body, { signal });
        // Screen readers announce each change, so a duration that grows does not count as one.
        const outcome = JSON.stringify([report.results, report.rules.map((rule) => rule.alerts)]);
        if (outcome !== shown) past.replaceChildren(...describe(report, numbersIn(body.declaration)));
        shown = outcome;
      } finally {
        if (!signal.aborted) past.ariaBusy = null;
      }
    }, signal);
  }

  dialog.form.closed.addEventListener('abort', backtest.stop);
  declare();
}

/** A condition needs quotes in YAML only if its column has them. */
const scalar = (/** @type {string} */ condition) =>
  condition.startsWith('"') ? JSON.stringify(condition) : condition;

/**
 * @param {string} words
 * @returns {string}
 */
function camelCase(words) {
  const parts = words.replace(/^[^a-z]+/i, '').match(/[a-z0-9]+/gi) ?? [];
  return [...new Set(parts.map((part) => part[0].toUpperCase() + part.slice(1)))].join('');
}

/**
 * @param {Backtest} backtest
 * @param {number[]} thresholds
 * @returns {HTMLElement[]}
 */
function describe({ from, results, rules, warnings }, thresholds) {
  const since = `since ${day(from)}`;
  if (!results)
    return [h('p', { 'data-warn': true }, `The job has no results ${since} to test the rule on.`)];
  const fired = rules.flatMap((rule) => rule.alerts).filter(({ fired_at }) => fired_at != null);
  const firingMs = rules.reduce((sum, rule) => sum + rule.firing_ms, 0);
  const times = fired.length === 1 ? 'once' : `${number(fired.length)} times`;
  const verdict = fired.length
    ? `It would have fired ${times}, for ${duration(firingMs)} in all.`
    : 'It would not have fired.';
  const rows = fired
    .slice(-EPISODES_SHOWN)
    .reverse()
    .map((episode) => row(episode, thresholds));
  const earlier = fired.length - rows.length;
  return [
    h(
      'p',
      {},
      h('b', {}, verdict),
      h('small', {}, ` Tested on ${plural(results, 'result')} ${since}.`),
    ),
    ...warnings.map(({ text }) => h('p', { 'data-warn': true }, withHelp(text))),
    h('table', { hidden: !rows.length }, h('tbody', {}, rows)),
    h('p', { class: 'quiet', hidden: !earlier }, `And ${number(earlier)} earlier.`),
  ];
}

/**
 * @param {Episode} episode
 * @param {number[]} thresholds
 * @returns {HTMLElement}
 */
function row({ labels, fired_at, ended_at, value }, thresholds) {
  return h(
    'tr',
    {},
    h('td', {}, moment(Number(fired_at))),
    h('td', {}, ended_at == null ? 'still firing' : `for ${duration(ended_at - Number(fired_at))}`),
    h('td', {}, Object.values(labels).join(' · ')),
    h('td', { class: 'n' }, typeof value === 'number' ? against(number, value, ...thresholds) : ''),
  );
}
