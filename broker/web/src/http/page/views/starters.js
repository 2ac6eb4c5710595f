// The starter folders of `streamgauge init`, which the empty overview offers.

import { openForm } from '../dialog.js';
import { h } from '../dom.js';
import { api, get, post, send } from '../live.js';
import { command } from '../part.js';
import { fetched } from '../request.js';
import { offered } from '../session.js';
import { link } from '../state.js';

/**
 * @typedef {object} Starter
 * @property {{ path: string, text: string }[]} files
 * @property {string} sender The command that starts the sender.
 * @property {{ name: string }[]} topics
 * @property {string[]} jobs
 * @property {{ name: string, declaration: string }[]} dashboards
 */

/** @returns {HTMLElement} */
export function starterOffers() {
  /** @param {{ name: string, description: string }} starter */
  const offer = ({ name, description }) =>
    h('li', {}, offered('create_topics', h('button', { onclick: () => open(name) }, name)), h('span', { class: 'quiet' }, description));
  return fetched(api(['starters']), ({ items }) => [h('ul', { class: 'starters' }, items.map(offer))]).node;
}

/** @param {string} name */
function open(name) {
  const address = api(['starters', name]);
  /** @param {Starter} starter */
  const show = ({ files, sender, jobs }) => [
    h('p', {}, `This creates the topics, the ${jobs.length} jobs and the dashboards of these files. To send data, write them to a folder and start the sender:`),
    command(`streamgauge init ${name} && ${sender}`),
    h('p', { class: 'quiet' }, 'Alerts appear on this page. To be notified too, start the broker with the receivers file.'),
    ...files.map(({ path, text }) => h('details', { class: 'starter-file' }, h('summary', {}, path), h('pre', { class: 'source', tabindex: 0 }, text.trimEnd()))),
  ];
  openForm({
    title: `Start with ${name}`,
    content: [fetched(address, show).node],
    action: 'Apply',
    isWide: true,
    submit: async () => (await apply(await get(address)), true),
  });
}

/** @param {Starter} starter */
async function apply({ topics, jobs, dashboards }) {
  const declaration = jobs.map((text) => text.replace(/^---\n/, '')).join('\n---\n');
  for (const topic of topics) {
    // The sender may have created it.
    const { items } = await get(api(['topics'], { filter: topic.name }));
    if (!items.some((/** @type {{ name: string }} */ it) => it.name === topic.name)) await send('POST', api(['topics']), topic);
  }
  /** @type {{ jobs: import('./apply.js').Applied[] }} */
  const planned = await post(api(['jobs']), { declaration, dry_run: true });
  const changed = planned.jobs.find(({ done }) => done === 'changed');
  if (changed) throw new Error(`A job ${changed.topic} exists, and is not replaced.`);
  await send('POST', api(['jobs']), { declaration });
  /** @type {{ items: { name: string }[] }} */
  const { items } = await get(api(['dashboards']));
  for (const { name, declaration } of dashboards) {
    if (!items.some((it) => it.name === name)) await send('POST', api(['dashboards']), { declaration });
  }
  location.hash = link('overview', undefined, { board: dashboards[0].name });
}
