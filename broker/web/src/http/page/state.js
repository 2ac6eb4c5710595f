// Where the reader is: the address holds all of it, so that a link shows a colleague the same thing.
//   #/jobs/orders-per-minute?range=900          the last 15 minutes, live
//   #/?from=1767268800000&to=1767269100000      a fixed stretch
//   #/?board=shop&var.shop=amber&column.2=orders        a dashboard, a variable, the column of a chart
//   #/jobs/sales?column=orders&match=nl&group.shop=amber   the column and the filters of a job's chart
//   #/topics/orders?filter=ord&tab=Fields&search=amber     the list's filter, a tab, a search in records

import { connection, now } from './live.js';

/**
 * Parameters to set. Null removes one, and a list repeats it.
 * @typedef {Record<string, ?(string | number | string[])>} Changes
 */

export const RANGES = [
  [300, '5 min'],
  [900, '15 min'],
  [3600, '1 h'],
  [21_600, '6 h'],
  [86_400, '1 d'],
  [604_800, '7 d'],
  [2_592_000, '30 d'],
];
const RANGE_DEFAULT = 900;

export function place() {
  const [path, query] = location.hash.slice(1).split('?');
  const [, view = '', name = ''] = path.split('/');
  return { view: view || 'overview', name: decoded(name), params: new URLSearchParams(query) };
}

/**
 * @param {string} key
 * @returns {string} Empty if the address lacks the parameter.
 */
export const parameter = (key) => place().params.get(key) ?? '';

/**
 * The properties of a text input whose value is a parameter of the address.
 * @param {string} key
 * @param {Record<string, null>} [others] Parameters that an edit removes.
 * @returns {Record<string, unknown>}
 */
export const boundTo = (key, others = {}) => ({
  'data-parameter': key,
  value: parameter(key),
  oninput: (e) => set({ ...others, [key]: e.target.value || null }),
});

/**
 * Calls back now, and whenever the address changes, until the reader leaves the view.
 * @param {{ onLeave: Function }} context
 * @param {() => void} follow
 */
export function onAddress({ onLeave }, follow) {
  const listening = new AbortController();
  for (const event of ['hashchange', 'statechange']) addEventListener(event, follow, { signal: listening.signal });
  onLeave(() => listening.abort());
  follow();
}

/** Gives such inputs their values again, as after the browser's Back. */
export function fillInputs() {
  for (const input of document.querySelectorAll('[data-parameter]')) {
    const value = parameter(input.dataset.parameter);
    if (input.value !== value) input.value = value;
  }
}

function decoded(name) {
  try {
    return decodeURIComponent(name);
  } catch {
    return name; // An address may be typed.
  }
}

/**
 * A link to a section or a thing in it, at the same time range.
 * @param {string} view
 * @param {string} [name]
 * @param {Changes} [changes]
 * @returns {string}
 */
export function link(view, name, changes = {}) {
  const { params } = place();
  const kept = new URLSearchParams(
    [...params].filter(([key]) => ['range', 'from', 'to', 'wall', 'board'].includes(key) || key.startsWith('var.')),
  );
  change(kept, changes);
  const path = `#/${view === 'overview' ? '' : view}${name ? `/${encodeURIComponent(name)}` : ''}`;
  return kept.size ? `${path}?${kept}` : path;
}

/**
 * Shows the list of a section, after the thing that was open in it has been deleted.
 * @param {string} view
 */
export function leaveDeleted(view) {
  history.replaceState(null, '', link(view));
  dispatchEvent(new Event('viewreset'));
}

/** Changes parameters and leaves the rest; null removes one. */
export function set(changes, replace = true) {
  const { params } = place();
  change(params, changes);
  const hash = location.hash.slice(1).split('?')[0] || '/';
  history[replace ? 'replaceState' : 'pushState'](null, '', `#${hash}${params.size ? `?${params}` : ''}`);
  dispatchEvent(new Event('statechange'));
}

/**
 * @param {URLSearchParams} params
 * @param {Changes} changes
 */
function change(params, changes) {
  for (const [key, value] of Object.entries(changes)) {
    const [first, ...others] = [value ?? []].flat();
    first == null ? params.delete(key) : params.set(key, String(first));
    for (const other of others) params.append(key, other);
  }
}

export const setRange = (seconds) => set({ range: seconds, from: null, to: null });

/** @type {Changes} The time range of the dashboard that is open. */
let declared = {};

/** @param {?{ from: number, to: number }} [time] A negative `from` is relative to now. */
export function declareRange(time) {
  declared = time?.from < 0 ? { range: Math.ceil(-time.from / 1000) } : (time ?? {});
}

/** @returns {Changes} The parameters of the time range: the address's, or else the dashboard's. */
export function timeParameters() {
  const given = [...place().params].filter(([key]) => ['range', 'from', 'to'].includes(key));
  return given.length ? Object.fromEntries(given) : declared;
}

/** The stretch that all charts share. */
export function range() {
  const time = timeParameters();
  const [from, to] = [Number(time.from), Number(time.to)];
  if (from > 0 && to > from) return { from, to, fixed: true };
  const seconds = Number(time.range) || RANGE_DEFAULT;
  return { from: now() - seconds * 1000, to: now(), seconds };
}

/** The same for questions. While time goes on, it is relative to now, so that the question stays the same. */
export function span() {
  const { from, to, seconds } = range();
  const isLive = seconds && !connection().paused;
  return isLive ? { from: -seconds * 1000 } : { from: Math.round(from), to: Math.round(to) };
}

/** With null, returns to the live range. */
export function zoom(from, to = from) {
  if (from != null) set({ from: Math.round(from), to: Math.round(to) }, false);
  else setRange(parameter('range') || (declared.to ? RANGE_DEFAULT : null));
}
