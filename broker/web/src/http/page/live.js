// What the page knows of the broker: `watch` a question, and get its answer now and whenever it changes.
//
// All that the tab shows comes over one event stream, because browsers allow only six connections to a server.
// The stream is closed while the tab is hidden. When the tab shows something else, it is opened anew.

const GATHER_MS = 30; // changes that come together make one new stream
const RETRY_MS = 1000;
const LOST_MS = 1500; // shorter breaks are not worth a word
const SILENCE_MS = 25_000; // the broker says something every ten seconds
const WATCHED_MAX = 60;
/** Also a paused page follows this, and so learns of an outage. */
export const QUORUM = '/api/quorum';

const watchers = new Set();
const listeners = new Set();
/** By question: {state: 'ready' | 'error', data, error}. */
const answers = new Map();

let stream = null;
let asked = [];
let opening = null;
/** How far the broker's clock is ahead of the one here. */
let ahead = null;
let heardAt = Date.now();
let lost = null;
let paused = false;
let isSuspended = false;
/** The broker's time at which what is shown was true, while nothing new comes. */
let stoppedAt = null;

/** The broker's time. It stands still while nothing comes: what is old must not look new. */
export const now = () => stoppedAt ?? Date.now() + (ahead ?? 0);
export const connection = () => ({ lost, paused, since: stoppedAt });

export function onConnection(listener) {
  listeners.add(listener);
  listener(connection());
}
const tell = () => listeners.forEach((listener) => listener(connection()));

/** The address of a question: api(['topics', 'orders', 'tail'], { filter: 'x' }). */
export function api(path, parameters = {}) {
  const given = Object.entries(parameters).filter(([, value]) => value != null && value !== '');
  const query = given.length ? `?${new URLSearchParams(given)}` : '';
  return `/api/${path.map(encodeURIComponent).join('/')}${query}`;
}

/**
 * Calls back with {state: 'loading' | 'ready' | 'error', data, error}, each second and whenever the answer changes.
 * Each part fails by itself. `question` may be a function, which is asked anew after `refresh`. While the answer to
 * another question is on its way, the state is 'waiting'. Without a question nothing is asked.
 */
export function watch(question, callback) {
  const watcher = { question, callback, wanted: null };
  watchers.add(watcher);
  callback({ state: 'loading' });
  ask(watcher);
  return () => {
    watchers.delete(watcher);
    open();
  };
}

function ask(watcher) {
  const { question } = watcher;
  const wanted = typeof question === 'function' ? question() : question;
  if (watcher.wanted !== wanted) {
    watcher.wanted = wanted;
    open();
  }
  deliver(watcher);
}

function deliver({ wanted, callback }) {
  if (wanted) callback(answers.get(wanted) ?? { state: 'waiting' });
}

/** Ask again, for instance after the range has changed. */
export const refresh = () => [...watchers].forEach(ask);

/** Ask everything again at once, for instance after a command. */
export function renew() {
  close();
  open();
}

// ---- one question, one answer

/** The broker's response to a request that it rejects. */
export class Refusal extends Error {
  /**
   * @param {string} reason
   * @param {import('./editor.js').SourceError[]} errors Those in a statement or a declaration.
   * @param {number} [status]
   */
  constructor(reason, errors, status) {
    super(reason);
    this.errors = errors;
    this.status = status;
  }
}

/** @typedef {{ signal?: AbortSignal, parse?: (json: string) => any }} CallOptions */

/**
 * @param {string} method
 * @param {string} question
 * @param {unknown} [body]
 * @param {CallOptions} [options]
 * @returns {Promise<any>}
 */
async function call(method, question, body, { signal, parse = JSON.parse } = {}) {
  const isJson = body !== undefined && !(body instanceof Blob);
  // With this header, a 401 does not open the browser's own login form.
  const headers = { 'x-requested-with': 'fetch', ...(isJson && { 'content-type': 'application/json' }) };
  const request = { method, signal, headers, body: isJson ? JSON.stringify(body) : body };
  const response = await fetch(question.slice(1), request).catch((error) => {
    throw signal?.aborted ? error : new Error('no connection to the broker');
  });
  if (response.ok) return parse((await response.text()) || '{}');
  const { error, errors = [] } = await response.json().catch(() => ({}));
  throw new Refusal(error ?? `the broker answers with status ${response.status}`, errors, response.status);
}

/** @type {(question: string, options?: CallOptions) => Promise<any>} */
export const get = (question, options) => call('GET', question, undefined, options);

/**
 * A POST that changes nothing, such as a query or a dry run.
 * @param {string} question
 * @param {unknown} body
 * @param {CallOptions} [options]
 * @returns {Promise<any>}
 */
export const post = (question, body, options) => call('POST', question, body, options);

/**
 * What the reader changes, such as a silence.
 * @param {string} method
 * @param {string} question
 * @param {unknown} [body]
 * @param {AbortSignal} [signal]
 * @returns {Promise<any>}
 */
export async function send(method, question, body, signal) {
  const answer = await call(method, question, body, { signal });
  renew();
  return answer;
}

// ---- the stream

const isHeld = () => document.hidden || paused;

/** Opens a new stream soon, if the tab shows something that the present one does not have. */
function open(delay = GATHER_MS) {
  if (opening) return;
  opening = setTimeout(() => {
    opening = null;
    const questions = new Set([...watchers].map((watcher) => watcher.wanted).filter(Boolean));
    for (const known of answers.keys()) if (!questions.has(known)) answers.delete(known);
    const missing = [...questions].filter((question) => !answers.has(question));
    if (document.hidden || isSuspended) return close();
    // Those without an answer come first.
    const wanted = new Set([QUORUM, ...missing, ...(paused ? [] : questions)]);
    const isSame = wanted.size === asked.length && asked.every((question) => wanted.has(question));
    if (!stream || !isSame) connect([...wanted].slice(0, WATCHED_MAX));
  }, delay);
}

function connect(questions) {
  close();
  asked = questions;
  const source = new EventSource(`api/stream?${questions.map((q) => `watch=${encodeURIComponent(q)}`).join('&')}`);
  stream = source;
  source.onmessage = ({ data }) => stream === source && hear(JSON.parse(data));
  source.onerror = () => {
    if (stream !== source) return;
    close();
    open(RETRY_MS);
    setTimeout(lose, LOST_MS);
    dispatchEvent(new Event('streamend'));
  };
}

function close() {
  stream?.close();
  stream = null;
  asked = [];
}

function hear({ time_ms, watch: number, status, body }) {
  heardAt = Date.now();
  // The message that took the least time on its way shows the broker's clock best.
  ahead = Math.max(ahead ?? -Infinity, time_ms - heardAt);
  const question = asked[number];
  if (question && (!paused || !answers.has(question) || question === QUORUM)) {
    const isReady = status === 200;
    answers.set(question, isReady ? { state: 'ready', data: body } : { state: 'error', error: { message: body.error, status } });
  }
  const wasLost = lost;
  lost = null;
  if (!isHeld()) stoppedAt = null;
  if (wasLost) tell();
  for (const watcher of watchers) if (watcher.wanted === question) deliver(watcher);
  if (paused && asked.every((other) => answers.has(other))) open();
}

/** Stops the page's time at that of the last message. */
const hold = () => (stoppedAt ??= Math.min(now(), heardAt + (ahead ?? 0) + 1000));

function lose() {
  const isLost = !document.hidden && !isSuspended && Date.now() - heardAt >= LOST_MS;
  if (!isLost || lost) return;
  hold();
  lost = { since: heardAt };
  tell();
}

export function pause(yes) {
  if (yes) hold();
  paused = yes;
  // A live page has other questions than one that stands still.
  if (yes) close();
  tell();
  refresh();
  open();
}

/**
 * Opens no stream until the work has ended, since the broker would refuse each one.
 * @param {Promise<unknown>} work
 */
export async function suspendFor(work) {
  isSuspended = true;
  await work;
  isSuspended = false;
  retry();
}

export function retry() {
  close();
  open(0);
}

document.addEventListener('visibilitychange', () => {
  if (document.hidden) {
    hold();
    close();
  } else {
    heardAt = Date.now();
    open(0);
  }
});

setInterval(() => {
  if (document.hidden) return;
  if (lost) return tell();
  if (stream && Date.now() - heardAt > SILENCE_MS) {
    lose();
    return retry();
  }
  // Time goes on also where nothing has changed.
  if (!paused) watchers.forEach(deliver);
}, 1000);
