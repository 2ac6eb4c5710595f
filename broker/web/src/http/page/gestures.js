// What a mouse, a pen or a finger does on a chart: a drag selects, a click picks, and a double
// click resets.

import { h } from './dom.js';

const DRAG_PX_MIN = 6;
/** A click waits so long for a second one. */
const DOUBLE_CLICK_MS = 250;

/**
 * Positions are in pixels from the top left corner of `area`.
 * @param {HTMLElement} area
 * @param {object} handlers
 * @param {(left: number, right: number) => void} handlers.onSelect
 * @param {(x: number, y: number) => void} handlers.onPick
 * @param {() => void} handlers.onReset
 * @returns {{ isHeld: () => boolean }}
 */
export function gestures(area, { onSelect, onPick, onReset }) {
  const selection = h('div', { class: 'selection', hidden: true });
  area.append(selection);
  /** @type {?number} Where the pointer went down. */
  let anchor = null;
  let click = 0;

  /** @type {(event: PointerEvent, from: number) => number[]} */
  function span({ clientX }, from) {
    const x = Math.max(0, Math.min(area.clientWidth, clientX - area.getBoundingClientRect().left));
    return [Math.min(from, x), Math.max(from, x)];
  }

  function release() {
    anchor = null;
    selection.hidden = true;
  }

  area.addEventListener('pointerdown', (event) => {
    if (event.button || !event.isPrimary) return;
    anchor = event.clientX - area.getBoundingClientRect().left;
    area.setPointerCapture(event.pointerId);
  });
  area.addEventListener('pointermove', (event) => {
    if (anchor == null) return;
    const [left, right] = span(event, anchor);
    selection.hidden = right - left < DRAG_PX_MIN;
    Object.assign(selection.style, { left: `${left}px`, width: `${right - left}px` });
  });
  // The browser takes over a finger that scrolls.
  area.addEventListener('pointercancel', release);
  area.addEventListener('pointerup', (event) => {
    if (anchor == null) return;
    const [left, right] = span(event, anchor);
    const y = event.clientY - area.getBoundingClientRect().top;
    release();
    if (right - left >= DRAG_PX_MIN) return onSelect(left, right);
    const isSecond = click !== 0;
    clearTimeout(click);
    click = isSecond ? 0 : setTimeout(() => ((click = 0), onPick(left, y)), DOUBLE_CLICK_MS);
    if (isSecond) onReset();
  });
  return { isHeld: () => anchor != null };
}
