// What fires now, what fired when, and what is silenced.

import { flag, h, icon, keyed, live, text } from '../dom.js';
import {
  against,
  duration,
  minute,
  moment,
  number,
  numbersIn,
  percent,
  period,
  plural,
  second,
  unrounded,
} from '../format.js';
import { api, now, refresh, send } from '../live.js';
import { command, part } from '../part.js';
import { offered } from '../session.js';
import { link, range, span } from '../state.js';
import { alertFilter, withDetails } from './alert-details.js';
import { alertLanes } from './alert-lanes.js';
import { openSilence } from './silence-form.js';
import { silences } from './silences.js';

const CHANGES_SHOWN = 30;
/** The broker lists no more. */
const CHANGES_MAX = 500;
const DIGITS_WITHOUT_LIMIT = 8;
const LANE_POINTS = 400;
export const LINK_ALERTS = '__link_alerts';
export const BUILT_IN = '(built-in)';

/**
 * The broker supplies the link, so it matches notifications. Earlier releases send none.
 * @param {{ alert: string, view?: string, topic: string, is_posted?: boolean }} a
 */
const viewOf = (a) => (a.is_posted ? link('alerts', '', { filter: a.alert }) : (a.view ?? link('jobs', a.topic)));

/** A posted alert may have no `alertname`. */
const nameOf = (a) => a.alert || '(unnamed)';

const labelsOf = ({ labels }) =>
  Object.entries(labels)
    .filter(([key, value]) => value != null && key !== 'severity')
    .map(([key, value]) => `${key} ${value}`)
    .join(', ');

/**
 * True for a blind rule's alert whose value is a share of records.
 * @param {{ aggregate: string }} a
 * @returns {boolean}
 */
const isOfLostRecords = (a) => a.aggregate === 'lost_share';

/** Conditions that are more than one comparison are shown as they are written. */
function limitOf(a) {
  const past = ['resolved', 'recovering'].includes(a.state) && !a.anomaly ? 'no longer ' : '';
  if (a.is_blind) return past ? 'evaluated again' : isOfLostRecords(a) ? 'unreadable or late' : a.expr;
  if (a.is_posted) return '';
  if (a.event_id) return a.expr;
  if (a.topic === BUILT_IN) return past ? 'over' : a.ongoing ? a.summary : '';
  if (a.reason && (a.value == null || a.reason === 'its rule was deleted')) return a.reason;
  if (a.topic === LINK_ALERTS && a.labels.cause) return past ? 'gap resolved' : 'records missed';
  if (a.topic === LINK_ALERTS) return past ? 'running again' : 'records may be missing';
  if (a.limit == null) return past + a.expr;
  const limit = a.anomaly ? against(number, a.limit, a.value_now ?? a.value) : unrounded(number, a.limit);
  const side = { '>': 'above', '>=': 'at least', '<': 'below', '<=': 'at most', '=': 'equal to', '==': 'equal to', '<>': 'other than', '!=': 'other than' }[a.op] ?? a.op;
  return a.anomaly ? `usually ${limit}` : `${past}${side} ${limit}`;
}

/** A value in the terms of its rule, which has no units. */
function figureOf(a, value) {
  if (typeof (value ?? 0) !== 'number') return String(value);
  if (a.is_blind && isOfLostRecords(a)) return percent(value);
  // The threshold of any other condition may be computed, or be another column.
  const format = (n, digits) => number(n, a.limit == null ? Math.max(digits, DIGITS_WITHOUT_LIMIT) : digits);
  return against(format, value, a.limit, ...numbersIn(a.expr));
}

/**
 * The value of the group's newest result, or else the one with which the alert last changed.
 * @param {{ aggregate: string, limit: ?number, is_blind?: boolean, topic: string, value: ?number, value_now?: ?number }} a
 * @returns {string}
 */
function valueOf(a) {
  if (a.topic === BUILT_IN || a.is_posted) return '';
  const value = figureOf(a, a.value_now ?? a.value);
  if (a.is_blind) return isOfLostRecords(a) ? `${value} of records` : `job ${a.topic}`;
  return a.limit == null ? value : `${a.aggregate} ${value}`;
}

/**
 * Rules of one name have alerts of one group, which differ in other labels.
 * @param {{ alert_topic: string, fingerprint: string }} a
 * @returns {string}
 */
export const keyOf = (a) => `${a.alert_topic}/${a.fingerprint}`;

/**
 * An alert that is recovering still fires.
 * @param {{ state: string, silenced: ?object }} a
 * @returns {boolean}
 */
export const isLoud = (a) => a.state !== 'pending' && !a.silenced;

/** The name comes first, and replaces a label that is called `alert`. */
const matchersOf = ({ alert, labels }) => Object.assign({ alert }, labels, { alert });

/** One alert, wherever it is shown: what, whose, how bad, since when, and the way to silence it. */
export function alertRow() {
  const sign = h('span', {});
  const name = h('b', {});
  const severity = h('span', { class: 'severity' });
  const whose = h('span', { class: 'whose' });
  const value = h('b', {});
  const limit = h('span', {});
  const since = h('span', { class: 'since' });
  const button = offered('alter_cluster', h('button', { onclick: () => openSilence(matchersOf(row.alert)) }, 'Silence'));
  const what = h('a', {}, name, severity, whose);
  const row = h(
    'li',
    { class: 'alert' },
    sign,
    what,
    h('span', { class: 'value' }, value, limit),
    since,
    button,
  );
  return live(row, (a) => {
    row.alert = a;
    const state = a.silenced ? 'silenced' : a.state;
    if (row.dataset.state !== state) ((row.dataset.state = state), sign.replaceChildren(icon(state, state)));
    what.href = viewOf(a);
    text(name, nameOf(a));
    text(severity, a.severity ?? '');
    text(whose, labelsOf(a));
    what.title = a.summary || a.expr;
    text(value, a.topic === LINK_ALERTS ? (a.labels.cause ?? 'down') : valueOf(a));
    text(limit, `${value.textContent && ', '}${limitOf(a)}`);
    // The duration is the alert's age, whatever has happened to it since.
    const note = a.silenced ? `silenced until ${moment(a.silenced.until, minute)}` : a.state === 'recovering' && a.state;
    const age = `for ${duration(now() - a.from)}`;
    text(since, [state === 'firing' ? age : `${a.state === 'pending' ? 'pending' : 'firing'} ${age}`, note].filter(Boolean).join(', '));
    button.hidden = !!a.silenced;
  });
}

export function alerts(main, context) {
  const { on } = context;
  let limit = CHANGES_SHOWN;
  const past = () => api(['alerts', 'history'], { ...span(), limit, points: LANE_POINTS });
  const showMore = () => ((limit = CHANGES_MAX), refresh());
  main.append(
    part(on, api(['alerts']), current, { className: 'page' }),
    h('div', { class: 'page halves' }, silences(context), part(on, api(['alerts']), receivers, { rows: 0 })),
    part(on, past, (node) => history(node, showMore), { className: 'page', rows: 6 }),
    command('streamgauge alert list'),
  );
}

function current(node) {
  const title = h('h1', {});
  const problem = h('p', { class: 'answer', 'data-warn': true });
  const rows = h('ul', { class: 'alert-rows' });
  let latest = null;
  const list = () => keyed(rows, filter.apply(latest), keyOf, () => withDetails(alertRow()));
  const filter = alertFilter(list);
  const firstStep = h('p', { class: 'quiet' }, 'Open one of the ', h('a', { href: link('jobs') }, 'jobs'), ', and choose “Add an alert”.');
  node.append(title, firstStep, problem, filter.node, rows);
  return (data) => {
    const loud = data.now.filter(isLoud).length;
    const hasSilenced = data.now.some((a) => a.state !== 'pending' && a.silenced);
    node.dataset.firing = loud > 0;
    text(
      title,
      loud
        ? plural(loud, 'alert is firing', 'alerts are firing')
        : hasSilenced
          ? 'Only silenced alerts are firing'
          : data.rules
            ? 'No alert is firing'
            : 'No rule is declared yet',
    );
    firstStep.hidden = !!data.rules || data.now.length > 0;
    latest = data;
    list();
    problem.hidden = !data.problem;
    text(problem, data.problem ?? '');
  };
}

function receivers(node) {
  const rows = h('ul', { class: 'lines' });
  node.append(h('h2', {}, 'Receivers'), rows);
  return (data) => {
    node.hidden = !data.receivers.length;
    keyed(rows, data.receivers, (r) => r.name, receiver);
  };
}

/** Somebody who is told of alerts, and whether the messages arrive. */
function receiver(r) {
  const state = h('span', {});
  // What came of the last test. A failure that the broker reports comes first.
  let said = null;
  const test = offered('alter_cluster', h('button', { onclick: tryIt }, 'Send a test'));
  async function tryIt() {
    test.disabled = true;
    said = { words: 'sending a test…' };
    row.update(row.receiver);
    try {
      await send('POST', api(['receivers', r.name, 'test']));
      said = { words: 'the test has arrived' };
    } catch (error) {
      said = { words: error.message, isWrong: true };
    }
    test.disabled = false;
    row.update(row.receiver);
  }
  const row = h('li', {}, h('b', {}, r.name), h('span', { class: 'quiet' }, r.kind), state, test);
  return live(row, (item) => {
    if (!test.disabled && item.error !== row.receiver?.error) said = null;
    row.receiver = item;
    const waiting = item.waiting ? `${plural(item.waiting, 'message')} waiting: ` : '';
    const last = item.sent ? `last at ${second(item.sent)}` : 'nothing sent yet';
    flag(state, 'data-warn', item.error || said?.isWrong);
    text(state, item.error && !test.disabled ? waiting + item.error : (said?.words ?? last));
  });
}

/** When each rule fired in the page's time range, and the newest changes in it. */
function history(node, showMore) {
  const title = h('h2', {});
  const lanes = alertLanes();
  const body = h('tbody', {});
  const unlisted = h('span', {});
  const more = h('button', { class: 'plain', onclick: showMore }, 'Show more');
  node.append(
    title,
    lanes.node,
    h(
      'table',
      { class: 'changes' },
      h(
        'thead',
        {},
        h(
          'tr',
          {},
          ['Time', 'Change', 'Alert', 'Group', 'Value'].map((t, i) =>
            h('th', { class: i === 4 ? 'n' : null }, t),
          ),
        ),
      ),
      body,
    ),
    h('p', { class: 'unlisted' }, unlisted, ' ', more),
    h(
      'p',
      { class: 'quiet' },
      'The history has the latest 10,000 changes that the alert topics retain. A restart drops resolved built-in alerts.',
    ),
  );
  return (data) => {
    const { changes } = data;
    const { from, to, seconds } = range();
    text(title, `History, ${seconds ? `last ${duration(seconds * 1000)}` : period(from, to)}`);
    lanes.update(data);
    body.parentNode.hidden = !changes.length;
    const isFull = changes.length >= CHANGES_MAX;
    const earlier = `${plural(data.more, 'earlier change is', 'earlier changes are')} not listed.`;
    const none = changes.length ? '' : 'No change in this time range.';
    text(unlisted, data.more ? `${earlier}${isFull ? ' Choose a shorter time range.' : ''}` : none);
    more.hidden = !data.more || isFull;
    keyed(
      body,
      changes,
      (c) => `${c.t}${c.event_id ?? c.state}${c.alert_topic}${c.severity}${c.alert}${c.expr}${JSON.stringify(c.labels)}`,
      (c) =>
        h(
          'tr',
          { 'data-state': c.state },
          h('td', {}, moment(c.t)),
          h('td', {}, icon({ resolved: 'fine', event: 'firing' }[c.state] ?? c.state), h('span', {}, c.state)),
          h('td', {}, h('a', { href: viewOf(c) }, nameOf(c)), h('span', { class: 'severity' }, c.severity)),
          h('td', {}, labelsOf(c)),
          h(
            'td',
            { class: 'n' },
            c.value != null && !c.event_id && h('b', {}, figureOf(c, c.value)),
            h('small', { title: c.summary }, `${c.value == null || c.event_id || !limitOf(c) ? '' : ', '}${limitOf(c)}`),
          ),
        ),
    );
  };
}
