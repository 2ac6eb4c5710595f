// Charts side by side. Those out of sight ask nothing.

import { h, keyed } from '../dom.js';
import { topicPanel } from './panel.js';

/** @typedef {import('./board-text.js').Chart & { derived?: ?object }} Chart */
/** @typedef {HTMLElement & { see: (isSeen: boolean) => void, stop: () => void }} Panel */

/** So many charts fit on a wall, below its figures. If there are more, they take turns. */
const WALL_MAX = 4;
const WALL_FIGURES_IN_ROW = 4;
const TURN_MS = 15_000;

/**
 * @param {object} options
 * @param {boolean} [options.isBoard]
 * @param {() => void} [options.onEnd] Called when the last chart comes into sight.
 * @param {(panel: HTMLElement, chart: Chart) => HTMLElement} [options.frame] For the editor.
 * @returns {{ node: HTMLElement, draw: (charts: Chart[], variables?: string[]) => void, stop: () => void }}
 */
export function panelGrid({ isBoard, onEnd, frame }) {
  const node = h('div', { class: 'charts', 'data-board': isBoard });
  /** @type {Set<Panel>} */
  const panels = new Set();
  const seen = new IntersectionObserver(
    (entries) => {
      for (const { target, isIntersecting } of entries) {
        const panel = /** @type {Panel} */ (target);
        if (panels.has(panel)) panel.see(isIntersecting);
        if (isIntersecting && target === node.lastChild) onEnd?.();
      }
    },
    { rootMargin: '300px' },
  );
  let turn = 0;
  const turns = setInterval(() => (turn++, showTurn()), TURN_MS);

  /** On a wall, shows the figures and a few of the other charts; elsewhere, all of them. */
  function showTurn() {
    const isWall = document.documentElement.hasAttribute('data-wall') && !frame;
    const others = [...node.querySelectorAll('.panel:not([data-type=figure])')];
    const shown = turn % Math.ceil(others.length / WALL_MAX);
    // The last turn repeats some charts, so that the wall is always full.
    const first = Math.min(shown * WALL_MAX, others.length - WALL_MAX);
    others.forEach((panel, i) => (panel.hidden = isWall && (i < first || i >= first + WALL_MAX)));
    // The figures take the height that they need, and the other charts share the rest.
    const figureRows = Math.ceil((panels.size - others.length) / WALL_FIGURES_IN_ROW);
    node.style.setProperty('--wall-rows', `${'auto '.repeat(figureRows)}minmax(0, 1fr)`);
  }

  /** @param {Panel} panel */
  function forget(panel) {
    panels.delete(panel);
    seen.unobserve(panel);
    panel.stop();
  }

  return {
    node,
    draw(charts, variables = []) {
      /** @type {Map<string, number>} Equal charts need keys of their own. */
      const counts = new Map();
      const items = charts.map((chart, i) => {
        // The URL names the column of a chart by the chart's position, or else by its topic.
        const columnKey = frame ? null : `column.${isBoard ? i + 1 : chart.topic}`;
        const key = JSON.stringify([chart, variables, columnKey]);
        counts.set(key, (counts.get(key) ?? 0) + 1);
        return { chart, columnKey, key: `${counts.get(key)}${key}` };
      });
      /** @param {typeof items[number]} item */
      const make = ({ chart, columnKey }) => {
        const panel = chart.derived ? topicPanel(chart, { variables, columnKey }) : missing(chart);
        panels.add(panel);
        seen.observe(panel);
        const child = frame?.(panel, chart) ?? panel;
        Object.assign(child.dataset, { size: chart.size ?? 'normal', type: chart.type ?? 'line' });
        return child;
      };
      keyed(node, items, (/** @type {typeof items[number]} */ item) => item.key, make);
      for (const panel of panels) if (!node.contains(panel)) forget(panel);
      showTurn();
    },
    stop() {
      clearInterval(turns);
      panels.forEach(forget);
    },
  };
}

/**
 * @param {Chart} chart
 * @returns {Panel}
 */
function missing({ topic }) {
  const words = `There is no derived topic ${topic}, or you may not read it. Its chart appears here once that changes.`;
  const panel = h('article', { class: 'panel' }, h('header', {}, h('h2', {}, topic)), h('p', {}, words));
  return Object.assign(panel, { see() {}, stop() {} });
}
