// The starter folders of `streamgauge init`, which the overview offers.

import { openForm, reasonOf } from '../dialog.js';
import { h } from '../dom.js';
import { api, get, post, send } from '../live.js';
import { command, quoted } from '../part.js';
import { fetched } from '../request.js';
import { offered } from '../session.js';
import { link, onAddress, parameter, set } from '../state.js';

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

export function openStarters() {
  openForm({ title: 'Starters', content: [starterOffers()], dismissal: 'Close' });
}

/** @param {string} name */
function open(name) {
  const address = api(['starters', name]);
  /** @param {Starter} starter */
  const show = ({ files, jobs }) => [
    h('p', {}, `This creates the topics, the ${jobs.length} jobs and the dashboards of these files. The next step shows how to send data.`),
    h('p', { class: 'quiet' }, 'Alerts appear on this page. To be notified too, start the broker with the receivers file.'),
    ...files.map(({ path, text }) => h('details', { class: 'starter-file' }, h('summary', {}, path), h('pre', { class: 'source', tabindex: 0 }, text.trimEnd()))),
  ];
  openForm({
    title: `Start with ${name}`,
    content: [fetched(address, show).node],
    action: 'Apply',
    isWide: true,
    async submit() {
      /** @type {Starter} */
      const starter = await get(address);
      await apply(starter);
      location.hash = link('overview', undefined, { board: starter.dashboards[0]?.name ?? null, starter: name });
      return true;
    },
  });
}

/**
 * How to send data to the starter that the address names.
 * @param {{ onLeave: Function }} context
 * @returns {HTMLElement}
 */
export function nextStep(context) {
  const node = h('section', { class: 'next-step', 'aria-label': 'Next step' });
  /** @param {string} name */
  async function show(name) {
    const line = await senderCommand(name);
    if (name !== parameter('starter')) return;
    node.replaceChildren(
      h('header', {}, h('h2', {}, 'The jobs are running. Now send data'), h('button', { onclick: () => set({ starter: null }) }, 'Done')),
      command(line),
      h('p', { class: 'quiet' }, 'A chart gets its first value when a window closes, about a minute after the first record.'),
    );
  }
  let shown = '';
  onAddress(context, () => {
    const name = parameter('starter');
    node.hidden = !name;
    if (name && name !== shown) show(name).catch((error) => node.replaceChildren(`Not available: ${reasonOf(error)}.`));
    shown = name;
  });
  return node;
}

/**
 * Writes the starter's folder, puts this broker's addresses into its settings, and starts its sender.
 * @param {string} name
 * @returns {Promise<string>}
 */
async function senderCommand(name) {
  /** @type {[Starter, { host: string }[]]} */
  const [{ files, sender }, brokers] = await Promise.all([get(api(['starters', name])), get(api(['brokers'])).catch(() => [])]);
  const addresses = [
    ['(http://)?localhost:9644', new URL('.', location.href).href.slice(0, -1)],
    ['localhost:9092', brokers[0]?.host],
  ];
  const edits = addresses.flatMap(([usual, own]) => {
    if (!own || new RegExp(`^${usual}$`).test(own.replace('127.0.0.1', 'localhost'))) return [];
    const named = files.filter(({ path, text }) => path.startsWith('settings/') && new RegExp(`^[^#\\n]*${usual}`, 'm').test(text));
    return named.map(({ path }) => `sed -E -i.orig ${quoted(`s#${usual}#${own}#`)} ${name}/${path}`);
  });
  return [`streamgauge init ${name}`, ...edits, sender].join(' && ');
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
}
