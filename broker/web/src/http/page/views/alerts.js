// What fires now, what fired when, and what is silenced.

import { flag, h, icon, keyed, live, text } from '../dom.js';
import { duration, formatFor, minute, plural, second } from '../format.js';
import { api, now, send } from '../live.js';
import { command, part } from '../part.js';
import { link } from '../state.js';
import { alertFilter, withDetails } from './alert-details.js';

const HISTORY_HOURS = 6;
const CHANGES_SHOWN = 30;
export const LINK_ALERTS = '__link_alerts';
export const BUILT_IN = '(built-in)';

/**
 * The broker decides, so that notifications lead to the same place. One of an earlier release does not.
 * @param {{ view?: string, topic: string }} a
 */
const viewOf = (a) => a.view ?? link('jobs', a.topic);

const labelsOf = (labels) =>
  Object.entries(labels)
    .filter(([, value]) => value != null)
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
  if (a.is_blind) return past ? 'no longer blind' : isOfLostRecords(a) ? 'unreadable or late' : a.expr;
  if (a.topic === BUILT_IN) return past ? 'over' : a.ongoing ? a.summary : a.severity;
  if (a.reason && a.value == null) return a.reason;
  if (a.topic === LINK_ALERTS && a.labels.cause) return past ? 'gap settled' : 'records missed';
  if (a.topic === LINK_ALERTS) return past ? 'running again' : 'records may be missing';
  if (a.limit == null) return past + a.expr;
  const limit = formatFor(a.aggregate)(a.limit);
  const side = { '>': 'above', '<': 'below' }[a.op?.[0]] ?? 'limit';
  return a.anomaly ? `usually ${limit}` : `${past}${side} ${limit}`;
}

/**
 * The value of the group's newest result, or else the one with which the alert last changed.
 * @param {{ aggregate: string, limit: ?number, is_blind?: boolean, topic: string, value: ?number, value_now?: ?number }} a
 * @returns {string}
 */
function valueOf(a) {
  if (a.topic === BUILT_IN) return a.severity;
  const value = formatFor(a.aggregate)(a.value_now ?? a.value);
  if (a.is_blind) return isOfLostRecords(a) ? `${value} of records` : `job ${a.topic}`;
  return a.limit == null ? value : `${a.aggregate} ${value}`;
}

/**
 * Rules of one name have alerts of one group, which differ in other labels.
 * @param {{ alert_topic: string, fingerprint: string }} a
 * @returns {string}
 */
export const keyOf = (a) => `${a.alert_topic}/${a.fingerprint}`;

/** One alert, wherever it is shown: what, whose, how bad, since when, and the way to silence it. */
export function alertRow() {
  const sign = h('span', {});
  const name = h('b', {});
  const whose = h('span', { class: 'whose' });
  const value = h('b', {});
  const limit = h('span', {});
  const since = h('span', { class: 'since' });
  const button = h('button', { onclick: () => ask(row.alert) }, 'Silence');
  const what = h('a', {}, name, whose);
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
    text(name, a.alert);
    text(whose, labelsOf(a.labels));
    what.title = a.summary || a.expr;
    text(value, a.topic === LINK_ALERTS ? (a.labels.cause ?? 'down') : valueOf(a));
    text(limit, `, ${limitOf(a)}`);
    text(since, `${state === 'firing' ? 'for' : `${state} for`} ${duration(now() - a.from)}`);
    button.hidden = !!a.silenced;
  });
}

export function alerts(main, { on }) {
  main.append(
    part(on, api(['alerts']), current, { className: 'page' }),
    part(on, api(['alerts', 'history'], { hours: HISTORY_HOURS }), history, { className: 'page', rows: 6 }),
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
  const silenced = h('ul', { class: 'lines' });
  const heading = h('h2', {}, 'Silences');
  const messages = h('ul', { class: 'lines' });
  const messagesTitle = h('h2', {}, 'Messages go to');
  node.append(
    title,
    problem,
    filter.node,
    rows,
    h(
      'div',
      { class: 'halves' },
      h('section', {}, heading, silenced),
      h('section', {}, messagesTitle, messages),
    ),
  );
  return (data) => {
    const loud = data.now.filter((a) => a.state === 'firing' && !a.silenced).length;
    node.dataset.firing = loud > 0;
    text(
      title,
      loud
        ? plural(loud, 'alert is firing', 'alerts are firing')
        : data.rules
          ? 'No alert is firing'
          : 'No rule is declared yet',
    );
    latest = data;
    list();
    problem.hidden = !data.problem;
    text(problem, data.problem ?? '');
    heading.hidden = !data.silences.length;
    messagesTitle.hidden = !data.receivers.length;
    keyed(
      messages,
      data.receivers,
      (r) => r.name,
      receiver,
    );
    keyed(
      silenced,
      data.silences,
      (x) => x.id,
      (x) =>
        live(
          h(
            'li',
            {},
            icon('silenced'),
            h('b', {}, x.matchers.alert ?? 'All alerts'),
            h('span', { class: 'quiet' }, labelsOf({ ...x.matchers, alert: undefined })),
            h('span', { class: 'left' }),
            h('span', { class: 'quiet' }, [x.by, x.comment].filter(Boolean).join(': ')),
            h('button', { onclick: () => send('DELETE', api(['silences', String(x.id)])) }, 'End now'),
          ),
          function (item) {
            text(this.querySelector('.left'), `${duration(item.until - now())} left`);
          },
        ),
    );
  };
}

/** Somebody who is told of alerts, and whether the messages arrive. */
function receiver(r) {
  const state = h('span', {});
  // What came of the last test; the broker's own news replace it.
  let said = null;
  const test = h('button', { onclick: tryIt }, 'Send a test');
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
    row.receiver = item;
    const waiting = item.waiting ? `${plural(item.waiting, 'message')} waiting: ` : '';
    const last = item.sent ? `last at ${second(item.sent)}` : 'nothing sent yet';
    flag(state, 'data-warn', said ? said.isWrong : item.error);
    text(state, said?.words ?? (item.error ? waiting + item.error : last));
  });
}

/** One lane for each rule: when it fired in the last hours, and how often, at a glance. */
function history(node) {
  const lanes = h('div', { class: 'lanes' });
  const axis = h('div', { class: 'lane-axis', 'aria-hidden': 'true' });
  const body = h('tbody', {});
  node.append(
    h('h2', {}, `Last ${HISTORY_HOURS} hours`),
    lanes,
    axis,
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
  );
  return ({ from, to, lanes: items, changes }) => {
    const at = (t) => `${(Math.max(0, t - from) / (to - from)) * 100}%`;
    node.hidden = !items.length;
    keyed(
      lanes,
      items,
      (l) => `${l.topic}/${l.alert}`,
      (l) =>
        live(
          h(
            'div',
            { class: 'lane' },
            h('span', {}, l.alert),
            h('div', {}),
          ),
          function (lane) {
            keyed(
              this.lastChild,
              lane.spans.filter((x) => x.state === 'firing'),
              (x) => x.from + x.expr + JSON.stringify(x.labels),
              (x) =>
                live(h('i', { title: `${labelsOf(x.labels)}, ${second(x.from)}` }), function (span) {
                  this.style.left = at(span.from);
                  this.style.width = `max(3px, ${((Math.min(to, span.to) - Math.max(from, span.from)) / (to - from)) * 100}%)`;
                }),
            );
          },
        ),
    );
    const hours = Array.from({ length: 7 }, (_, i) => Math.ceil(from / 3.6e6 + i) * 3.6e6).filter(
      (t) => t < to,
    );
    keyed(
      axis,
      hours,
      (t) => t,
      (t) =>
        live(h('span', {}, minute(t)), function () {
          this.style.left = at(t);
        }),
    );
    keyed(
      body,
      changes.slice(0, CHANGES_SHOWN),
      (c) => `${c.t}${c.state}${c.alert}${c.expr}${JSON.stringify(c.labels)}`,
      (c) =>
        h(
          'tr',
          { 'data-state': c.state },
          h('td', {}, second(c.t)),
          h('td', {}, icon(c.state === 'resolved' ? 'fine' : c.state), h('span', {}, c.state)),
          h('td', {}, h('a', { href: viewOf(c) }, c.alert)),
          h('td', {}, labelsOf(c.labels)),
          h(
            'td',
            { class: 'n' },
            c.value != null && h('b', {}, formatFor(c.aggregate)(c.value)),
            h('small', { title: c.summary }, `${c.value == null ? '' : ', '}${limitOf(c)}`),
          ),
        ),
    );
  };
}

// ---- silencing

const dialog = h('dialog', { class: 'silence', onclick: (e) => e.target === dialog && dialog.close() });
document.body.append(dialog);

function ask(alert) {
  const comment = h('input', {
    name: 'comment',
    placeholder: 'Why? Others will read it',
    'aria-label': 'Comment',
  });
  const by = h('input', {
    name: 'by',
    placeholder: 'Your name',
    'aria-label': 'Your name',
    value: localStorage.getItem('name') ?? '',
  });
  const refusal = h('p', { role: 'alert', 'data-warn': true });
  const hours = h(
    'div',
    { class: 'choices', role: 'radiogroup', 'aria-label': 'For how long' },
    [
      [1, '1 hour'],
      [4, '4 hours'],
      [24, '1 day'],
      [168, '1 week'],
    ].map(([n, name], i) =>
      h('label', {}, h('input', { type: 'radio', name: 'hours', value: n, checked: i === 0 }), name),
    ),
  );
  const form = h(
    'form',
    {
      onsubmit: (e) => {
        e.preventDefault();
        localStorage.setItem('name', by.value);
        const silence = {
          matchers: { alert: alert.alert, ...alert.labels },
          hours: +new FormData(form).get('hours'),
          by: by.value,
          comment: comment.value,
        };
        send('POST', api(['silences']), silence)
          .then(() => dialog.close())
          .catch((error) => text(refusal, error.message));
      },
    },
    h('h2', {}, `Silence ${alert.alert}`),
    h(
      'p',
      {},
      `No message is sent for ${labelsOf(alert.labels)}. The alert is judged and kept in the history as before.`,
    ),
    hours,
    comment,
    by,
    refusal,
    h(
      'footer',
      {},
      h('button', { type: 'button', class: 'plain', onclick: () => dialog.close() }, 'Cancel'),
      h('button', { class: 'main' }, 'Silence'),
    ),
  );
  dialog.replaceChildren(form);
  dialog.showModal();
}
