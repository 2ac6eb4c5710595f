// Lexical helpers for SQL: colours, completion, locating fields, and adding a window. Only the
// broker parses.

/**
 * @typedef {object} Token
 * @property {'comment' | 'string' | 'name' | 'other'} kind A name includes its path, as in a.b[1].
 * @property {string} text
 * @property {number} start
 * @property {number} end
 * @property {number} depth The number of parentheses around it.
 */

/** @typedef {{ start: number, end: number, options: Option[] }} Completion */
/** @typedef {{ text: string, kind: string }} Option */

const PART = String.raw`(?:[\p{L}_$][\p{L}\p{N}_$]*|"[^"\n]*"|\x60[^\x60\n]*\x60)`;
const TOKEN = new RegExp(
  String.raw`(?<comment>--.*|//(?<=(?:^|[\n,;(])[ \t]*//).*|/\*[^]*?(?:\*/|$))` +
    String.raw`|(?<string>'(?:[^']|'')*'?)` +
    String.raw`|(?<name>${PART}(?:\.${PART}?|\[(?:\d+|'[^']*')\])*|["\x60][\w.-]*)|\d[\w.]*|\S`,
  'gu',
);

const KEYWORDS = [
  ...['SELECT', 'DISTINCT', 'FROM', 'WHERE', 'GROUP BY', 'HAVING', 'ORDER BY', 'DESC', 'LIMIT'],
  ...['JOIN', 'AND', 'OR', 'NOT', 'NULL', 'LIKE', 'BETWEEN', 'CASE', 'WHEN', 'THEN', 'ELSE', 'END'],
  ...['AS', 'ON', 'IN', 'IS', 'INTERVAL', 'SECOND', 'MINUTE', 'HOUR', 'DAY'],
];
const FUNCTIONS = ['count(*)', 'sum(', 'avg(', 'min(', 'max(', 'TUMBLE(', 'HOP(', 'SESSION('];
const METADATA = ['_timestamp', '_partition', '_offset', '_key'];
const RESERVED = new Set([
  ...KEYWORDS.flatMap((words) => words.split(' ')),
  ...['ALL', 'FALSE', 'LATERAL', 'TABLE', 'TRUE', 'UNION', 'UNNEST', 'USER', 'VALUES', 'WITH'],
]);
const AGGREGATE =
  /^(count|sum|avg|m(in|ax)(_by)?|(first|last)_value|(approx|stddev|var|percentile)\w*|median|listagg|array_agg)$/i;
const OPTIONS_MAX = 8;

/**
 * @param {string} sql
 * @returns {Token[]}
 */
function tokens(sql) {
  let depth = 0;
  return [...sql.matchAll(TOKEN)].map(({ 0: text, index: start, groups }) => {
    const kind = /** @type {const} */ (['comment', 'string', 'name']).find(
      (name) => groups?.[name],
    );
    if (text === ')') depth--;
    const token = {
      kind: kind ?? /** @type {const} */ ('other'),
      text,
      start,
      end: start + text.length,
      depth,
    };
    if (text === '(') depth++;
    return token;
  });
}

/** Words that are coloured beside the reserved ones. */
const OTHER_KEYWORDS = new Set([
  ...['ASC', 'CAST', 'CREATE', 'CROSS', 'DESCRIPTOR', 'EXCEPT', 'EXISTS', 'FILTER', 'FULL', 'INNER'],
  ...['INSERT', 'INTERSECT', 'INTO', 'LEFT', 'OUTER', 'OVER', 'PARTITION', 'QUALIFY', 'RIGHT', 'USING'],
]);

/**
 * The parts of a statement that the editor colours.
 * @param {string} sql
 * @returns {{ start: number, end: number, kind: string }[]}
 */
export function highlight(sql) {
  return tokens(sql).flatMap(({ kind, text, start, end }) => {
    const word = text.toUpperCase();
    if (kind === 'comment') return [{ start, end, kind }];
    if (kind === 'string' || /^\d/.test(text)) return [{ start, end, kind: 'literal' }];
    return RESERVED.has(word) || OTHER_KEYWORDS.has(word) ? [{ start, end, kind: 'keyword' }] : [];
  });
}

const unquoted = (/** @type {string} */ name) => name.replace(/["`]/g, '');
const precedesTopic = (/** @type {Token | undefined} */ token) =>
  /^(from|join|table)$/i.test(token?.text ?? '');

/**
 * The name of a topic or a column, quoted if SQL needs that.
 * @param {string} name
 * @returns {string}
 */
export const identifier = (name) =>
  /^[a-z_]\w*$/i.test(name) && !RESERVED.has(name.toUpperCase())
    ? name
    : `"${name.replaceAll('"', '""')}"`;

/**
 * @param {string} topic
 * @returns {string}
 */
export const firstQuery = (topic) => `SELECT * FROM ${identifier(topic)} LIMIT 100`;

/**
 * The names that may be topics. It also works on a statement that is not valid yet.
 * @param {string} sql
 * @returns {string[]}
 */
export function sourcesOf(sql) {
  const names = tokens(sql).filter(
    (token, i, all) => token.kind === 'name' && precedesTopic(all[i - 1]),
  );
  return names.map(({ text }) => unquoted(text));
}

/**
 * The query for the records that have a value in a column of a statement's result.
 * @param {string} sql
 * @param {string} column
 * @returns {((literal: string) => string) | null} Null unless the column is a field of the only topic.
 */
export function recordsWith(sql, column) {
  const all = tokens(sql).filter(({ kind }) => kind !== 'comment');
  // The statements before the last one declare its tables.
  const start = all.slice(0, -1).findLastIndex(({ text }) => text === ';') + 1;
  const last = all.slice(start);
  const [topic, ...others] = last.filter((token, i) => token.kind === 'name' && /^(from|join)$/i.test(last[i - 1]?.text ?? ''));
  const isListed = (/** @type {Token} */ token, /** @type {number} */ i) =>
    /^(select|distinct|,)$/i.test(last[i - 1]?.text ?? '') && /^(from|,)$/i.test(last[i + 1]?.text ?? '') && !token.depth;
  const field = last.find((token, i) => isListed(token, i) && unquoted(token.text) === column)?.text;
  const isAlias = last.some(({ text }, i) => unquoted(text) === column && /^as$/i.test(last[i - 1]?.text ?? ''));
  const hasAll = last.some((token, i) => token.text === '*' && isListed(token, i));
  if (!topic || topic.depth || others.length || /^(with|table)$/i.test(last[0].text) || topic.text.toUpperCase() === 'TABLE') return null;
  if (!field && (!hasAll || isAlias)) return null;
  const head = `${sql.slice(0, last[0].start)}SELECT * FROM ${topic.text} WHERE ${field ?? identifier(column)}`;
  return (literal) => `${head} = ${literal} LIMIT 1000`;
}

/**
 * Where a statement uses a field, with or without the name of its table.
 * @param {string} sql
 * @param {string} path
 * @returns {Token[]}
 */
export function usesOf(sql, path) {
  const wanted = unquoted(path);
  const isUse = (/** @type {string} */ name) =>
    name === wanted || name.replace(/^\w+\./, '') === wanted;
  return tokens(sql).filter(({ kind, text }) => kind === 'name' && isUse(unquoted(text)));
}

/**
 * What can replace the word at the caret. Without a word, it offers only topics, unless `isAsked`.
 * @param {string} sql
 * @param {number} caret
 * @param {{ topics: string[], fields: Option[], isAsked: boolean }} context
 * @returns {Completion}
 */
export function complete(sql, caret, { topics, fields, isAsked }) {
  const all = tokens(sql);
  const word = all.find((t) => t.start < caret && caret <= t.end && !/^[(,=<>+*/-]$/.test(t.text));
  const { start, end } = word ?? { start: caret, end: caret };
  const previous = all.findLast((token) => token.end <= start);
  const isTopic = precedesTopic(previous);
  const isAlias = /^as$/i.test(previous?.text ?? '');
  if (word ? word.kind !== 'name' || isAlias : !isAsked && !isTopic)
    return { start, end, options: [] };

  const of = (/** @type {string} */ kind, /** @type {string[]} */ texts) =>
    texts.map((text) => ({ text, kind }));
  // After the name or the alias of a table, the fields are offered with it.
  const tables = all.filter((_, i) => precedesTopic(all[i - 1]) || precedesTopic(all[i - (/^as$/i.test(all[i - 1]?.text ?? '') ? 3 : 2)]));
  const table = tables.find(({ text }) => word?.text.startsWith(`${text}.`));
  const known = isTopic
    ? of('topic', topics.map(identifier))
    : [
        ...fields.map(({ text, kind }) => ({ text: table ? `${table.text}.${text}` : text, kind })),
        ...of('metadata', METADATA),
        ...of('function', FUNCTIONS),
        ...of('keyword', KEYWORDS),
      ];
  const folded = (/** @type {string} */ text) => unquoted(text).toLowerCase();
  const typed = folded(sql.slice(start, caret));
  const isComplete = (/** @type {Option} */ { text, kind }) =>
    text === word?.text || (kind === 'keyword' && folded(text) === typed);
  if (!isAsked && known.some(isComplete)) return { start, end, options: [] };
  const options = [
    ...known.filter(({ text }) => folded(text).startsWith(typed)),
    ...known.filter(({ text }) => typed && folded(text).includes(`.${typed}`)),
  ];
  return { start, end, options: [...new Set(options)].slice(0, OPTIONS_MAX) };
}

/**
 * The statement with a tumbling window, or null if it is not one plain SELECT. A statement without
 * aggregates counts its records. ORDER BY and LIMIT are dropped, because they would cut off windows.
 * @param {string} sql
 * @param {string} time The event-time field.
 * @param {string} unit The size of the window, such as MINUTE.
 * @returns {?string}
 */
export function withWindow(sql, time, unit) {
  const all = tokens(sql).filter(({ kind }) => kind !== 'comment');
  const find = (/** @type {RegExp} */ word) =>
    all.findIndex((t) => t.depth === 0 && word.test(t.text));
  const isCall = (/** @type {RegExp} */ name) =>
    all.some((t, i) => name.test(t.text) && all[i + 1]?.text === '(');
  const from = find(/^from$/i);
  const isPlain =
    find(/^select$/i) === 0 &&
    from > 1 &&
    all[from + 1]?.kind === 'name' &&
    find(/^(union|except|intersect|join|over|qualify|match_recognize|distinct)$/i) < 0 &&
    !isCall(/^(tumble|hop|session|cumulate)$/i);
  if (!isPlain) return null;

  const indexOr = (/** @type {number} */ index, /** @type {number} */ other) =>
    index > from ? index : other;
  const end = indexOr(find(/^(order|limit|;)$/i), all.length);
  const having = indexOr(find(/^having$/i), end);
  const between = (/** @type {number} */ a, /** @type {number} */ b) =>
    sql.slice(all[a].start, all[b - 1].end);
  const isGrouped = find(/^group$/i) > from;
  const columns = between(0, from);
  const counted = isGrouped ? `${columns}, count(*) AS records` : 'SELECT count(*) AS records';
  const window = `TUMBLE(${time}, INTERVAL '1' ${unit})`;
  return [
    isCall(AGGREGATE) ? columns : counted,
    between(from, having) + (isGrouped ? `, ${window}` : `\nGROUP BY ${window}`),
    ...(having < end ? [between(having, end)] : []),
  ].join('\n');
}
