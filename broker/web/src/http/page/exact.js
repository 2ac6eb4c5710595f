// JSON whose numbers keep their source text. JavaScript would round long integers and decimals.

export class Numeral {
  /** @param {string} text */
  constructor(text) {
    this.text = text;
  }
}

/** @typedef {null | boolean | string | Numeral | object} Value */

/**
 * @param {string} json
 * @returns {any} The value, with a `Numeral` for each number.
 */
export function parseExactly(json) {
  /** @type {(key: string, value: unknown, context?: { source?: string }) => unknown} */
  const revive = (_, value, context) => {
    if (typeof value !== 'number') return value;
    // Older browsers do not provide the source.
    const isRounded = Number.isInteger(value) && !Number.isSafeInteger(value);
    return new Numeral(context?.source ?? `${isRounded ? '≈' : ''}${value}`);
  };
  return JSON.parse(json, revive);
}

/**
 * @param {Value} value
 * @returns {string} A string as it is, and any other value as JSON.
 */
export const textOf = (value) => (typeof value === 'string' ? value : jsonOf(value));

/**
 * @param {Value} value
 * @returns {string}
 */
function jsonOf(value) {
  if (value instanceof Numeral) return value.text;
  if (Array.isArray(value)) return `[${value.map(jsonOf).join(',')}]`;
  if (value === null || typeof value !== 'object') return JSON.stringify(value);
  const members = Object.entries(value).map(([key, v]) => `${JSON.stringify(key)}:${jsonOf(v)}`);
  return `{${members.join(',')}}`;
}

/**
 * @param {Value} value
 * @returns {?number} The nearest number, for a chart.
 */
export const numberOf = (value) =>
  value instanceof Numeral ? Number(value.text.replace('≈', '')) : null;
