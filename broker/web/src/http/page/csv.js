// CSV downloads: RFC 4180 in UTF-8, with the byte order mark by which spreadsheets recognize that.

import { download, h, icon } from './dom.js';
import { Numeral, textOf } from './exact.js';

/** @typedef {import('./exact.js').Value | number | undefined} Cell */

/** A spreadsheet evaluates a text that begins like this, even in quotes. */
const FORMULA = /^(?:[\t\r\n]|[\s\p{C}]*[=+\-@＝＋－＠])/u;

/**
 * @param {string} name The file's name, without its extension.
 * @param {() => Cell[][]} rows The header first.
 * @param {string} [label] Beside the icon.
 * @returns {HTMLElement}
 */
export function csvButton(name, rows, label) {
  const onclick = () => download(`${name}.csv`, new Blob([csv(rows())], { type: 'text/csv' }));
  const title = `Download ${name} as CSV`;
  const props = { class: 'plain download', title, 'aria-label': title, onclick };
  return h('button', props, icon('download'), label && ` ${label}`);
}

/** @type {(rows: Cell[][]) => string} */
const csv = (rows) => `\ufeff${rows.map((row) => `${row.map(field).join(',')}\r\n`).join('')}`;

/**
 * Only text has quotes, so a reader can tell `"7"` from `7`, and an empty text from NULL.
 * @param {Cell} cell
 * @returns {string}
 */
function field(cell) {
  if (cell == null) return '';
  if (cell instanceof Numeral) return cell.text;
  if (typeof cell === 'number' || typeof cell === 'boolean') return String(cell);
  const text = textOf(cell);
  return `"${FORMULA.test(text) ? "'" : ''}${text.replaceAll('"', '""')}"`;
}
