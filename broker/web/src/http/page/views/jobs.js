// A job's page: its verdict, its chart, what its next result waits for, and its records.

import { content, flag, h, keyed, live, s, text } from '../dom.js';
import { bytes, duration, moment, number, period, plural, second } from '../format.js';
import { isTroubled, withCode } from '../health.js';
import { api } from '../live.js';
import { command, part, quoted } from '../part.js';
import { link } from '../state.js';
import { jobControls } from './declaration.js';
import { listAndDetail } from './list.js';
import { showChart } from './panel.js';
import { json } from './records.js';

export function jobs(main, context) {
  listAndDetail(main, context, {
    view: 'jobs',
    title: 'Jobs',
    nameOf: (job) => job.topic,
    emptyText: 'No jobs yet. Run a query, and save it as a job.',
    figure,
    warn: isTroubled,
    detail: (node, name) => node.append(...detail(name, context)),
  });
}

/**
 * @param {import('../health.js').JobSummary & { is_quiet: boolean }} job
 * @returns {string} The job's delay, unless it has another problem.
 */
function figure(job) {
  const { health } = job.verdict;
  if (health !== 'healthy' && !(health === 'degraded' && job.is_behind)) return health;
  return job.is_quiet ? 'idle' : delay(job.behind_ms);
}

/**
 * @param {string} name
 * @param {{ on: Function, onLeave: Function }} context
 * @returns {HTMLElement[]}
 */
function detail(name, context) {
  const what = h('p', { class: 'quiet' });
  const verdict = h('p', { class: 'job-verdict', 'aria-live': 'off' });
  const warnings = h('ul', { class: 'warnings' });
  const chart = h('div', {});
  const controls = jobControls(name, context);
  let seen = null;
  /** A new state or version may come from a change that somebody else has made. */
  function follow({ state, version }) {
    if (state === seen?.state && version === seen.version) return;
    if (seen) controls.reload();
    if (!chart.firstChild || version !== seen?.version) showChart(name, context, chart).catch(() => (seen = null));
    seen = { state, version };
  }
  // The last verdict on a job that is gone, or that cannot be reached, must not look current.
  context.on(api(['jobs', name]), ({ state, error }) => {
    controls.actions.hidden = error?.status === 404;
    if (state !== 'error') return;
    content(verdict, error.message, (reason) => [h('b', {}, controls.actions.hidden ? 'not found' : 'unknown'), ...withCode(`: ${reason}`)]);
    flag(verdict, 'data-warn', true);
  });
  const make = (node) => {
    const update = job(node, what, warnings);
    return (data) => {
      follow(data);
      content(verdict, data.verdict, ({ health, details, help }) => [
        h('b', {}, health),
        ...withCode((details.length ? `: ${details.join(', ')}` : '') + (help ? `; help: ${help}` : '')),
      ]);
      flag(verdict, 'data-warn', isTroubled(data));
      update(data);
    };
  };
  return [
    h('header', { class: 'head' }, h('div', {}, h('h1', {}, name), what), controls.actions),
    verdict,
    controls.status,
    warnings,
    chart,
    part(context.on, api(['jobs', name]), make, { rows: 8 }),
    controls.node,
    command(`streamgauge job describe ${quoted(name)}`),
  ];
}

function job(node, what, warnings) {
  const answer = h('p', { class: 'answer', 'aria-live': 'off' });
  const picture = h('div', { class: 'reach' });
  const counts = h('div', {});
  const examples = h('div', { class: 'examples' });
  const advice = h('ul', { class: 'advice' });
  node.append(
    h('h2', {}, 'Next result'),
    answer,
    picture,
    h('h2', {}, 'Records'),
    counts,
    examples,
    advice,
  );
  return (data) => {
    const job = read(data);
    content(what, [job.description, job.topics], ([description, topics]) => [
      description ? `${description} ` : '',
      'From ',
      ...topics.flatMap((topic, i) => [i ? ' and ' : '', h('a', { href: link('topics', topic) }, topic)]),
      '. ',
      h('a', { href: link('topics', data.topic) }, 'Show its results'),
    ]);
    answer.replaceChildren(...explain(job));
    flag(answer, 'data-warn', job.blindness);
    keyed(warnings, data.warnings ?? [], (w) => w.summary.replace(/\d+/g, ''), warning);
    picture.hidden = job.state !== 'running' || !job.partitions.length || job.watermark == null;
    if (!picture.hidden) picture.replaceChildren(reach(job, picture.clientWidth || 700));
    counts.replaceChildren(fate(job));
    keyed(examples, unused(job), (e) => e.reason, example);
    // The first sentences are about what the picture shows.
    const rest = data.advice.filter((line) => !/watermark waits|no leader/i.test(line));
    for (const { version, handover, reason } of [data, ...(data.other_versions ?? [])])
      if (handover) rest.push(`Version ${version} ${handover}.${sentence(reason)}`);
    const clause = data.has_outer_where ? 'where' : 'having';
    if (job.leftOut && job.results) rest.push(`${plural(job.leftOut, 'result')} filtered by ${clause}.`);
    if (job.onDisk) rest.push(`The state takes ${bytes(job.onDisk)} on disk and ${bytes(job.inMemory)} in memory.`);
    rest.push(...stages(Object.values(data.merges)));
    keyed(advice, rest, (line) => line, (line) => h('li', {}, line));
  };
}

/**
 * @param {{ broker?: number, progress?: { stage: number } }[]} tasks The job's merge tasks, by partition.
 * @returns {string[]} A sentence for each stage, or none if the job has one task.
 */
function stages(tasks) {
  if (tasks.length < 2) return [];
  const stageOf = (task) => task.progress?.stage ?? 0;
  const brokersOf = (some) => [...new Set(some.map((task) => task.broker))].sort((a, b) => a - b);
  const all = [...new Set(tasks.map(stageOf))];
  return all.map((stage) => {
    const own = tasks.filter((task) => stageOf(task) === stage);
    const brokers = brokersOf(own);
    const where = brokersOf(tasks).length > 1 ? ` on ${brokers.length > 1 ? 'brokers' : 'broker'} ${brokers.join(', ')}` : '';
    return `${all.length > 1 ? `Stage ${stage + 1}` : 'The job'} runs in ${plural(own.length, 'task')}${where}.`;
  });
}

/** @returns {HTMLElement} A line for a warning, whose counts may change. */
function warning() {
  const row = h('li', {});
  return live(row, (w) => content(row, w.text, withCode));
}

/** What the sentence and the picture need. Times are null before the first record. */
function read(data) {
  const bound = data.max_out_of_orderness_ms ?? 0;
  const topics = [data.source_topic, ...(data.joined_topics ?? [])];
  // The partitions of each joined topic are numbered from the next million on.
  const place = (number) => ({ of: topics[Math.floor(number / 1e6)], partition: number % 1e6 });
  const partitions = Object.entries(data.sources).map(([partition, source]) => ({
    ...place(+partition),
    ...source,
    waiting: data.accounts?.[partition]?.waiting ?? source.lag,
    watermark: source.watermark_ms,
    newest: source.watermark_ms == null ? null : source.watermark_ms + bound,
  }));
  const merges = Object.values(data.merges);
  return {
    ...data,
    source: data.source_topic,
    topics,
    place,
    delay: data.join_delay_ms ?? 0,
    partitions,
    bound,
    watermark: data.combine.watermark_ms,
    now: data.reported_at_ms,
    next: data.next_window_ms,
    ends: data.window_ends_ms ?? [],
    isQuiet: partitions.length > 0 && partitions.every((p) => p.idle && !p.lag),
    openWindows: merges.reduce((sum, merge) => sum + merge.windows_open, 0),
    results: merges.reduce((sum, merge) => sum + merge.results, 0),
    leftOut: merges.reduce((sum, merge) => sum + (merge.observed?.left_out_by_having ?? 0), 0),
    onDisk: merges.reduce((sum, merge) => sum + (merge.storage?.disk_bytes ?? 0), 0),
    inMemory: merges.reduce((sum, merge) => sum + (merge.storage?.memory_bytes ?? merge.state_bytes), 0),
    late: data.account?.late ?? merges.reduce((sum, merge) => sum + merge.late, 0),
  };
}

/** Names of columns, as in "revenue: needs a number", stay as they are. */
function sentence(words) {
  if (!words) return '';
  const first = /^\w+:/.test(words) ? words[0] : words[0].toUpperCase();
  return ` ${first}${words.slice(1).replace(/\.?$/, '.')}`;
}

/** The answer in words: which window is next, what it waits for, and for how long. */
function explain(job) {
  const { state, reason, restarts, partitions, bound, now, source, next } = job;
  if (state === 'failed')
    return [
      h('b', {}, 'The job has stopped.'),
      `${sentence(reason)} Once that is fixed, it resumes without losing records.`,
    ];
  if (state === 'restarting')
    return [
      h('b', {}, 'The job has failed and is restarting.'),
      `${sentence(reason)} So far ${plural(restarts, 'restart')}. Nothing is lost: it resumes where it stopped.`,
    ];
  if (state === 'paused')
    return [h('b', {}, 'The job is paused.'), sentence(reason) || ' It keeps its state and its offsets.'];
  if (state !== 'running') return [h('b', {}, 'The job waits.'), sentence(reason)];
  if (!partitions.length) return [h('b', {}, 'The job is starting.')];
  if (job.blindness) return [h('b', {}, 'The job cannot use its input.')];
  if (job.watermark == null) {
    const hasRead = job.combine.records_in > 0;
    if (!hasRead) return [h('b', {}, `No record has come from ${source} yet.`)];
    const empty = partitions.find((p) => !p.idle && !p.end_offset);
    const why = empty ? ` The job waits for partition ${empty.partition} of ${empty.of}, until that has a record or is idle.` : '';
    return [h('b', {}, `The records of ${source} have not set a watermark yet.`), why];
  }
  const window = next && `The window ${period(next[0], next[1])}`;
  const held = partitions.find((p) => holdsBack(p, partitions));
  const unled = partitions.find((p) => !p.has_leader);
  const open = next ? `${window} is still open.` : 'Sessions are still open.';
  const hasNoWindows = job.writes_records || job.is_table;
  const which = h('b', {}, hasNoWindows ? `The watermark is at ${moment(job.watermark)}.` : open);
  if (unled) return [which, ` Partition ${unled.partition} of ${unled.of} cannot be read: it has no leader.`];
  const blocked = partitions.find((p) => p.awaits_transaction);
  if (blocked)
    return [which, ` A transaction in partition ${blocked.partition} of ${blocked.of} has to end before the job reads on.`];
  if (job.is_table) return ofTable(job);
  if (job.isQuiet) {
    if (job.writes_records || job.delay) return [which, ' No records arrive, so the watermark follows the clock.'];
    if (!job.openWindows) return [h('b', {}, job.results ? 'All results are written.' : 'There is no result.'), ` ${source} has been idle since ${moment(Math.max(...partitions.map((p) => p.newest ?? 0)))}.`];
    return [which, ` ${source} is idle, so the clock closes it.`];
  }
  if (held)
    return [
      which,
      ` It waits for partition ${held.partition} of ${held.of}, which is ${duration(now - held.newest)} behind`,
      held.lag ? ` with ${plural(held.lag, 'record')} to read.` : ' and has no newer record.',
    ];
  if (job.writes_records) return [which];
  if (job.delay) return [which, ` Its joins wait ${duration(job.delay)} for matching records.`];
  if (!next) return [which, ` A session closes when its group has been silent for its gap, and ${duration(bound)} more.`];
  const wait = next[1] + bound - now;
  return [
    which,
    wait > 0
      ? ` It closes at ${second(next[1] + bound)}, in ${duration(Math.max(1000, wait))}: its end${bound ? `, and ${duration(bound)} more for records that are late` : ''}.`
      : ' It closes with the next record.',
  ];
}

/**
 * A table waits for no window, so only unread records keep it from being current.
 * @param {{ source: string, partitions: { waiting: ?number }[] }} job
 * @returns {(HTMLElement | string)[]}
 */
function ofTable({ source, partitions }) {
  const lag = partitions.reduce((sum, p) => sum + (p.waiting ?? 0), 0);
  if (lag) return [h('b', {}, `The job has ${plural(lag, 'record')} to read.`), ' It waits for no window.'];
  return [h('b', {}, 'The job is up to date.'), ` It has read all of ${source}, and waits for no window.`];
}

/** Whether a partition, and not the clock, is what everyone waits for. */
function holdsBack(partition, all) {
  const others = all.filter((p) => !p.idle && p !== partition && p.watermark != null);
  const isLeast = others.length > 0 && Math.min(...others.map((p) => p.watermark)) - partition.watermark > 5000;
  return !partition.idle && partition.watermark != null && isLeast;
}

/** Event time from left to right. Each partition reaches as far as its watermark; the least of them closes windows. */
function reach({ partitions, watermark, ends, now, isQuiet, topics, delay }, width) {
  const narrow = width < 560;
  const left = narrow ? 26 : topics.length > 1 ? 150 : 92;
  const right = narrow ? 8 : 150;
  const row = 34;
  const top = ends.length ? 58 : 16;
  const back = Math.max((ends.at(-1) - ends.at(-2)) * 2.2 || 0, 24_000, ...(isQuiet ? [] : [now - watermark + 4000]));
  const from = now - back;
  const x = (t) => left + ((Math.max(from, Math.min(t, now)) - from) / back) * (width - left - right);
  const height = top + partitions.length * row + 26;
  const out = s('svg', {
    width,
    height,
    role: 'img',
    'aria-label': `The job has results up to ${second(watermark)}`,
  });
  const add = (...nodes) => out.append(...nodes);

  let labelled = -Infinity;
  ends.forEach((end, i) => {
    const a = x(ends[i - 1] ?? from);
    const b = x(end);
    if (b <= a) return;
    const closed = end - 1 + delay <= watermark || (isQuiet && !delay);
    const box = { x: a + 1, y: 22, width: Math.max(0, b - a - 2), height: 22 };
    add(s('rect', { class: closed ? 'window closed' : 'window', ...box }));
    if (b - a > 54) add(s('text', { x: a + 8, y: 37 }, closed ? 'closed' : 'open'));
    if (end < now && b - labelled > 64) {
      add(s('text', { class: 'tick', x: b, y: 13, 'text-anchor': 'middle' }, second(end)));
      labelled = b;
    }
  });
  if (ends.length) add(s('text', { x: left - 10, y: 37, 'text-anchor': 'end' }, narrow ? '' : 'windows'));

  partitions.forEach((p, i) => {
    const y = top + i * row;
    const held = holdsBack(p, partitions);
    const name = narrow ? p.partition : `${topics.length > 1 ? p.of.slice(0, 16) : 'partition'} ${p.partition}`;
    add(s('text', { x: left - 10, y: y + 17, 'text-anchor': 'end' }, name));
    add(s('line', { class: 'bed', x1: left, x2: width - right, y1: y + 13, y2: y + 13 }));
    if (!p.idle && p.watermark != null)
      add(
        s('rect', {
          class: held ? 'water least' : 'water',
          x: left,
          y: y + 5,
          width: Math.max(0, x(p.watermark) - left),
          height: 16,
        }),
        s('rect', {
          class: 'bound',
          x: x(p.watermark),
          y: y + 5,
          width: Math.max(1, x(p.newest) - x(p.watermark)),
          height: 16,
        }),
      );
    add(
      s(
        'text',
        {
          class: p.idle ? 'idle' : held ? (narrow ? 'strong on-least' : 'strong') : '',
          x: narrow ? left + 6 : width - right + 12,
          y: y + 17,
        },
        note(p, now, narrow),
      ),
    );
  });
  const mark = x(watermark);
  const words = `watermark ${second(watermark)}`;
  const anchor = mark - left < 60 ? 'start' : width - mark < 90 ? 'end' : 'middle';
  add(
    s('line', { class: 'watermark', x1: mark, x2: mark, y1: ends.length ? 18 : 8, y2: height - 20 }),
    s('text', { class: 'strong', x: mark, y: height - 6, 'text-anchor': anchor }, words),
  );
  return out;
}

function note(p, now, narrow) {
  if (!p.has_leader) return 'no leader';
  if (p.watermark == null) return p.next_offset ? 'has no watermark' : 'no record yet';
  if (p.idle) return narrow ? `idle for ${duration(now - p.newest)}` : 'idle, not waited for';
  return p.lag > 100 ? `${number(p.lag)} to read` : delay(now - p.newest, ' behind');
}

/**
 * A time in the future has a negative delay.
 * @param {number | null} ms
 * @param {string} behind
 */
function delay(ms, behind = '') {
  if (ms != null && ms <= -1000) return `${duration(-ms)} ahead`;
  return duration(ms && Math.max(0, ms)) + behind;
}

const FATES = [
  ['counted', 'used by the job'],
  ['filtered', 'by its conditions'],
  ['late', 'their window had closed'],
  ['unreadable', 'they do not fit the declaration'],
];

function fate({ account }) {
  if (!account) return h('p', { class: 'quiet' }, 'The counts appear when the job runs.');
  const all = { ...account, counted: account.processed };
  const since = 'Since this version of the job began.';
  return h(
    'dl',
    { class: 'figures fate', title: since },
    FATES.map(([name, meaning]) =>
      h(
        'div',
        { 'data-fate': name, 'data-some': all[name] > 0 },
        h('dt', {}, name),
        h('dd', {}, number(all[name])),
        h('dd', { class: 'quiet' }, meaning),
      ),
    ),
  );
}

/** An example for each reason why records are in no result. */
function unused(job) {
  const reasons = Object.entries(job.unreadable).sort(([, a], [, b]) => b.count - a.count);
  const examples = reasons.map(([reason, { count, remedy, latest }]) => ({
    ...latest,
    ...job.place(latest.partition),
    reason,
    head: `${number(count)} unreadable`,
    remedy,
    topic: job.dead_letter_topic,
    time: latest.timestamp_ms,
    field: fieldOf(reason, latest.value ?? '', job.expressions),
  }));
  const late = job.latest_late;
  if (late)
    examples.unshift({
      ...late,
      ...job.place(late.partition),
      reason: 'their windows had closed',
      head: `${number(job.late)} late`,
      remedy: `this one was ${duration(late.watermark_ms - late.event_time_ms)} behind the watermark`,
      topic: job.late_topic,
      time: late.event_time_ms,
      value: job.late_record?.value,
      field: fieldOf('time', job.late_record?.value ?? '', job.expressions),
    });
  return examples;
}

function example() {
  const head = h('p', {});
  const value = h('div', {});
  return live(h('article', {}, head, value), (e) => {
    content(head, e, () => [
      h('b', {}, e.head),
      h('span', {}, sentence(e.reason)),
      h('small', {}, ...withCode(sentence(e.remedy))),
      e.topic ? h('a', { href: link('topics', e.topic) }, e.topic) : '',
    ]);
    const source = e.offset < 0 ? '' : `, offset ${e.offset} of partition ${e.partition} in ${e.of}`;
    const place = `The newest, at ${moment(e.time)}${source}`;
    content(value, e, () => [e.value == null ? '' : json(e.value, e.field), h('small', {}, place)]);
  });
}

/** The field to blame: the first in the record that the reason names, or the expression that it is about. */
function fieldOf(reason, value, expressions = {}) {
  const [about] = reason.split(':');
  const words = `${reason} ${expressions[about] ?? ''}`.split(/[^\w.]+/).map((word) => word.split('.').at(-1));
  return words.find((word) => word && value.includes(`"${word}":`));
}
