// Resets the committed offsets of a consumer group, or a share group's start offsets, after a dry run.

import { labelled, openForm, select } from '../dialog.js';
import { h } from '../dom.js';
import { number, plural } from '../format.js';
import { api, post, send } from '../live.js';
import { command, quoted } from '../part.js';

/** @typedef {{ topic: string, partition: number, committed: ?number, new: number }} Move */

/** @type {[string, string][]} */
const TARGETS = [
  ['earliest', 'The earliest offset'],
  ['latest', 'The latest offset'],
  ['offset', 'An offset'],
  ['time', 'A time'],
];

/**
 * @param {string} group
 * @param {string[]} topics Those for which the group has offsets.
 */
export function resetOffsets(group, topics) {
  let isReviewed = false;
  const target = select(TARGETS);
  const topic = select([
    ['', 'All topics'],
    ...topics.map((name) => /** @type {[string, string]} */ ([name, name])),
  ]);
  const offset = h('input', { inputmode: 'numeric', pattern: '[0-9]+', required: true });
  const time = h('input', { type: 'datetime-local', step: 1, required: true });
  const partition = h('input', { type: 'number', min: 0, placeholder: 'All' });
  const controls = [
    labelled('Topic', topic),
    labelled('Partition', partition),
    labelled('Reset to', target),
    labelled('Offset', offset),
    labelled('Local time', time),
  ];
  const preview = h('div', { class: 'notes', role: 'status' });
  const form = openForm({
    title: `Reset the offsets of ${group}`,
    content: [h('div', { class: 'fields', oninput: reset }, controls), preview],
    action: 'Dry run',
    submit,
  });

  function reset() {
    for (const [name, input] of Object.entries({ offset, time }))
      input.disabled = input.parentElement.hidden = target.value !== name;
    partition.disabled = partition.parentElement.hidden = !topic.value && topics.length > 1;
    isReviewed = false;
    preview.replaceChildren();
    form.label('Dry run');
  }

  function request() {
    const instant = time.value && new Date(time.value).toISOString();
    const to = { offset: offset.value, time: instant }[target.value] ?? target.value;
    // Without topics, the broker would leave out the partitions that have no committed offset.
    const only = !partition.disabled && partition.value ? partition.valueAsNumber : undefined;
    return { to, topics: topic.value ? [topic.value] : topics, partition: only };
  }

  async function submit() {
    const address = api(['groups', group, 'offsets']);
    const body = request();
    if (isReviewed) {
      await send('POST', address, body);
      return true;
    }
    const { partitions } = await post(address, { ...body, dry_run: true });
    if (JSON.stringify(body) !== JSON.stringify(request())) return false;
    const named = body.topics.map((name) => ` --topic ${quoted(name)}`).join('');
    const only = body.partition == null ? named : `${named} --partition ${body.partition}`;
    preview.replaceChildren(
      ...describe(partitions),
      command(`streamgauge group reset-offsets ${quoted(group)} --to ${body.to}${only}`),
    );
    isReviewed = true;
    form.label('Reset the offsets');
    return false;
  }

  reset();
}

/**
 * @param {Move[]} moves
 * @returns {HTMLElement[]}
 */
function describe(moves) {
  const steps = moves.map((move) => move.new - (move.committed ?? move.new));
  const total = (/** @type {number} */ sign) =>
    steps.reduce((sum, step) => sum + Math.max(0, step * sign), 0);
  const effects = [
    total(-1) && `read ${plural(total(-1), 'offset')} again`,
    total(1) && `skip ${plural(total(1), 'offset')}`,
  ].filter(Boolean);
  const fresh = moves.filter(({ committed }) => committed == null).length;
  const cells = (/** @type {string} */ tag, /** @type {string[]} */ texts) =>
    h(
      'tr',
      {},
      texts.map((text, i) => h(tag, { class: i ? 'n' : null }, text)),
    );
  const rows = moves.map((move) =>
    cells('td', [`${move.topic} ${move.partition}`, number(move.committed), number(move.new)]),
  );
  const table = h(
    'table',
    {},
    h('thead', {}, cells('th', ['Partition', 'Committed', 'New'])),
    h('tbody', {}, rows),
  );
  return [
    h(
      'p',
      {},
      h(
        'b',
        {},
        effects.length
          ? `The group would ${effects.join(' and ')}.`
          : 'No committed offset would move.',
      ),
      fresh > 0 && ` ${plural(fresh, 'partition')} would get a first offset.`,
    ),
    h('section', { class: 'scroll', tabindex: 0, 'aria-label': 'Offsets' }, table),
  ];
}
