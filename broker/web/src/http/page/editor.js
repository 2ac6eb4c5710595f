// A text area that underlines errors and offers completions.
//
// The area lies over a copy of its text. The copy carries the colours and the underlines, sets the
// height, and tells where the caret is on the screen.

import { flag, h, withHelp } from './dom.js';

/** @typedef {import('./sql.js').Completion} Completion */

/**
 * An error as the broker reports it. Line and column count from 1, in characters.
 * @typedef {{ line: ?number, column: ?number, reason: string, suggestion: ?string }} SourceError
 */

/** @typedef {{ start: number, end: number }} Span */
/** @typedef {{ text: string, spans: Span[], isError: boolean }} Diagnostic */

/**
 * @typedef {object} Editor
 * @property {HTMLElement} node
 * @property {HTMLTextAreaElement} area
 * @property {(value: string) => void} set Replaces the text without an input event.
 * @property {(value: string, span?: Span) => void} type Edits as the user would, so that undo works.
 * @property {(diagnostics: Diagnostic[]) => void} report
 */

let editors = 0;

/**
 * @param {object} options
 * @param {string} options.label
 * @param {() => void} options.onInput
 * @param {(value: string, caret: number, isAsked: boolean) => Completion} [options.complete]
 * @param {(value: string) => (Span & { kind: string })[]} [options.highlight] In order.
 * @returns {Editor}
 */
export function codeEditor({ label, onInput, complete, highlight }) {
  const id = `editor-${++editors}`;
  const copy = h('pre', { 'aria-hidden': 'true' });
  const messages = h('ul', { class: 'diagnostics', id: `${id}-messages`, 'aria-live': 'polite' });
  /** @type {HTMLTextAreaElement} */
  const area = h('textarea', {
    'aria-label': label,
    'aria-describedby': messages.id,
    spellcheck: 'false',
    autocapitalize: 'off',
    autocomplete: 'off',
    autocorrect: 'off',
    rows: 1,
    oninput: () => (underline([]), onInput()),
  });
  const frame = h('div', { class: 'code', 'data-coloured': !!highlight }, copy, area);

  /** @param {Diagnostic[]} diagnostics */
  function underline(diagnostics) {
    // The space gives an error at the very end something to underline, and an empty line a height.
    const value = `${area.value} `;
    const marks = diagnostics.flatMap(({ spans, isError }) =>
      spans.map((span) => ({ ...span, isError })),
    );
    const colours = highlight?.(area.value) ?? [];
    /** @type {(from: number, to: number) => (string | HTMLElement)[]} */
    const coloured = (from, to) => {
      const pieces = [];
      for (const { start, end, kind } of colours.filter((it) => it.end > from && it.start < to)) {
        const [first, last] = [Math.max(start, from), Math.min(end, to)];
        pieces.push(value.slice(from, first), h('span', { class: kind }, value.slice(first, last)));
        from = last;
      }
      return [...pieces, value.slice(from, to)];
    };
    const pieces = [];
    let done = 0;
    for (const { start, end, isError } of marks.sort((a, b) => a.start - b.start)) {
      if (start < done) continue;
      pieces.push(...coloured(done, start), h('u', { 'data-error': isError }, coloured(start, end)));
      done = end;
    }
    copy.replaceChildren(...pieces, ...coloured(done, value.length));
  }

  /** @param {Diagnostic} diagnostic */
  function message({ text, spans: [span], isError }) {
    const show = () => (area.focus(), span && area.setSelectionRange(span.start, span.end));
    return h(
      'li',
      { 'data-error': isError, onclick: () => getSelection()?.isCollapsed && show() },
      withHelp(text),
    );
  }

  /** @type {Editor} */
  const editor = {
    node: h('div', { class: 'code-editor' }, frame, messages),
    area,
    set(value) {
      area.value = value;
      editor.report([]);
    },
    type(value, { start, end } = { start: area.selectionStart, end: area.selectionEnd }) {
      area.focus();
      area.setSelectionRange(start, end);
      // Deprecated, but no other call keeps the undo history.
      if (document.execCommand('insertText', false, value)) return;
      area.setRangeText(value, start, end, 'end');
      area.dispatchEvent(new Event('input', { bubbles: true }));
    },
    report(diagnostics) {
      underline(diagnostics);
      flag(
        area,
        'aria-invalid',
        diagnostics.some(({ isError }) => isError),
      );
      messages.replaceChildren(...diagnostics.map(message));
    },
  };
  if (complete) frame.append(completions(editor, copy, id, complete));
  underline([]);
  return editor;
}

/**
 * The list of completions below the caret. The focus stays in the text area.
 * @param {Editor} editor
 * @param {HTMLElement} copy
 * @param {string} id
 * @param {(value: string, caret: number, isAsked: boolean) => Completion} complete
 * @returns {HTMLElement}
 */
function completions({ area, type }, copy, id, complete) {
  const list = h('ul', {
    class: 'completions',
    id,
    role: 'listbox',
    'aria-label': 'Completions',
    hidden: true,
  });
  /** @type {Completion} */
  let offer = { start: 0, end: 0, options: [] };
  let chosen = 0;
  /** Enter takes an option only if the user has asked for the list, or has moved in it. */
  let isWanted = false;

  function close() {
    list.hidden = true;
    area.removeAttribute('aria-activedescendant');
  }

  /** @param {boolean} isAsked */
  function open(isAsked) {
    offer = complete(area.value, area.selectionStart, isAsked);
    if (!offer.options.length) return close();
    const rows = offer.options.map(({ text, kind }, i) => {
      const onmousedown = (/** @type {Event} */ event) => (event.preventDefault(), accept(i));
      return h(
        'li',
        { id: `${id}-${i}`, role: 'option', onmousedown },
        h('code', {}, text),
        h('small', {}, kind),
      );
    });
    list.replaceChildren(...rows);
    list.hidden = false;
    choose(0);
    isWanted = isAsked;
    const frame = copy.getBoundingClientRect();
    const word = boxOf(copy, offer.start) ?? frame;
    const left = Math.min(word.left - frame.left, frame.width - list.offsetWidth);
    list.style.left = `${Math.max(0, left)}px`;
    list.style.top = `${word.bottom - frame.top}px`;
  }

  /** @param {number} index */
  function choose(index) {
    isWanted = true;
    chosen = (index + offer.options.length) % offer.options.length;
    [...list.children].forEach((row, i) => flag(row, 'aria-selected', i === chosen));
    area.setAttribute('aria-activedescendant', `${id}-${chosen}`);
  }

  /** @param {number} index */
  function accept(index) {
    type(offer.options[index].text, offer);
    close();
  }

  area.setAttribute('aria-autocomplete', 'list');
  area.setAttribute('aria-controls', id);
  area.addEventListener('blur', close);
  area.addEventListener('click', close);
  area.addEventListener('input', (event) => {
    const { inputType, data } = /** @type {InputEvent} */ (event);
    // The keyboards of phones compose each word.
    const isTyped = inputType === 'insertCompositionText' || data?.length === 1;
    if (isTyped || (!list.hidden && inputType === 'deleteContentBackward')) open(false);
    else close();
  });
  area.addEventListener('keydown', (event) => {
    const { key, ctrlKey, metaKey, shiftKey, isComposing } = event;
    if (ctrlKey && key === ' ') open(true);
    else if (list.hidden || isComposing) return;
    else if (ctrlKey || metaKey || /^(Arrow(Left|Right)|Home|End|Page)/.test(key)) return close();
    else if (key === 'ArrowDown') choose(chosen + 1);
    else if (key === 'ArrowUp') choose(chosen - 1);
    else if (key === 'Enter' && !isWanted) return close();
    else if ((key === 'Enter' || key === 'Tab') && !shiftKey) accept(chosen);
    else if (key === 'Escape') close();
    else return;
    event.preventDefault();
  });
  return list;
}

/**
 * The place of a character on the screen.
 * @param {HTMLElement} copy
 * @param {number} index
 * @returns {DOMRect | undefined}
 */
function boxOf(copy, index) {
  const walker = document.createTreeWalker(copy, NodeFilter.SHOW_TEXT);
  for (let node = walker.nextNode(); node; node = walker.nextNode()) {
    const { length } = /** @type {Text} */ (node);
    if (index < length) {
      const range = new Range();
      range.setStart(node, index);
      range.setEnd(node, index + 1);
      return range.getClientRects()[0];
    }
    index -= length;
  }
  return undefined;
}

/**
 * @param {string} source The text that the broker has checked.
 * @param {SourceError} error
 * @returns {Diagnostic} It spans the word at the error's position.
 */
export function diagnosticOf(source, { line, column, reason, suggestion }) {
  const text = suggestion ? `${reason}; ${reason.includes('; help: ') ? '' : 'help: '}${suggestion}` : reason;
  if (!line || !column) return { text, spans: [], isError: true };
  const lines = source.split('\n');
  const before = [...(lines[line - 1] ?? '')].slice(0, column - 1).join('');
  const start = Math.min(source.length, [...lines.slice(0, line - 1), before].join('\n').length);
  const [word] = source.slice(start).match(/^(?:[\p{L}\p{N}_.]+|"[^"\n]*"|'[^'\n]*'|.)/u) ?? [' '];
  const spans = [{ start, end: start + word.length }];
  return { text: `Line ${line}, column ${column}: ${text}`, spans, isError: true };
}
