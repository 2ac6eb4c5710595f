// What is in a topic, as it comes.

import { h, text } from '../dom.js';
import { bytes, duration, number, plural, rate, second } from '../format.js';
import { api, get, refresh, renew } from '../live.js';
import { command, part, quoted } from '../part.js';
import { link } from '../state.js';
import { listAndDetail } from './list.js';
import { topicPanel } from './panel.js';
import { recordTable } from './records.js';
import { currentRows } from './rows.js';

export function topics(main, context) {
  listAndDetail(main, context, {
    view: 'topics',
    title: 'Topics',
    emptyText: 'No topic yet. Kafka’s tools can create one, or: streamgauge topic create orders',
    figure: (t) => rate(t.per_second),
    detail(content, name) {
      let filter = '';
      const search = h('input', {
        type: 'search',
        placeholder: 'Show only records with this text',
        'aria-label': 'Search records',
        oninput: (e) => ((filter = e.target.value), refresh()),
      });
      const chart = h('div', {});
      const rows = h('div', {});
      content.append(
        part(context.on, api(['topics', name]), (node) => head(node, chart, rows, context), { rows: 2 }),
        chart,
        rows,
        h('div', { class: 'tail-head' }, h('h2', {}, 'Newest records'), search),
        part(context.on, () => api(['topics', name, 'tail'], { filter }), (node) => tail(node, () => filter), {
          rows: 8,
        }),
        command(`streamgauge consume ${quoted(name)}`),
      );
    },
  });
}

function head(node, chart, rows, context) {
  const title = h('h1', {});
  const description = h('p', { class: 'quiet' });
  const figures = h('dl', { class: 'figures' });
  node.append(title, description, figures);
  let hasAsked = false;
  return (t) => {
    text(title, t.name);
    text(description, t.description ?? '');
    const values = {
      records: rate(t.per_second),
      partitions: t.partitions,
      replicas: t.replicas,
      size: bytes(t.bytes),
      kept: kept(t),
    };
    figures.replaceChildren(
      ...Object.entries(values).map(([key, value]) => figure(key, String(value))),
      ...(t.source ? [figure('derived from', h('a', { href: link('topics', t.source) }, t.source))] : []),
    );
    if (t.has_rows && !rows.firstChild) rows.append(currentRows(t.name, context));
    if (t.source && !hasAsked) {
      hasAsked = true;
      get(api(['derived'], { filter: t.name }))
        .then(({ items }) => {
          const topic = items.find((known) => known.topic === t.name);
          if (topic?.columns.length && node.isConnected)
            chart.append(topicPanel(topic, context, { isAlone: true }));
        })
        .catch(() => (hasAsked = false));
    }
  };
}

const figure = (name, value) => h('div', {}, h('dt', {}, name), h('dd', {}, value));

function kept({ retention_ms, is_compacted }) {
  if (is_compacted) return retention_ms < 0 ? 'newest of each key' : `newest of each key, ${duration(retention_ms)}`;
  return retention_ms < 0 ? 'for ever' : duration(retention_ms);
}

/** Holds still while the reader has scrolled down or selected something; says what came meanwhile. */
function tail(node, filterOf) {
  const note = h('p', { class: 'quiet' });
  const table = recordTable([]);
  const scroller = h('div', { class: 'scroll tail', tabindex: 0 }, table);
  const fresh = h('button', { class: 'fresh', hidden: true, onclick: () => ((scroller.scrollTop = 0), renew()) });
  node.append(note, fresh, scroller);
  let shown = [];
  let filter = '';
  return (answer) => {
    const { records } = answer;
    const isSame = filter === filterOf();
    const isRead =
      scroller.scrollTop > 8 || (!getSelection().isCollapsed && scroller.contains(getSelection().anchorNode));
    const still = isRead && isSame && shown.length > 0;
    filter = filterOf();
    const newer = records.findIndex((r) => r.time_ms <= shown[0]?.time_ms);
    fresh.hidden = !still || !newer;
    if (still) {
      const count = newer < 0 ? `${records.length} or more` : number(newer);
      return text(fresh, `${count} new above`);
    }
    shown = records;
    table.update(records);
    text(note, explain(answer, filter));
  };
}

function explain({ records, searched, searched_since_ms: since }, filter) {
  if (!filter) {
    const span = records.length ? records[0].time_ms - records.at(-1).time_ms : Infinity;
    if (!records.length) return 'There are no records here.';
    return span < 1000 ? 'They come faster than one can read: these are the newest of each second.' : '';
  }
  const among = `among the newest ${plural(searched, 'record')}`;
  const going = since ? `, back to ${second(since)}; the search goes on` : '';
  return records.length ? `Found ${among}${going}.` : `No record has this text ${among}${going}.`;
}
