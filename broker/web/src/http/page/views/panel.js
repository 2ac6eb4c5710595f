// A live chart for a derived topic, made from its declaration alone.

import { seriesToken } from '../colours.js';
import { windowChart } from '../chart.js';
import { flag, h, icon, keyed, live, text } from '../dom.js';
import { duration, formatFor, moment, number, period } from '../format.js';
import { markOf, TROUBLED_JOBS } from '../health.js';
import { api, get, refresh } from '../live.js';
import { part } from '../part.js';
import { link, range, span, zoom } from '../state.js';
import { outsideNotice } from './outside.js';
import { openWindow } from './window.js';

const BEHIND_MS_MAX = 30_000;

/**
 * The chart of a topic for its own view, or that of its job.
 * @param {string} name
 * @param {{ on: Function, onLeave: Function }} context
 * @param {HTMLElement} place It stays empty if the topic has nothing to chart.
 * @returns {Promise<void>}
 */
export async function showChart(name, context, place) {
  const { items } = await get(api(['derived'], { filter: name }));
  const topic = items.find((known) => known.topic === name);
  if (topic?.columns.length && place.isConnected) place.replaceChildren(topicPanel(topic, context, { isAlone: true }));
}

/** A chart that stands alone has a filter for its groups. Others ask only while they are `seen`. */
export function topicPanel(topic, { on, onLeave }, { isAlone = false } = {}) {
  let column = topic.column ?? topic.columns[0];
  let match = topic.groups ?? '';
  let isSeen = isAlone;
  let last = null;
  let mark = '';
  const behind = h('a', { class: 'behind' });
  const sign = h('span', { class: 'sign', hidden: true }, icon('firing', 'an alert is firing'));
  const choices = h(
    'div',
    { class: 'choices', role: 'group', 'aria-label': 'Column' },
    topic.columns.map((name) =>
      h('button', { 'aria-pressed': name === column, onclick: (e) => choose(name, e.target) }, name),
    ),
  );
  const body = h('div', {});
  const outside = outsideNotice(topic);
  onLeave(outside.stop);
  const filter =
    isAlone &&
    topic.group_by.length > 0 &&
    h('input', {
      type: 'search',
      placeholder: `Filter ${topic.group_by.join(', ')}`,
      'aria-label': 'Filter groups',
      oninput: (e) => ((match = e.target.value), refresh()),
    });
  const title = h('a', { title: topic.description }, topic.title ?? topic.topic);
  const panel = h(
    'article',
    { class: 'panel', 'data-size': topic.size },
    h('header', {}, h('h2', {}, title, sign), choices, filter, behind),
    body,
  );

  const question = () =>
    isSeen ? api(['topics', topic.topic, 'chart'], { column, match, top: topic.largest, ...span() }) : null;
  function choose(name, button) {
    column = name;
    for (const b of choices.children) b.setAttribute('aria-pressed', b === button);
    refresh();
  }

  /** The corner says how fresh the chart is, unless the job sees nothing. */
  function corner() {
    const { to, fixed } = range();
    const isKnown = !fixed && last?.watermark != null;
    const late = to - last?.watermark;
    title.href = behind.href = link('jobs', topic.topic);
    text(behind, mark || (!isKnown ? '' : last.is_quiet ? 'quiet' : `${duration(late)} behind`));
    flag(behind, 'data-slow', mark || (isKnown && late > BEHIND_MS_MAX && !last.is_quiet));
  }

  function make(node) {
    on(
      () => (isSeen ? TROUBLED_JOBS : null),
      ({ data }) => {
        if (data) mark = markOf(data.items.find((job) => job.topic === topic.topic));
        corner();
      },
    );
    const plot = h('div', {
      class: 'plot',
      tabindex: 0,
      role: 'group',
      'aria-label': topic.is_table
        ? `Chart of ${topic.topic}. Arrow keys move through time, Enter shows the rows.`
        : `Chart of ${topic.topic}. Arrow keys move by windows, Enter shows the records.`,
      onkeydown: keys,
    });
    const when = h('p', { class: 'when' });
    const list = h('ol', { class: 'legend' });
    const more = h('a', { class: 'quiet' });
    node.append(plot, outside.node, h('div', { class: 'beside' }, when, list, more));
    const slots = [];
    let hovered = null;
    let chart = null;
    let format = null;
    let drawn = '';

    const starts = () => [...last.starts, ...last.open];
    /** A value belongs to the step in which its window ends. Windows may be longer than that. */
    const bounds = (start) => {
      const end = start + last.step;
      return [last.window && !last.merged ? end - last.window : start, end];
    };
    const open = (group, start) => {
      const at = start ?? last.starts.at(-1);
      if (topic.is_table) location.hash = link('topics', topic.topic);
      else if (at != null) openWindow(topic, group, ...bounds(at));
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
      const found = starts().indexOf(hovered);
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
      text(when, start == null ? 'no result in this time' : isOfSessions ? 'latest session of each' : words());
      keyed(
        list,
        last.groups.map((g, i) => ({ ...g, i, value: [...g.values, ...g.open][placeOf(g)], start: starts()[placeOf(g)] })),
        (g) => g.name,
        (g) => {
          const row = h(
            'li',
            { onpointerenter: () => chart.focus(row.group.i), onpointerleave: () => chart.focus(null) },
            h(
              'button',
              {
                title: topic.is_table ? 'All rows' : 'The records behind this value',
                onclick: () => open(row.group, hovered ?? row.group.start),
              },
              h('i', { class: 'swatch', style: { background: `var(--${seriesToken(g.slot)})` } }),
              h('span', { class: 'name', title: g.name }, g.name || 'all'),
              h('span', { class: 'value' }),
            ),
          );
          return live(row, (item) => {
            row.group = item;
            text(row.querySelector('.value'), format(item.value));
            const limit = last.threshold;
            const isOver =
              limit && item.value != null && (limit.op === '>' ? item.value > limit.value : item.value < limit.value);
            flag(row, 'data-over', isOver);
          });
        },
      );
      more.hidden = !last.more && !last.lacks_groups;
      more.href = link('topics', topic.topic);
      const smaller = `${number(last.more)} smaller${isAlone ? ' groups' : ''}`;
      text(more, last.lacks_groups ? 'too many groups: larger ones may be missing' : smaller);
    }

    return (data) => {
      last = data;
      keepColours(data.groups);
      if (drawn !== column) {
        drawn = column;
        format = formatFor(column);
        chart?.destroy();
        chart = windowChart(plot, {
          format,
          onZoom: zoom,
          onHover: (start) => ((hovered = start), last && legend()),
          onPick: (start, i) => open(last.groups[i], start),
        });
        onLeave(chart.destroy);
      }
      const { from, to } = range();
      chart.draw(data, from, to);
      legend();
      outside.update(data, match);
      sign.hidden = !data.firing?.some((span) => span.ongoing);
      corner();
    };
  }

  const start = () => body.firstChild ?? body.append(part(on, question, make, { className: 'result', rows: 4 }));
  panel.see = (yes) => {
    if (isSeen === yes) return;
    isSeen = yes;
    outside.stop();
    start();
    refresh();
  };
  /** For a dashboard that is made of what is on screen. */
  panel.chart = () => ({ topic: topic.topic, column, groups: match });
  if (isAlone) start();
  return panel;
}
