// Requests that the page makes itself, as opposed to those that `live.js` keeps current.

import { reasonOf } from './dialog.js';
import { h, icon, withHelp } from './dom.js';
import { connection, get } from './live.js';
import { skeleton } from './part.js';
import { onAddress } from './state.js';

const TYPING_PAUSE_MS = 300;
const REPEAT_PAUSE_MS_MIN = 2000;
/** A repeated task pauses this many times as long as it ran, so that a costly one is rare. */
const REPEAT_PAUSE_FACTOR = 10;

/**
 * A part of the page that shows one response. `reload` requests it again.
 * @template T
 * @param {string} address
 * @param {(response: T) => (Node | string)[]} show
 * @returns {{ node: HTMLElement, reload: () => Promise<void> }}
 */
export function fetched(address, show) {
  const node = h('div', { class: 'part' }, skeleton(3));
  let shown = '';
  async function reload() {
    try {
      const response = await get(address);
      // An unchanged part keeps its focus and its selection.
      if (JSON.stringify(response) !== shown) node.replaceChildren(...show(response));
      shown = JSON.stringify(response);
    } catch (error) {
      const reason = `Not available: ${reasonOf(error)}.`;
      const retry = h('button', { onclick: reload }, 'Try again');
      const problem = h('div', { class: 'problem', role: 'status' }, icon('pending'), h('p', {}, withHelp(reason)), retry);
      if (reason !== shown) node.replaceChildren(problem);
      shown = reason;
    }
  }
  reload();
  return { node, reload };
}

/**
 * Runs a task when the user pauses typing. Each `start` aborts the previous run, so that responses
 * cannot overtake each other.
 * @param {(signal: AbortSignal) => Promise<void>} task
 * @param {(error: unknown) => void} onError Not called for an aborted run.
 * @returns {{ start: () => void, stop: () => void }}
 */
export function debounced(task, onError) {
  let running = new AbortController();
  let timer = 0;
  function stop() {
    clearTimeout(timer);
    running.abort();
  }
  function start() {
    stop();
    const { signal } = (running = new AbortController());
    const run = () => task(signal).catch((error) => signal.aborted || onError(error));
    timer = setTimeout(run, TYPING_PAUSE_MS);
  }
  return { start, stop };
}

/**
 * Runs a task again and again while the tab is visible, until it fails or the signal aborts.
 * @param {() => Promise<void>} task
 * @param {AbortSignal} signal
 * @returns {Promise<void>}
 */
export async function repeat(task, signal) {
  while (!signal.aborted) {
    const began = performance.now();
    if (!document.hidden) await task();
    const pause = Math.max(REPEAT_PAUSE_MS_MIN, REPEAT_PAUSE_FACTOR * (performance.now() - began));
    await new Promise((resolve) => setTimeout(resolve, pause));
  }
}

/**
 * Like `watch`, for a question that is too costly for the stream. It follows the address.
 * @param {() => ?string} question
 * @param {Function} callback
 * @param {{ onLeave: Function }} context
 */
export function polled(question, callback, context) {
  /** @type {?string} */
  let asked = null;
  const polling = debounced((signal) => {
    let hasAnswer = false;
    return repeat(async () => {
      if (hasAnswer && connection().paused) return;
      const answer = await get(asked ?? '', { signal }).then(
        (data) => ({ state: 'ready', data }),
        (error) => ({ state: 'error', error }),
      );
      hasAnswer = true;
      if (!signal.aborted) callback(answer);
    }, signal);
  }, reportError);
  context.onLeave(polling.stop);
  onAddress(context, () => {
    if (asked === question()) return;
    asked = question();
    if (!asked) return polling.stop();
    callback({ state: 'waiting' });
    polling.start();
  });
}
