// The choice of the record format in the query view.

import { select } from '../dialog.js';
import { h, text } from '../dom.js';

/** @type {[string, string][]} */
const FORMATS = [
  ['', 'Detect format'],
  ['json', 'JSON'],
  ['csv', 'CSV'],
  ['access_log', 'Access log'],
  ['logfmt', 'logfmt'],
  ['influx', 'Line protocol'],
  ['syslog', 'Syslog'],
  ['cri', 'CRI'],
  ['regex', 'Regular expression'],
  ['connect_json', 'Connect JSON'],
  ['avro', 'Avro'],
  ['protobuf', 'Protobuf'],
  ['json_schema', 'JSON Schema'],
  ['text', 'Text'],
  ['long', 'Long'],
  ['integer', 'Integer'],
  ['double', 'Double'],
];

/**
 * The formats that need more than a name, each with an example to edit.
 * @type {Record<string, string | undefined>}
 */
const EXAMPLES = {
  csv: '{ csv: [name, amount: number] }',
  regex: String.raw`{ regex: '^(?<level>\S+) (?<message>.*)' }`,
};

/**
 * The name of a format, without its columns or its pattern.
 * @param {string} format
 * @returns {string}
 */
export const kindOf = (format) =>
  format.startsWith('{') ? (/[{,]\s*regex\s*:/.test(format) ? 'regex' : 'csv') : format;

/**
 * @typedef {object} FormatPicker
 * @property {HTMLElement} choice
 * @property {HTMLElement} details The text of a format with columns or a pattern.
 * @property {() => string} value As a declaration spells it. An empty format is detected.
 * @property {(format: string) => void} set
 * @property {(format: string) => void} showDetected
 */

/**
 * @param {() => void} onChange
 * @returns {FormatPicker}
 */
export function formatPicker(onChange) {
  let detected = '';
  const choice = select(FORMATS, { 'aria-label': 'Record format', onchange: choose });
  const details = h('input', {
    class: 'format-details',
    'aria-label': 'Columns or pattern',
    spellcheck: 'false',
    onchange: onChange,
  });

  /** @param {string} format */
  function set(format) {
    choice.value = kindOf(format);
    details.value = format;
    details.hidden = !EXAMPLES[choice.value];
  }

  function choose() {
    const kind = choice.value;
    set(kind === kindOf(detected) ? detected : (EXAMPLES[kind] ?? kind));
    onChange();
  }

  return {
    choice,
    details,
    set,
    value: () => details.value.trim(),
    showDetected(format) {
      detected = format;
      const label = format && FORMATS.find(([name]) => name === kindOf(format))?.[1];
      text(choice.options[0], label ? `Detected: ${label}` : FORMATS[0][1]);
    },
  };
}
