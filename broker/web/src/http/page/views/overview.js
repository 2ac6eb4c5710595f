// Is all well? Firing alerts, records per second, freshness; then a chart for every derived topic.

import { content, h, keyed, text } from '../dom.js';
import { duration, moment, number, plural } from '../format.js';
import { TROUBLED_JOBS, warningOf, withCode } from '../health.js';
import { api, QUORUM } from '../live.js';
import { part } from '../part.js';
import { spark } from '../spark.js';
import { link, parameter } from '../state.js';
import { alertRow, BUILT_IN, isLoud, keyOf, LINK_ALERTS } from './alerts.js';
import { charts } from './charts.js';
import { choice } from './dashboard.js';
import { nextStep } from './starters.js';

export function overview(main, context) {
  const { on } = context;
  main.append(
    h('h1', { class: 'unseen' }, 'Overview'),
    h(
      'section',
      { class: parameter('board') ? 'strip compact' : 'strip', 'aria-label': 'Now' },
      part(on, api(['alerts']), (node) => alertsNow(node, on), { className: 'alerts-now' }),
      part(on, api(['summary']), flow, { className: 'figure', rows: 2 }),
      part(on, api(['summary']), freshness, { className: 'figure', rows: 2 }),
    ),
    choice(context),
    nextStep(context),
    charts(context),
  );
}

/**
 * Has room for three alerts whether any fires or not: nothing below moves when one does. A job that sees nothing
 * comes before the news that no alert fires, and so does a receiver that fails.
 */
function alertsNow(node, on) {
  const title = h('h2', { 'aria-live': 'polite' });
  const rows = h('ul', { class: 'alert-rows' });
  const rest = h('p', { class: 'quiet' });
  const trouble = h('p', { class: 'trouble' });
  const undelivered = h('p', { class: 'trouble undelivered' });
  node.append(title, rows, trouble, undelivered, rest);
  let alerts = null;
  /** @type {?import('../health.js').JobSummary[]} Null until the broker has answered. */
  let jobs = null;
  let hasMajority = true;
  on(QUORUM, ({ data }) => ((hasMajority = data?.has_majority ?? hasMajority), draw()));
  on(TROUBLED_JOBS, ({ state, data }) => {
    jobs = data?.items ?? (state === 'error' ? [] : jobs);
    draw();
  });

  function draw() {
    if (!alerts || !jobs) return;
    const { now: current, rules, last } = alerts;
    const blind = jobs.filter((job) => job.blindness);
    const marked = blind.length ? blind : jobs.filter(warningOf);
    const loud = current.filter(isLoud);
    const muted = current.filter((a) => a.silenced && a.state !== 'pending').length;
    const calm = muted ? 'Only silenced alerts are firing' : 'No alert is firing';
    const firing = plural(loud.length, 'alert is firing', 'alerts are firing');
    const failing = alerts.receivers.filter((receiver) => receiver.error);
    const unheard = `${plural(failing.length, 'receiver is', 'receivers are')} failing`;
    /** @type {{ rule: string, job: string, reason: string }[]} */
    const idle = alerts.unevaluated ?? [];
    const unseen = `${plural(idle.length, 'rule is', 'rules are')} not evaluated`;
    const otherwise = marked.length ? headline(marked) : idle.length ? unseen : failing.length ? unheard : calm;
    text(title, loud.length ? firing : hasMajority ? otherwise : 'No rule is evaluated');
    node.dataset.firing = loud.length > 0;
    node.dataset.troubled = marked.length + idle.length + failing.length > 0 || !hasMajority;
    trouble.hidden = !marked.length;
    content(trouble, marked.map(problemOf), () => troubleLine(marked));
    undelivered.hidden = !failing.length;
    content(undelivered, failing.map(failureOf), failureLine);
    keyed(rows, loud.slice(0, 2), keyOf, alertRow);
    const ofRules = loud.filter((a) => !a.is_posted && ![BUILT_IN, LINK_ALERTS].includes(a.alert_topic));
    const named = new Set(ofRules.map((a) => (a.is_blind ? a.labels.rule : a.alert)));
    const unnamed = idle.filter(({ rule }) => !named.has(rule));
    const others = rules - named.size;
    const more = loud.length > 2 ? `${loud.length - 2} more. ` : '';
    const watching = `${plural(rules, 'rule is', 'rules are')} watching.`;
    const quiet = !rules && !loud.length
      ? 'No alert rules yet.'
      : unnamed.length && (loud.length || !marked.length)
      ? `${unnamed[0].rule} is not evaluated: ${unnamed[0].reason}`
      : loud.length
        ? others > 0 ? `${plural(others, 'other rule is', 'other rules are')} quiet.` : ''
        : marked.length
          ? `${calm}, but rules over ${marked.length > 1 ? 'these jobs' : 'this job'} may miss what they watch for.`
          : last
            ? `${watching} ${last.alert} was the last to fire, until ${moment(last.to)}.`
            : watching;
    text(rest, more + quiet);
    // The lines about jobs and receivers take its room.
    rest.hidden = !hasMajority || marked.length + failing.length > 0 && loud.length > 1;
  }

  return (data) => {
    alerts = data;
    draw();
  };
}

/**
 * @param {import('../health.js').JobSummary[]} jobs All blind, or all with a warning.
 * @returns {string}
 */
function headline([first, ...others]) {
  if (!others.length) return `${first.topic} ${first.blindness ? 'cannot use its input' : 'has a warning'}`;
  return `${first.topic} and ${plural(others.length, 'other job')} ${first.blindness ? 'cannot use their input' : 'have warnings'}`;
}

/**
 * @param {import('../health.js').JobSummary} job
 * @returns {[string, string]} Its name, and what is wrong.
 */
const problemOf = (job) => [job.topic, job.blindness?.text ?? warningOf(job)];

/**
 * What is wrong with the first job, and the way to the others.
 * @param {import('../health.js').JobSummary[]} jobs
 * @returns {(string | Node)[]}
 */
function troubleLine(jobs) {
  if (!jobs.length) return [];
  const [topic, problem] = problemOf(jobs[0]);
  const more = jobs.length > 1 ? [' ', h('a', { href: link('jobs') }, `${plural(jobs.length - 1, 'more job')}`)] : [];
  return [h('a', { href: link('jobs', topic) }, topic), ': ', ...withCode(problem), '.', ...more];
}

/** @returns {[string, string]} The name of a receiver, and what is wrong. */
const failureOf = ({ name, error, failing_since }) => [
  name,
  ` is failing${failing_since ? ` since ${moment(failing_since)}` : ''}: ${error}`,
];

/**
 * The first failing receiver, and the way to all of them.
 * @param {[string, string][]} failures
 * @returns {(string | Node)[]}
 */
function failureLine([first, ...others]) {
  if (!first) return [];
  const more = others.length ? ` (and ${plural(others.length, 'other')})` : '';
  return ['Receiver ', h('a', { href: link('alerts') }, first[0]), more, first[1]];
}

function figure(node, name) {
  const value = h('strong', {});
  const unit = h('span', { class: 'unit' });
  const note = h('p', { class: 'quiet' });
  node.append(h('h2', {}, name), h('div', { class: 'value' }, value, unit), note);
  return { value, unit, note };
}

function flow(node) {
  const { value, unit, note } = figure(node, 'Records in');
  const line = spark(200, 34);
  note.before(line);
  return ({ records_in, records_line, results, silent }) => {
    const known = Math.round(records_in);
    text(value, !silent.length ? number(known) : known ? `≥\u00a0${number(known)}` : '–');
    text(unit, 'a second');
    line.update(records_line);
    text(note, silent.length ? '' : `${plural(Math.round(results * 10) / 10, 'result')} a second out`);
  };
}

/** The job that is furthest behind, and the way to the reason. */
function freshness(node) {
  const { value, unit, note } = figure(node, 'Freshness');
  const line = spark(200, 34);
  note.before(line);
  return ({ jobs, behind_line, silent }) => {
    const [worst] = jobs;
    text(value, worst ? roughly(worst.behind) : '–');
    // The first job is quiet only if no job gets records.
    text(unit, !worst ? '' : worst.is_quiet ? 'idle' : 'behind');
    line.update(behind_line);
    content(note, [worst?.topic, silent], ([topic]) =>
      topic ? h('a', { class: 'why', href: link('jobs', topic) }, topic) : silent.length ? '' : 'no job has results yet',
    );
  };
}

/**
 * A duration in one unit. Two would wrap, and move the charts.
 * @param {number} ms
 * @returns {string}
 */
function roughly(ms) {
  const unit = [3_600_000, 60_000].find((size) => ms >= size) ?? 1000;
  return ms < 1000 ? '<\u00a01\u00a0s' : duration(Math.round(ms / unit) * unit);
}
