// One lane for each rule, which shows when it fired in the page's time range.

import { content, h, keyed, live, text } from '../dom.js';
import { day, minute, moment, period, plural } from '../format.js';
import { zoom } from '../state.js';

/** @typedef {{ from: number, to: number, count: number }} Period */
/** @typedef {{ alert: string, topic: string, periods: Period[] }} Lane */
/** @typedef {{ from: number, to: number, complete_from: ?number, lanes: Lane[] }} History */

const DAY_MINUTES = 1440;
/** The distances between the labels of the axis, in minutes. */
const STEPS = [1, 2, 5, 10, 15, 30, 60, 120, 180, 360, 720, DAY_MINUTES];
const LABEL_WIDTH = 64;
/** A click selects a period, with this share of its length on each side, or a minute. */
const MARGIN = 0.25;

/**
 * @returns {{ node: HTMLElement, update: (history: History) => void }}
 */
export function alertLanes() {
  const lanes = h('div', {});
  const unknown = h('i', { class: 'unknown' });
  const axis = h('div', { class: 'lane-axis', 'aria-hidden': 'true' });
  const warning = h('p', { class: 'incomplete', 'data-warn': true });
  const picture = h('div', { class: 'lanes' }, h('div', { class: 'lane-ground' }, unknown), lanes);
  /** @type {(time: number) => number} The place of a time, from 0 to 100. */
  let at = () => 0;

  /** @param {Period} firing */
  function bar({ from, to, count }) {
    const margin = Math.max(60_000, (to - from) * MARGIN);
    const title = `${period(from, to)}, fired ${count === 1 ? 'once' : plural(count, 'time')}`;
    const style = { left: `${at(from)}%`, width: `max(3px, ${at(to) - at(from)}%)` };
    return { title, style, select: () => zoom(Math.max(1, from - margin), to + margin) };
  }

  /** @param {Lane} lane */
  function make({ alert, topic }) {
    const bars = h('div', {});
    const makeBar = () => {
      const node = h('button', { onclick: () => node.select() });
      return live(node, (/** @type {Period} */ firing) => {
        const { title, style, select } = bar(firing);
        Object.assign(node, { title, select }, { ariaLabel: `${alert}: ${title}` });
        Object.assign(node.style, style);
      });
    };
    const name = h('span', { title: `${alert} in ${topic}` }, alert);
    return live(h('div', { class: 'lane' }, name, bars), (/** @type {Lane} */ lane) =>
      keyed(bars, lane.periods, (/** @type {Period} */ firing) => firing.from, makeBar),
    );
  }

  /** @param {History} history */
  function update({ from, to, complete_from, lanes: items }) {
    at = (time) => Math.max(0, Math.min(100, (100 * (time - from)) / (to - from)));
    keyed(lanes, items, (/** @type {Lane} */ lane) => `${lane.topic}/${lane.alert}`, make);
    const known = complete_from ?? from;
    unknown.style.width = `${at(known)}%`;
    unknown.hidden = warning.hidden = known <= from;
    text(warning, `Before ${moment(known)}, changes have expired or were dropped (hatched).`);
    picture.hidden = axis.hidden = !items.length;
    const labels = ticks(from, to, Math.max(2, axis.clientWidth / LABEL_WIDTH));
    const placed = labels.map(([time, label]) => ({ left: at(time).toFixed(1), label }));
    content(axis, placed, () =>
      placed
        .filter(({ left }) => +left < 96)
        .map(({ left, label }) => h('span', { style: { left: `${left}%` } }, label)),
    );
  }

  return { node: h('div', {}, warning, picture, axis), update };
}

/**
 * Round local times, with the date at midnight.
 * @param {number} from
 * @param {number} to
 * @param {number} countMax
 * @returns {[time: number, label: string][]}
 */
function ticks(from, to, countMax) {
  const least = (to - from) / 60_000 / countMax;
  const step = STEPS.find((it) => it >= least) ?? Math.ceil(least / DAY_MINUTES) * DAY_MINUTES;
  const date = new Date(from);
  date.setHours(0, 0, 0, 0);
  /** @type {[number, string][]} */
  const found = [];
  for (let i = 0; ; i++) {
    const time = new Date(date).setMinutes(i * step);
    if (!(time < to)) return found;
    if (time >= from) found.push([time, (i * step) % DAY_MINUTES ? minute(time) : day(time)]);
  }
}
