// Who reads, and does it keep up? Ranked by lag in time: a thousand records are nothing to one topic and an hour to another.

import { windowChart } from '../chart.js';
import { openForm } from '../dialog.js';
import { h, keyed, live, text } from '../dom.js';
import { behind as late, duration, number, plural, short } from '../format.js';
import { api, send } from '../live.js';
import { command, part, quoted } from '../part.js';
import { offered } from '../session.js';
import { leaveDeleted, range, span, zoom } from '../state.js';
import { listAndDetail } from './list.js';
import { resetOffsets } from './offsets.js';

const BEHIND_MS_MAX = 30_000;
const OFFSET_COLUMN = 3;
const COLUMNS = [['Partition'], ['Lag', 'n'], ['Time lag', 'n'], ['Committed', 'n'], ['End', 'n'], ['Member']];

export function groups(main, context) {
  listAndDetail(main, context, {
    view: 'groups',
    title: 'Groups',
    emptyText: 'No groups yet. A group appears with its first member.',
    figure: (g) => (g.unknown_lags ? 'lag unknown' : late(g.behind_ms)),
    warn: (g) => g.unknown_lags > 0 || g.behind_ms > BEHIND_MS_MAX,
    detail: (content, name) =>
      content.append(
        part(context.on, () => api(['groups', name], span()), (node) => group(node, name, context.onLeave), { rows: 8 }),
        command(`streamgauge group describe ${quoted(name)}`),
      ),
  });
}

function group(node, name, onLeave) {
  const title = h('h1', {});
  const answer = h('p', { class: 'answer' });
  const plot = h('div', { class: 'plot wide' });
  const body = h('tbody', {});
  const heads = COLUMNS.map(([name, kind]) => h('th', { class: kind }, name));
  const reset = offered('reset_group', h('button', {}, 'Reset offsets'), { group: name });
  const remove = offered('delete_group', h('button', { onclick: () => deleteGroup(name) }, 'Delete'), { group: name });
  node.append(
    h('header', { class: 'head' }, title, h('div', { class: 'actions' }, reset, remove)),
    answer,
    h('h2', {}, 'Lag, records'),
    plot,
    h('section', { class: 'scroll', tabindex: 0, 'aria-label': 'Partitions' }, h('table', {}, h('thead', {}, h('tr', {}, heads)), body)),
  );
  const chart = windowChart(plot, { format: short, onZoom: zoom, smooth: true });
  onLeave(chart.destroy);
  return (g) => {
    text(title, g.name);
    text(heads[OFFSET_COLUMN], g.type === 'share' ? 'Start offset' : 'Committed');
    reset.onclick = () => resetOffsets(g.name, [...new Set(g.partitions.map((p) => p.topic))]);
    answer.replaceChildren(...explain(g));
    const { from, to } = range();
    const line = { name: 'lag', values: g.lags, open: [] };
    chart.draw({ starts: g.times, open: [], step: 0, groups: [line] }, from, to);
    keyed(body, g.partitions, (p) => `${p.topic}/${p.partition}`, () => live(row(), update));
  };
}

/** @param {string} name */
function deleteGroup(name) {
  const effect = 'This deletes its offsets, so its next members start as a new group. It cannot be undone.';
  openForm({
    title: `Delete ${name}?`,
    content: [h('p', {}, effect), command(`streamgauge group delete ${quoted(name)}`)],
    action: 'Delete the group',
    destroys: true,
    submit: async () => (await send('DELETE', api(['groups', name])), leaveDeleted('groups'), true),
  });
}

const row = () => h('tr', {}, COLUMNS.map(([, kind]) => h('td', { class: kind })));

function update(p) {
  const cells = [
    `${p.topic} ${p.partition}`,
    number(p.lag),
    late(p.behind_ms),
    number(p.committed),
    number(p.end),
    p.members > 1 ? plural(p.members, 'member') : p.member ? `${p.member}, ${p.host}` : 'nobody',
  ];
  cells.forEach((value, i) => text(this.children[i], value));
}

function explain({ type, members, lag, unknown_lags: unknown, behind_ms: behind, trend, partitions }) {
  const topics = [...new Set(partitions.map((p) => p.topic))];
  const isShare = type === 'share';
  const who = plural(members, 'member') + (isShare ? ' in a share group' : '');
  if (unknown)
    return [
      h('b', {}, `The lag is unknown in ${plural(unknown, 'partition')}.`),
      isShare ? ' A broker does not answer, or no member has fetched there yet.' : ' A leader does not answer.',
      ` ${who}${lag ? `, at least ${plural(lag, 'record')} to read` : ''}.`,
    ];
  if (!members)
    return [
      h('b', {}, `This ${isShare ? 'share ' : ''}group has no members.`),
      lag ? ` ${plural(lag, 'record')} of ${topics.join(', ')} wait, the oldest for ${duration(behind)}.` : '',
    ];
  if (lag == null) return [h('b', {}, `${who}.`), isShare ? ' Nothing is assigned yet.' : ' Nothing is committed yet.'];
  if (!lag || (lag < 100 && behind != null && behind <= BEHIND_MS_MAX)) return [h('b', {}, 'It keeps up.'), ` ${who}, ${plural(lag, 'record')} to read.`];
  const rest = ` ${who}, ${plural(lag, 'record')} to read, ${duration(behind)} behind.`;
  if (trend > 1) return [h('b', {}, `It falls behind by ${plural(Math.ceil(trend), 'record')} a second.`), rest];
  if (trend < -0.5) return [h('b', {}, `It catches up, in about ${duration((lag / -trend) * 1000)}.`), rest];
  return [h('b', {}, behind > BEHIND_MS_MAX && trend >= 0 ? 'It does not catch up.' : 'Its lag is steady.'), rest];
}
