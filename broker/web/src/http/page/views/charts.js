// The charts of the overview: one for every derived topic, or those of a dashboard.

import { content, h, text } from '../dom.js';
import { api, get, refresh } from '../live.js';
import { command, nothing, part } from '../part.js';
import { offered } from '../session.js';
import { declareRange, link, place, set } from '../state.js';
import { freeName } from './apply.js';
import { openBoardEditor } from './board-editor.js';
import { takeChoice } from './dashboard.js';
import { panelGrid } from './grid.js';
import { importFile } from './import.js';
import { openStarters, starterOffers } from './starters.js';
import { pickers } from './variables.js';

const SCREENFUL = 12;
const CHARTS_MAX = 50;

export function charts(context) {
  const { params } = place();
  const board = params.get('board');
  return board ? dashboard(context, board) : allTopics(context);
}

/** Panels are made as the reader comes to them: a thousand topics cost what a screenful does. */
function allTopics(context) {
  let limit = SCREENFUL;
  let drawn = [];
  const grid = panelGrid({ onEnd: () => ((limit += SCREENFUL), refresh()) });
  context.onLeave(grid.stop);
  /** The charts with the columns that are on screen. */
  const asSet = () => drawn.slice(0, CHARTS_MAX).map((chart, i) => ({ ...chart, column: grid.node.children[i].column() }));
  const below = h(
    'p',
    { class: 'below actions' },
    offered('alter_cluster', h('button', { onclick: () => create(asSet()) }, 'Make a dashboard of these')),
    offered('alter_cluster', h('button', { onclick: () => create([]) }, 'New dashboard')),
    offered('create_topics', h('button', { onclick: openStarters }, 'Starters')),
    wallButton(),
  );
  return part(
    context.on,
    () => api(['derived'], { limit }),
    (node) => {
      node.append(grid.node, below);
      return ({ items }) => {
        drawn = items.filter((topic) => topic.columns.length).map((derived) => ({ topic: derived.topic, derived }));
        below.hidden = !drawn.length;
        content(grid.node, !drawn.length, (isEmpty) => (isEmpty ? firstSteps() : []));
        grid.draw(drawn);
      };
    },
    { rows: 4, className: 'chart-part' },
  );
}

const wallButton = () => h('button', { title: 'Escape ends it  W', onclick: () => set({ wall: 1 }, false) }, 'Wall display');

async function create(charts) {
  // Saving reports it if the dashboards cannot be read.
  const { items } = await get(api(['dashboards'])).catch(() => ({ items: [] }));
  const name = freeName('my-dashboard', items.map((item) => item.name));
  openBoardEditor({ name, title: 'My dashboard', variables: [], charts });
}

function dashboard(context, name) {
  const grid = panelGrid({ isBoard: true });
  context.onLeave(grid.stop);
  context.onLeave(() => declareRange(null));
  const variables = pickers(name, context);
  const title = h('h2', { class: 'wall-title' });
  const about = h('p', { class: 'quiet' });
  return part(
    context.on,
    api(['dashboards', name]),
    (node) => {
      let shown = null;
      const edit = offered('alter_cluster', h('button', { onclick: () => openBoardEditor(shown) }, 'Change'));
      node.append(
        h('div', { class: 'board-head' }, title, variables.node, about, h('div', { class: 'actions' }, wallButton(), edit)),
        grid.node,
        command(`streamgauge dashboard show ${name}`),
      );
      return (board) => {
        const isNew = JSON.stringify(shown?.range ?? null) !== JSON.stringify(board.range ?? null);
        shown = board;
        declareRange(board.range);
        // The bar and the charts follow the new range.
        if (isNew) set(board.range && takeChoice(name) ? { range: null, from: null, to: null } : {});
        text(title, board.title ?? name);
        text(about, board.description ?? '');
        variables.update(board.variables);
        grid.draw(board.charts, board.variables);
      };
    },
    { rows: 4, className: 'chart-part' },
  );
}

const firstSteps = () =>
  nothing(
    'No jobs yet. Start with the dashboard and alerts for a common source:',
    starterOffers(),
    h('p', { class: 'quiet' }, 'Or query a topic and save the query as a job, and its chart appears here.'),
    h(
      'p',
      { class: 'actions' },
      offered('create_topics', h('button', { onclick: () => importFile('') }, 'Import a file')),
      h('a', { href: link('query') }, 'Write a query'),
    ),
    h('p', { class: 'quiet' }, 'Or watch a simulated shop first:'),
    command('streamgauge demo'),
  );
