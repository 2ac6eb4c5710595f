// Copies, downloads and shows the whole value of a record. Lists have only its first 4 KiB.

import { reasonOf } from '../dialog.js';
import { download, h, text } from '../dom.js';
import { api, get } from '../live.js';

/** The broker ends a value that it has cut with its size. */
const CUT = /… \(\d+ bytes\)$/;

/**
 * @param {string} topic
 * @param {{ partition: number, offset: number, value: string }} record
 * @param {(value: string) => void} show
 * @returns {HTMLElement}
 */
export function recordTools(topic, { partition, offset, value }, show) {
  const status = h('small', { role: 'status' });
  const isCut = CUT.test(value);

  async function bytes() {
    const record = await get(api(['topics', topic, 'record'], { partition, offset }));
    return Uint8Array.from(atob(record.value), (character) => character.charCodeAt(0));
  }

  async function wholeText() {
    if (!isCut) return value;
    const all = await bytes();
    try {
      return new TextDecoder('utf-8', { fatal: true }).decode(all);
    } catch {
      throw new Error('The value is not text. Download it instead.');
    }
  }

  /** @type {(label: string, act: () => Promise<unknown>) => HTMLElement} */
  const button = (label, act) => h('button', { onclick: () => act().catch((error) => text(status, reasonOf(error))) }, label);
  const copy = async () => (await navigator.clipboard.writeText(await wholeText()), text(status, 'Copied.'));
  return h(
    'div',
    { class: 'actions record-tools' },
    isCut && button('Show all', async () => show(await wholeText())),
    // Browsers have no clipboard for a remote page without TLS.
    navigator.clipboard && button('Copy', copy),
    button('Download', async () => download(`${topic}-${partition}-${offset}`, new Blob([await bytes()]))),
    status,
  );
}
