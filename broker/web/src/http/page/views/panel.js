// A live chart for a derived topic, made from its declaration alone.

import { seriesToken } from '../colours.js';
import { windowChart } from '../chart.js';
import { csvButton } from '../csv.js';
import { content, flag, h, icon, keyed, live, text } from '../dom.js';
import { against, duration, moment, number, period, short, unrounded } from '../format.js';
import { isTroubled, markOf, TROUBLED_JOBS } from '../health.js';
import { api, get, now, refresh, watch } from '../live.js';
import { part } from '../part.js';
import { link, parameter, place, range, set, span, timeParameters, zoom } from '../state.js';
import { change, formatOf } from '../units.js';
import { firedAt, ruleLine, ruleParameters } from './alert-rule.js';
import { hasValues, outsideNotice } from './outside.js';
import { lineRows, summaryRows } from './panel-csv.js';
import { caveats, values } from './values.js';
import { openWindow } from './window.js';

const BEHIND_MS_MAX = 30_000;
/** Longer column names would not fit beside the title, so they become a list. */
const TABS_CHARACTERS_MAX = 30;
const TREND_POINTS = 60;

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

  function question() {
    if (!isSeen) return null;
    const { compare_ms, largest, reduce, by } = options;
    const points = type === 'figure' ? TREND_POINTS : null;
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
    type === 'line' ? lineRows(last, bounds, range().from) : summaryRows(last),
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
    text(behind, mark || (!isTold ? '' : last.is_quiet ? 'quiet' : `${duration(late)} behind`));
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
    return (data) => {
      last = type === 'line' ? linesOf(data) : data;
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
    const list = h('ol', { class: 'legend' });
    const more = h('a', { class: 'quiet' });
    const notes = h('p', { class: 'quiet' });
    node.append(plot, outside.node, h('div', { class: 'beside' }, when, list, more, notes));
    node.toggleAttribute('data-detailed', !!compare || declared.length > 1);
    const slots = [];
    let hovered = null;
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
      if (last.is_combined) location.hash = linkTo(group.labels, group.column);
      else if (topic.is_table) location.hash = link('topics', topic.topic);
      else if (at != null) openWindow(topic, group, bounds(at), { start: at, length: bounds(at)[1] - at, merged: group.merged }, write);
    };

    function keys(e) {
      const by = { ArrowLeft: -1, ArrowRight: 1 }[e.key];
      if (by) hovered = chart.step(by);
      else if (e.key === 'Enter' && last.groups.length) open(last.groups[0], hovered);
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
            { onpointerenter: () => chart.focus(row.group.i), onpointerleave: () => chart.focus(null) },
            h(
              'button',
              {
                title: last.is_combined ? 'The groups of this value' : topic.is_table ? 'All rows' : 'The records behind this value',
                onclick: () => open(row.group, hovered ?? row.group.start),
              },
              h('i', { class: 'swatch', style: { background: `var(--${seriesToken(g.slot)})` } }),
              h('span', { class: 'name', title: g.name }, g.name || 'all'),
              h('span', { class: 'value' }),
              compare && h('small', {}),
            ),
          );
          return live(row, (item) => {
            row.group = item;
            const format = formats.get(item.column);
            const limit = item.isUnjudged ? null : last.threshold;
            text(row.querySelector('.value'), against(format, item.value, limit?.value, ...neighbours(item.value)))
              .title = unrounded(format, item.value);
            if (compare) text(row.querySelector('small'), change(item.value, item.earlier, format));
            const isOver =
              limit && item.value != null && (limit.op === '>' ? item.value > limit.value : item.value < limit.value);
            flag(row, 'data-over', isOver);
          });
        },
      );
      more.hidden = !last.more;
      more.href = link('topics', topic.topic);
      text(more, `${number(last.more)} smaller${isAlone ? ' groups' : ''}`);
      const isCompared = last.groups.some((g) => g.previous?.some((value) => value != null));
      const comparison = compare && (isCompared ? `dashed: ${compare} earlier` : `no values of ${compare} earlier`);
      const stacking = stack && (last.more ? 'stacked, without the smaller groups' : 'stacked');
      text(notes, [stacking, comparison, ...caveats(last)].filter(Boolean).join(' · '));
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
          onPick: (start, i) => last.groups[i] && open(last.groups[i], start),
        });
      }
      const { from, to } = range();
      chart.draw(data, from, to);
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

/** The distance between the lowest and the highest value. Negative without any. */
const spread = (values) =>
  values.reduce((max, it) => Math.max(max, it ?? max), -Infinity) -
  values.reduce((min, it) => Math.min(min, it ?? min), Infinity);

/** A panel as one chart, with a line for each group and column. Rules mark the first column. */
function linesOf(data) {
  const { series } = data;
  const open = [...new Set(series.flatMap((each) => each.open))].sort((a, b) => a - b);
  const line = (each, i) => {
    const group = each.groups[i];
    // The filter above an alert's chart names its only group.
    const isNamed = Object.keys(group.labels).length > 0 && !(data.rule && each.groups.length === 1);
    const names = series.length === 1 ? [group.name] : isNamed ? [group.name, each.column] : [each.column];
    return {
      ...group,
      name: names.join(' · '),
      column: each.column,
      merged: each.merged,
      open: open.map((start) => group.open[each.open.indexOf(start)] ?? null),
      previous: each.previous[i],
      isUnjudged: each !== series[0],
    };
  };
  const groups = series[0].groups.flatMap((_, i) => series.map((each) => line(each, i)));
  // A fixed range may end in the future.
  const firing = data.firing?.map((span) => ({ ...span, to: Math.min(span.to, Math.max(span.from, now())) }));
  const periods = series.flatMap((each) => [...each.starts, ...each.open].map((start, i) => [start, each.periods?.[i]]));
  return { ...series[0], ...data, open, groups, firing, periods: new Map(periods) };
}
