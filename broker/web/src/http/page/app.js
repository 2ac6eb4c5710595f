// The frame: sections, time, connection, keys. Views are one file each.

import { content, flag, h, icon, s, text } from './dom.js';
import { forgetColours } from './colours.js';
import { repaint } from './chart.js';
import { api, connection, now, onConnection, pause, QUORUM, refresh, retry, watch } from './live.js';
import { duration, period, second } from './format.js';
import { RANGES, fillInputs, link, place, range, set, setRange, zoom } from './state.js';
import { durationText } from './times.js';
import { account, beginSession } from './session.js';
import { finder, keysHelp } from './finder.js';
import { overview } from './views/overview.js';
import { jobs } from './views/jobs.js';
import { alerts, isLoud } from './views/alerts.js';
import { groups } from './views/groups.js';
import { topics } from './views/topics.js';
import { brokers } from './views/brokers.js';
import { query } from './views/query.js';
import { acceptDrops } from './views/import.js';
import { openRangeForm } from './views/range-form.js';
import { links } from './views/links.js';

const views = { overview, jobs, alerts, groups, topics, brokers, query, links };
const names = {
  overview: 'Overview',
  jobs: 'Jobs',
  alerts: 'Alerts',
  groups: 'Groups',
  topics: 'Topics',
  brokers: 'Brokers',
  query: 'Query',
  links: 'Links',
};

await beginSession();

// ---- the bar on top

const firing = h('span', { class: 'count', hidden: true });
const tabs = Object.entries(names).map(([view, name]) =>
  h('a', { 'data-view': view }, name, view === 'alerts' && firing),
);
const ranges = RANGES.map(([seconds, name]) =>
  h(
    'button',
    {
      'data-seconds': seconds,
      onclick: () => setRange(seconds),
    },
    name,
  ),
);
const typed = h('button', { onclick: openRangeForm, title: 'Type a time range  R' });
const clock = h('span', { class: 'clock' });
const live = h('button', { class: 'live', onclick: toggleLive, title: 'Space' });
const bar = h(
  'header',
  { class: 'bar' },
  h(
    'a',
    { class: 'skip', href: '#main', onclick: (e) => (e.preventDefault(), main.focus()) },
    'Skip to content',
  ),
  h(
    'a',
    { class: 'brand', href: '#/', 'aria-label': 'Streamgauge, overview' },
    gauge(),
    h('b', {}, 'streamgauge'),
  ),
  h('nav', { 'aria-label': 'Sections' }, tabs),
  h(
    'div',
    { class: 'tools' },
    h('div', { class: 'choices ranges', role: 'group', 'aria-label': 'Time range' }, ranges, typed),
    live,
    h(
      'button',
      { class: 'plain', onclick: () => finder.open(), title: 'Find  /', 'aria-label': 'Find' },
      icon('find'),
    ),
    h(
      'button',
      { class: 'plain', onclick: switchTheme, title: 'Light or dark  T', 'aria-label': 'Light or dark' },
      icon('theme'),
    ),
    account,
  ),
);
const notice = h('div', { class: 'notice', role: 'status', hidden: true });
const main = h('main', { id: 'main', tabindex: -1 });
document.body.append(bar, notice, main);

/** A staff gauge, as it stands in a river. */
function gauge() {
  return s(
    'svg',
    { class: 'mark', viewBox: '0 0 16 16', 'aria-hidden': 'true' },
    s('path', { d: 'M3 1v14M3 1.5h9M3 4.75h5M3 8h9M3 11.25h5M3 14.5h9' }),
  );
}

// ---- sections

const leave = new Set();
let shown = '';

function show() {
  const { view, name, params } = place();
  const here = JSON.stringify([view, name, params.get('board')]);
  if (here === shown) return;
  shown = here;
  leave.forEach((stop) => stop());
  leave.clear();
  main.replaceChildren();
  main.dataset.view = view;
  const on = (question, callback) => leave.add(watch(question, callback));
  (views[view] ?? overview)(main, { on, name, onLeave: (stop) => leave.add(stop) });
  scrollTo(0, 0);
}

function mark() {
  const { view, params } = place();
  const { fixed, seconds } = range();
  for (const tab of tabs) {
    tab.href = link(tab.dataset.view);
    flag(tab, 'aria-current', tab.dataset.view === view, 'page');
  }
  for (const button of ranges)
    button.setAttribute('aria-pressed', !fixed && +button.dataset.seconds === seconds);
  const isOther = !RANGES.some(([listed]) => listed === seconds);
  typed.ariaPressed = String(isOther);
  text(typed, isOther && !fixed ? `${durationText(seconds * 1000)}…` : 'Other…');
  document.documentElement.toggleAttribute('data-wall', params.has('wall'));
  fillInputs();
  tick();
}

// ---- time and connection

function toggleLive() {
  if (range().fixed) zoom(null);
  else pause(!connection().paused);
}

function tick() {
  const { fixed, from, to } = range();
  const { paused, lost } = connection();
  const state = lost ? 'lost' : fixed ? 'fixed' : paused ? 'paused' : 'live';
  if (live.dataset.state !== state) {
    live.dataset.state = state;
    live.replaceChildren(state === 'live' ? icon('pause', 'Pause') : icon('play', 'Back to live'), clock);
  }
  text(clock, fixed ? period(from, to) : second(now()));
}
setInterval(tick, 250);

let hasMajority = true;

/** Says in every view that the page is out of date, or that the cluster is down. */
function announce() {
  const { lost, since } = connection();
  document.documentElement.toggleAttribute('data-stale', !!lost);
  notice.hidden = !lost && hasMajority;
  const [problem, effect] = lost
    ? ['No connection to the broker', ` for ${duration(Date.now() - lost.since)}. This is how things stood at ${second(since)}.`]
    : ['The majority of the cluster is lost.', ' This broker cannot write to replicated topics or change anything.'];
  const action = lost ? h('button', { onclick: retry }, 'Try now') : h('a', { class: 'button', href: link('brokers') }, 'Brokers');
  content(notice, [notice.hidden, effect], () => (notice.hidden ? [] : [icon('pending'), h('p', {}, h('b', {}, problem), effect), action]));
}
onConnection(announce);
watch(QUORUM, ({ data }) => data && ((hasMajority = data.has_majority), announce()));

watch(api(['alerts']), ({ data }) => {
  if (!data) return;
  const loud = data.now.filter(isLoud);
  firing.hidden = !loud.length;
  text(firing, String(loud.length));
  document.title = loud.length ? `(${loud.length}) ${loud[0].alert} – Streamgauge` : 'Streamgauge';
});

// ---- light and dark, keys

function switchTheme() {
  const dark =
    getComputedStyle(document.documentElement).colorScheme === 'dark' ||
    (!document.documentElement.dataset.theme && matchMedia('(prefers-color-scheme: dark)').matches);
  document.documentElement.dataset.theme = dark ? 'light' : 'dark';
  localStorage.setItem('theme', document.documentElement.dataset.theme);
  recolour();
}
function recolour() {
  forgetColours();
  repaint();
  refresh();
}
const chosen = new URLSearchParams(location.search).get('theme') ?? localStorage.getItem('theme');
if (chosen) document.documentElement.dataset.theme = chosen;
matchMedia('(prefers-color-scheme: dark)').addEventListener('change', recolour);

addEventListener('keydown', (e) => {
  if (e.ctrlKey || e.metaKey || e.altKey || e.target.closest('input, textarea, select, dialog')) return;
  const sections = Object.keys(names);
  const act = {
    ' ': () => !e.target.closest('button, a, summary') && toggleLive(),
    '/': () => finder.open(),
    '?': () => keysHelp.open(),
    r: openRangeForm,
    t: switchTheme,
    w: () => set({ wall: place().params.has('wall') ? null : 1 }),
    Escape: () => (range().fixed ? zoom(null) : set({ wall: null })),
    '[': () => nextRange(-1),
    ']': () => nextRange(1),
    ...Object.fromEntries(sections.map((view, i) => [String(i + 1), () => (location.hash = link(view))])),
  }[e.key];
  if (act && act() !== false) e.preventDefault();
});
function nextRange(by) {
  const shown = range().seconds ?? 900;
  const beyond = RANGES.map(([seconds]) => seconds).filter((seconds) => (seconds - shown) * by > 0);
  setRange(beyond.at(by > 0 ? 0 : -1) ?? shown);
}

addEventListener('hashchange', () => (show(), mark(), refresh()));
addEventListener('statechange', () => (show(), mark(), refresh()));
// For a view whose subject is gone, although the address may be the same.
addEventListener('viewreset', () => ((shown = ''), show(), mark()));
acceptDrops(() => (place().view === 'topics' ? place().name : ''));
show();
mark();
