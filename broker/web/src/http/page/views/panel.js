// A live chart for a derived topic, made from its declaration alone.

import { seriesToken } from '../colours.js';
import { windowChart } from '../chart.js';
import { csvButton } from '../csv.js';
import { content, flag, h, icon, keyed, live, text } from '../dom.js';
import { against, denoised, duration, moment, period, plural, short, unrounded } from '../format.js';
import { isTroubled, markOf, TROUBLED_JOBS } from '../health.js';
import { api, get, refresh, watch } from '../live.js';
import { part } from '../part.js';
import { link, parameter, place, range, set, span, timeParameters, zoom } from '../state.js';
import { change, formatOf } from '../units.js';
import { firedAt, ruleLine, ruleParameters } from './alert-rule.js';
import { linesOf, perWindow, withRest } from './lines.js';
import { hasValues, outsideNotice } from './outside.js';
import { lineRows, summaryRows } from './panel-csv.js';
import { caveats, values, WORDS } from './values.js';
import { openWindow } from './window.js';

const BEHIND_MS_MAX = 30_000;
/** Longer column names would not fit beside the title, so they become a list. */
const TABS_CHARACTERS_MAX = 30;
const TREND_POINTS = 60;
/** From this range on, a line has fewer points, or its noise would hide its course. */
const LONG_RANGE_MS = 43_200_000;
const LONG_RANGE_POINTS = { narrow: 72, wide: 144 };
const WIDE_PX_MIN = 900;

/**
 * The chart of a topic for its own view, or that of its job.
 * @param {string} name
 * @param {{ on: Function, onLeave: Function }} context
 * @param {HTMLElement} holder It stays empty if the topic has nothing to chart.
 * @returns {Promise<void>}
 */
export async function showChart(name, context, holder) {
  const { items } = await get(api(['derived'], { filter: name }));
  const derived = items.find((known) => known.topic === name);
  if (!derived?.columns.length || !holder.isConnected) return;
  const panel = topicPanel({ topic: name, derived }, { isAlone: true, columnKey: 'column' });
  holder.firstChild?.stop();
  holder.replaceChildren(panel);
  context.onLeave(panel.stop);
}

/**
 * A chart that stands alone has a filter for its groups. Others ask only while they are seen. All
 * that the reader chooses is in the URL.
 * @param {any} options A chart of a dashboard, with the description of its topic in `derived`.
 * @param {{ isAlone?: boolean, variables?: string[], columnKey: ?string }} setting `columnKey` is
 *   the parameter of the URL for the chosen column.
 * @returns {any} An element with the methods `see`, `stop` and `column`.
 */
export function topicPanel(options, { isAlone = false, variables = [], columnKey }) {
  const { derived: topic, type = 'line', unit, compare, stack } = options;
  const stops = [];
  const on = (question, callback) => stops.push(watch(question, callback));
  const declared = options.column ? [options.column] : (options.columns ?? []);
  const isPlain = type === 'line' && declared.length <= 1 && !options.by;
  // A title or a unit would be wrong for another column.
  const hasChoice = isPlain && columnKey && !options.title && !unit;
  let isSeen = isAlone;
  let last = null;
  /** The lines as the broker has them, and those of all groups together. */
  let [exact, total] = [null, null];
  /** The jobs in trouble, and as many others as the list has room for. */
  let jobs = [];

  /** An alert's link has several if its rule compares them with each other. */
  function columns() {
    const chosen = hasChoice ? place().params.getAll(columnKey).filter((name) => topic.columns.includes(name)) : [];
    return chosen.length ? [...new Set(chosen)] : [declared[0] ?? topic.column ?? topic.columns[0]];
  }
  const column = () => columns()[0];
  const match = () => (isAlone ? place().params.get('match') : options.groups) ?? '';
  /** The group columns that the URL gives values, once for each, whether the topic has them or not. */
  function wanted() {
    const { params } = place();
    if (isAlone) return [...params].filter(([key]) => key.startsWith('group.')).map(([key, value]) => [key.slice(6), value]);
    return variables.flatMap((name) => params.getAll(`var.${name}`).map((value) => [name, value]));
  }
  const applies = ([name]) => topic.group_by.includes(name);
  function groupParameters(labels = {}) {
    const others = wanted().filter((each) => applies(each) && !Object.hasOwn(labels, each[0]));
    return [...others, ...Object.entries(labels)].map(([name, value]) => [`group.${name}`, value]);
  }
  function linkTo(labels, column) {
    const changes = { column, match: match() || null, zero: hasZero() ? null : 'false' };
    for (const [key, value] of groupParameters(labels)) (changes[key] ??= []).push(value);
    return link('jobs', topic.topic, { ...timeParameters(), ...changes });
  }
  const hasZero = () => (isAlone ? parameter('zero') !== 'false' : options.zero !== false);
  /** A value belongs to the step in which its window ends. Windows may be longer than that. */
  function bounds(start) {
    const end = start + last.step;
    return last.periods.get(start) ?? [last.window && !last.merged ? end - last.window : start, end];
  }

  /** Fewer points would not smooth such a line, but only leave out more of its windows. */
  const isSampled = () => !!exact?.groups.some((g) => g.merged === 'last');

  function question(by = options.by) {
    if (!isSeen) return null;
    const { compare_ms, largest, reduce } = options;
    const { from, to } = range();
    const few = LONG_RANGE_POINTS[(panel.clientWidth || innerWidth) < WIDE_PX_MIN && !isSampled() ? 'narrow' : 'wide'];
    const points = type === 'figure' ? TREND_POINTS : type === 'line' && to - from >= LONG_RANGE_MS ? few : null;
    const single = { type, match: match(), top: largest, compare: compare_ms, reduce, points, ...span(), ...(isAlone && ruleParameters()) };
    const repeated = [
      ...(isPlain ? columns() : declared).map((name) => ['column', name]),
      ...(by?.length === 0 ? [''] : (by ?? [])).map((name) => ['by', name]),
      ...groupParameters(),
    ];
    return `${api(['topics', topic.topic, 'panel'], single)}&${new URLSearchParams(repeated)}`;
  }

  const behind = h('a', { class: 'behind' });
  const sign = h('span', { class: 'sign', hidden: true }, icon('firing', 'an alert is firing'));
  const choose = (name) => set({ [columnKey]: name });
  const hasTabs = isAlone || topic.columns.join('  ').length <= TABS_CHARACTERS_MAX;
  const choices = hasTabs
    ? h(
        'div',
        { class: 'choices', role: 'group', 'aria-label': 'Column' },
        topic.columns.map((name) => h('button', { onclick: () => choose(name) }, name)),
      )
    : h(
        'select',
        { 'aria-label': 'Column', onchange: (e) => choose(e.target.value) },
        topic.columns.map((value) => h('option', { value }, value)),
      );
  const filter =
    isAlone &&
    topic.group_by.length > 0 &&
    h('input', {
      type: 'search',
      placeholder: `Filter ${topic.group_by.join(', ')}`,
      'aria-label': 'Filter groups',
      oninput: (e) => set({ match: e.target.value || null }),
    });
  const filters = h('span', { class: 'filters' });
  const what = isPlain && !hasChoice && !options.title && h('span', { class: 'quiet' }, column());
  const title = h('a', { title: topic.description }, options.title ?? topic.topic);
  const fit = h('button', { onclick: () => set({ zero: hasZero() ? 'false' : null }) }, 'Fit axis');
  const download = csvButton(options.title ?? topic.topic, () =>
    type === 'line' ? lineRows(exact, bounds, range().from) : summaryRows(last),
  );
  download.disabled = true;
  const tools = h('span', { class: 'panel-tools' }, behind, isAlone && fit, download);
  const body = h('div', {});
  const outside = outsideNotice(topic);
  const rule = isAlone ? ruleLine(topic.columns, choose) : null;
  const panel = h(
    'article',
    { class: 'panel', 'data-type': type },
    h('header', {}, h('h2', {}, title, sign), what, hasChoice ? choices : null, filter, filters, tools),
    rule?.node,
    body,
  );

  /** Shows what the URL says. */
  function follow() {
    if (hasTabs) for (const tab of choices.children) tab.ariaPressed = String(columns().includes(tab.textContent));
    else choices.value = column();
    if (filter && filter.value !== match()) filter.value = match();
    fit.ariaPressed = String(!hasZero());
    title.href = linkTo({}, isPlain ? column() : declared[0]);
    content(filters, wanted(), (all) => {
      const lacking = [...new Set(all.filter((each) => !applies(each)).map(([name]) => name))];
      const why = `${topic.topic} has no such group column`;
      const remove = (key, value) => set({ [key]: place().params.getAll(key).filter((it) => it !== value) }, false);
      const clear = ([name, value]) =>
        h('button', { title: 'Remove this filter', onclick: () => remove(`group.${name}`, value) }, `${name}: ${value} `, icon('close'));
      return [
        ...(isAlone ? all.filter(applies).map(clear) : []),
        ...(lacking.length ? [h('span', { class: 'unfiltered', title: why }, `not filtered by ${lacking.join(', ')}`)] : []),
      ];
    });
  }

  /** The corner says how fresh the chart is, unless the job sees nothing. */
  function corner() {
    const { to, fixed } = range();
    const isKnown = !fixed && last?.watermark != null;
    const job = jobs.find((known) => known.topic === topic.topic);
    const mark = markOf(job);
    const isRunning = job?.state === 'running';
    const late = Math.max(0, (isRunning ? job.behind_ms : null) ?? to - last?.watermark);
    // If the list ends with a healthy job, those that it leaves out are healthy too.
    const isFine = job ? isRunning && !job.is_behind : jobs.length > 0 && !isTroubled(jobs.at(-1));
    behind.href = link('jobs', topic.topic);
    const isSlow = mark || (isKnown && !isFine && late > BEHIND_MS_MAX && !last.is_quiet);
    // A figure names its time, and has no room for more unless something is wrong.
    const isTold = isKnown && (isSlow || type !== 'figure');
    text(behind, mark || (!isTold ? '' : last.is_quiet ? 'no new records' : `${duration(late)} behind`));
    flag(behind, 'data-slow', isSlow);
  }

  function make(node) {
    on(
      () => (isSeen ? TROUBLED_JOBS : null),
      ({ data }) => {
        if (data) jobs = data.items;
        corner();
      },
    );
    // While another range or filter loads or fails, `last` is not what the URL says.
    on(question, ({ state }) => (download.disabled = state !== 'ready'));
    const draw = type === 'line' ? lines(node) : values(node, { chart: options, linkTo });
    if (type !== 'line') node.append(outside.node);
    // The broker refuses a total of a column that has none, such as a percentile.
    if (stack) on(() => (exact?.more && !match() ? question([]) : null), ({ data }) => (total = data && linesOf(data)));
    return (data) => {
      const [hadMore, wasSampled] = [!!exact?.more, isSampled()];
      exact = type === 'line' ? linesOf(data) : null;
      last = exact ? perWindow(exact.more && total ? withRest(exact, total) : exact, range().from) : data;
      if ((stack && hadMore !== !!exact?.more) || wasSampled !== isSampled()) queueMicrotask(refresh);
      draw(last);
      const isEmpty = type === 'line' ? !hasValues(last, range().from) : !data.summary.groups.length && !data.lacks_groups;
      outside.update(isEmpty, { match: match(), groups: groupParameters() });
      corner();
    };
  }

  function lines(node) {
    const plot = h('div', {
      class: 'plot',
      tabindex: 0,
      role: 'application',
      'aria-label': topic.is_table
        ? `Chart of ${topic.topic}. Arrow keys move through time, Enter shows the rows.`
        : `Chart of ${topic.topic}. Arrow keys move by windows, Enter shows the records.`,
      onkeydown: keys,
    });
    const when = h('p', { class: 'when' });
    const overall = h('p', { class: 'overall', title: 'Of the closed windows in the time range' });
    const list = h('ol', { class: 'legend' });
    const more = h('a', { class: 'quiet' });
    const notes = h('p', { class: 'quiet' });
    node.append(plot, outside.node, h('div', { class: 'beside' }, h('div', { class: 'legend-head' }, when, overall), list, more, notes));
    node.toggleAttribute('data-detailed', !!compare || declared.length > 1);
    const slots = [];
    let hovered = null;
    /** The name of the only line that is drawn. */
    let isolated = null;
    const drawnGroups = () => (last.groups.some((g) => g.name === isolated) ? last.groups.filter((g) => g.name === isolated) : last.groups);
    let chart = null;
    let formats = new Map();
    let drawn = '';

    const starts = () => [...last.starts, ...last.open];
    /** The step in which the alert of the URL has fired. */
    const fired = () => (isAlone && starts().find((start) => start < firedAt() && firedAt() <= bounds(start)[1])) || null;
    /** A hundredth of the height of a fitted axis. Values that far apart must look different. */
    let resolution = 0;
    const neighbours = (value) => (resolution > 0 ? [value - resolution, value + resolution] : []);
    /** A single `unit` is meant only for the chart's own columns. */
    const write = (name, value) => {
      const format = formatOf(name, formats.has(name) ? options : { derived: topic }, true);
      return against(format, value, last.threshold?.value, ...(formats.has(name) ? neighbours(value) : []));
    };
    const open = (group, start) => {
      const at = start ?? fired() ?? last.starts.at(-1);
      // The job's view has the groups of which a total is made.
      if (last.is_combined || group.isRest) location.hash = linkTo(group.labels, group.column);
      else if (topic.is_table) location.hash = link('topics', topic.topic);
      else if (at != null) openWindow(topic, group, bounds(at), { start: at, length: bounds(at)[1] - at, merged: group.merged }, write);
    };

    function keys(e) {
      const by = { ArrowLeft: -1, ArrowRight: 1 }[e.key];
      if (by) hovered = chart.step(by);
      else if (e.key === 'Enter' && last.groups.length) open(drawnGroups()[0], hovered);
      else return;
      e.preventDefault();
    }

    /** A colour belongs to a group and not to its rank: it stays when others grow larger. */
    function keepColours(groups) {
      for (const { name } of groups) {
        if (slots.includes(name)) continue;
        const free = slots.findIndex((old) => !groups.some((g) => g.name === old));
        slots[free < 0 ? slots.length : free] = name;
      }
      for (const group of groups) group.slot = slots.indexOf(group.name);
    }

    function paint() {
      const { from, to } = range();
      const groups = drawnGroups();
      // A baseline belongs to one line.
      const group = groups.indexOf(last.groups[last.band?.group]);
      chart.draw({ ...last, groups, band: group < 0 ? null : { ...last.band, group } }, from, to);
    }

    function isolate(name) {
      isolated = isolated === name ? null : name;
      paint();
      chart.focus(null);
      legend();
    }

    /** The values of a step, with the line nearest to the cursor in bold. */
    function tip(start, nearest) {
      const at = starts().indexOf(start);
      const rows = drawnGroups().map((g, i) => {
        const value = [...g.values, ...g.open][at];
        return value != null && h(i === nearest ? 'b' : 'span', {}, swatch(g), h('span', {}, g.name), h('span', {}, write(g.column, value)));
      });
      const [from, to] = bounds(start);
      return [h('small', {}, topic.is_table ? moment(to) : period(from, to)), ...rows.filter(Boolean)];
    }

    function legend() {
      const found = starts().indexOf(hovered ?? fired());
      const isAllOpen = last.open.length > 0 && last.groups.every((g) => g.values.every((value) => value == null));
      const at = found < 0 ? last.starts.length - (isAllOpen ? 0 : 1) : found;
      const start = starts()[at];
      const words = () => {
        const [from, to] = bounds(start);
        if (topic.is_table) return found < 0 && !range().fixed ? 'current rows' : `rows at ${moment(to)}`;
        return at >= last.starts.length ? `${moment(from)}, so far` : period(from, to);
      };
      // Sessions end at any time, so few groups have one in the newest step.
      const isOfSessions = last.window == null && !topic.is_table && found < 0;
      const placeOf = (g) => (isOfSessions ? [...g.values, ...g.open].findLastIndex((value) => value != null) : at);
      text(when, start == null ? 'no result in this time' : isOfSessions ? 'latest of each' : words());
      keyed(
        list,
        last.groups.map((g, i) => ({ ...g, i, value: [...g.values, ...g.open][placeOf(g)], earlier: g.previous?.[placeOf(g)], start: starts()[placeOf(g)] })),
        (g) => g.name,
        (g) => {
          const row = h(
            'li',
            { onpointerenter: () => chart.focus(isolated == null ? row.group.i : null), onpointerleave: () => chart.focus(null) },
            h(
              'button',
              {
                title: last.is_combined || g.isRest ? 'The groups of this value' : topic.is_table ? 'All rows' : 'The records behind this value',
                onclick: () => open(row.group, hovered ?? row.group.start),
              },
              h('span', { class: 'name', title: g.name }, g.name),
              h('span', { class: 'value' }),
              compare && h('small', {}),
            ),
            h('span', { class: 'total' }),
            h('button', { class: 'isolate', title: 'Show only this line', 'aria-label': `Show only ${g.name}`, onclick: () => isolate(g.name) }, swatch(g)),
          );
          return live(row, (item) => {
            row.group = item;
            const format = formats.get(item.column);
            const limit = item.isUnjudged ? null : last.threshold;
            text(row.querySelector('.value'), against(format, item.value, limit?.value, ...neighbours(item.value)))
              .title = unrounded(format, denoised(item.value));
            if (compare) text(row.querySelector('small'), change(item.value, item.earlier, format));
            const { value, caveat } = item.total ?? {};
            const total = text(row.querySelector('.total'), item.total ? `${caveat ? '≈\u00a0' : ''}${format(value)}` : '');
            total.title = [item.total && unrounded(format, denoised(value)), caveat].filter(Boolean).join(', ');
            const isOver =
              limit && item.value != null && (limit.op === '>' ? item.value > limit.value : item.value < limit.value);
            flag(row, 'data-over', isOver);
            flag(row, 'data-left-out', !drawnGroups().some(({ name }) => name === item.name));
            row.lastChild.ariaPressed = String(isolated === item.name);
          });
        },
      );
      const kinds = new Set(last.groups.flatMap((g) => (g.total ? WORDS[g.total.merged] : [])));
      text(overall, kinds.size > 1 ? 'overall' : ([...kinds][0] ?? ''));
      node.toggleAttribute('data-totals', kinds.size > 0);
      // On a wall, the rows may be too low to be buttons.
      list.parentNode.inert = document.documentElement.hasAttribute('data-wall');
      node.style.setProperty('--rows', last.groups.length);
      more.hidden = !last.more;
      more.href = link('topics', topic.topic);
      text(more, plural(last.more, 'smaller group'));
      const isCompared = last.groups.some((g) => g.previous?.some((value) => value != null));
      const comparison = compare && (isCompared ? `dashed: ${compare} earlier` : `no values of ${compare} earlier`);
      const stacking = stack && (last.more && !last.groups.at(-1).isRest ? 'stacked, without the smaller groups' : 'stacked');
      const averaging = last.window && last.groups.some((g) => g.merged === 'sum') && `mean per ${duration(last.window)}`;
      text(notes, [averaging, stacking, comparison, ...caveats(last)].filter(Boolean).join(' · '));
    }

    stops.push(() => chart?.destroy());
    return (data) => {
      keepColours(data.groups);
      const names = data.series.map((series) => series.column);
      if (drawn !== JSON.stringify([names, hasZero()])) {
        drawn = JSON.stringify([names, hasZero()]);
        formats = new Map(names.map((name) => [name, formatOf(name, options)]));
        // Columns with different units have an axis without one.
        const isAlike = new Set([...formats.values()].map((format) => format(1))).size === 1;
        chart?.destroy();
        chart = windowChart(plot, {
          format: isAlike ? formats.get(names[0]) : short,
          zero: hasZero(),
          stack,
          onZoom: zoom,
          onHover: (start) => ((hovered = start), last && legend()),
          onPick: (start, i) => drawnGroups()[i] && open(drawnGroups()[i], start),
          tip,
        });
      }
      paint();
      resolution = hasZero() ? 0 : spread(data.groups.flatMap((g) => g.values)) / 100;
      legend();
      const at = starts().indexOf(fired());
      const isOfOneGroup = at >= 0 && !data.more && data.groups.length === names.length;
      const lacksValue = isOfOneGroup && data.groups.every((g) => [...g.values, ...g.open][at] == null);
      const openRecords = isOfOneGroup && !topic.is_table ? () => open(last.groups[0], fired()) : null;
      rule?.update(data.rule, { shown: names, lacksValue, openRecords });
      sign.hidden = !data.firing?.some((span) => span.ongoing);
    };
  }

  const className = type === 'line' ? 'result' : 'values';
  const start = () => body.firstChild ?? body.append(part(on, question, make, { className, rows: type === 'figure' ? 2 : 4 }));
  panel.see = (yes) => {
    if (isSeen === yes) return;
    isSeen = yes;
    outside.stop();
    start();
    refresh();
  };
  panel.column = column;
  panel.stop = () => stops.splice(0).forEach((stop) => stop());
  const listening = new AbortController();
  for (const event of ['hashchange', 'statechange']) addEventListener(event, follow, { signal: listening.signal });
  stops.push(outside.stop, () => listening.abort());
  follow();
  if (isAlone) start();
  return panel;
}

const swatch = ({ slot }) => h('i', { class: 'swatch', style: { background: `var(--${seriesToken(slot)})` } });

/** The distance between the lowest and the highest value. Negative without any. */
const spread = (values) =>
  values.reduce((max, it) => Math.max(max, it ?? max), -Infinity) -
  values.reduce((min, it) => Math.min(min, it ?? min), Infinity);
