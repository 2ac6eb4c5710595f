// Charts side by side: one for every derived topic, or those of a dashboard.

import { content, h, keyed } from '../dom.js';
import { api, refresh } from '../live.js';
import { command, nothing, part } from '../part.js';
import { place } from '../state.js';
import { editor, newDashboard } from './dashboard.js';
import { topicPanel } from './panel.js';

const SCREENFUL = 12;
/** What fits on a wall. If there is more, the charts take turns. */
const WALL_MAX = 4;
const TURN_MS = 15_000;

export function charts(context) {
  const { params } = place();
  const board = params.get('board');
  return board ? dashboard(context, board) : allTopics(context);
}

/** Panels are made as the reader comes to them: a thousand topics cost what a screenful does. */
function allTopics(context) {
  let limit = SCREENFUL;
  const grid = h('div', { class: 'charts' });
  const draw = panels(grid, context, () => ((limit += SCREENFUL), refresh()));
  const save = h('button', { class: 'plain', onclick: () => editor.open(newDashboard(grid)) }, 'Make a dashboard of these');
  return part(
    context.on,
    () => api(['derived'], { limit }),
    (node) => {
      node.append(grid, h('p', { class: 'below' }, save));
      return ({ items }) => {
        const drawn = items.filter((topic) => topic.columns.length);
        save.hidden = !drawn.length;
        content(grid, !drawn.length, (isEmpty) => (isEmpty ? firstSteps() : []));
        draw(drawn);
      };
    },
    { rows: 4, className: 'chart-part' },
  );
}

function dashboard(context, name) {
  const grid = h('div', { class: 'charts' });
  const draw = panels(grid, context);
  const about = h('p', { class: 'quiet' });
  return part(
    context.on,
    api(['dashboards', name]),
    (node) => {
      let shown = null;
      const edit = h('button', { class: 'plain', onclick: () => editor.open(shown.declaration, name) }, 'Change');
      node.append(about, grid, h('p', { class: 'below' }, edit), command(`streamgauge dashboard show ${name}`));
      return (board) => {
        shown = board;
        about.textContent = board.description ?? '';
        draw(
          board.charts.map((chart, i) => ({
            ...chart.derived,
            ...chart,
            column: chart.column ?? chart.derived?.column,
            number: i,
          })),
        );
      };
    },
    { rows: 4, className: 'chart-part' },
  );
}

/** Returns what draws a list of charts. Those out of sight ask nothing. */
function panels(grid, context, onEnd = () => {}) {
  const seen = new IntersectionObserver(
    (entries) => {
      for (const { target, isIntersecting } of entries) {
        target.see(isIntersecting);
        if (isIntersecting && target === grid.lastChild) onEnd();
      }
    },
    { rootMargin: '300px' },
  );
  const turns = setInterval(() => takeTurns(grid), TURN_MS);
  context.onLeave(() => (seen.disconnect(), clearInterval(turns)));
  return (topics) => {
    keyed(grid, topics, JSON.stringify, (topic) => {
      const panel = topic.columns ? topicPanel(topic, context) : missing(topic);
      seen.observe(panel);
      return panel;
    });
    if (!grid.turn) takeTurns(grid);
  };
}

/** On a wall, shows the next few charts; elsewhere, all of them. */
function takeTurns(grid) {
  const all = [...grid.querySelectorAll('.panel')];
  const isWall = document.documentElement.hasAttribute('data-wall') && all.length > WALL_MAX;
  const turn = isWall ? (grid.turn ?? 0) % Math.ceil(all.length / WALL_MAX) : 0;
  grid.turn = isWall ? turn + 1 : 0;
  all.forEach((panel, i) => (panel.hidden = isWall && Math.floor(i / WALL_MAX) !== turn));
}

function missing({ topic }) {
  const words = `There is no derived topic ${topic}. Its chart appears here once it is declared.`;
  return Object.assign(h('article', { class: 'panel' }, h('header', {}, h('h2', {}, topic)), h('p', {}, words)), {
    see() {},
  });
}

const firstSteps = () =>
  nothing(
    'No topic is derived yet. Declare an aggregation, and its chart appears here by itself.',
    command('streamgauge apply -f examples/orders-per-minute.yaml'),
    h('p', { class: 'quiet' }, 'Or watch a made-up shop first:'),
    command('streamgauge demo'),
  );
