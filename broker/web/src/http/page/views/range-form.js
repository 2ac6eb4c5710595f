// The dialog for a typed time range.

import { labelled, openForm } from '../dialog.js';
import { h } from '../dom.js';
import { now } from '../live.js';
import { range, setRange, zoom } from '../state.js';
import { ago, durationText, localText, localTime } from '../times.js';

const EXAMPLES = 'now, now-90m, 14:30, 2026-03-02 14:30 or 2026-03-02T14:30Z';

export function openRangeForm() {
  const { from, to, seconds } = range();
  const texts = seconds
    ? [`now-${durationText(seconds * 1000)}`, 'now']
    : [from, to].map((time) => localText(time).replace('T', ' '));
  const inputs = texts.map((value) =>
    h('input', { value, required: true, autocapitalize: 'off', spellcheck: 'false' }),
  );
  const { timeZone } = Intl.DateTimeFormat().resolvedOptions();
  openForm({
    title: 'Time range',
    action: 'Show',
    content: [
      h('div', { class: 'fields' }, labelled('From', inputs[0]), labelled('To', inputs[1])),
      h('p', { class: 'quiet' }, `Such as ${EXAMPLES}. Times without a zone are in ${timeZone}.`),
    ],
    async submit() {
      select(inputs[0].value.trim(), inputs[1].value.trim());
      return true;
    },
  });
  inputs[0].select();
}

/**
 * A range from some time ago until now stays live. Any other is fixed.
 * @param {string} start
 * @param {string} end
 */
function select(start, end) {
  const present = now();
  const [from, to] = [start, end].map((typed) => {
    const time = ago(typed) >= 0 ? present - ago(typed) : localTime(typed);
    if (Number.isNaN(time)) throw new Error(`“${typed}” is not a time. Write ${EXAMPLES}.`);
    return time;
  });
  if (from <= 0) throw new Error('The range must begin after January 1, 1970.');
  if (to <= from) throw new Error('From must be earlier than To.');
  if (ago(start) > 0 && ago(end) === 0) setRange(Math.ceil(ago(start) / 1000));
  else zoom(from, to);
}
