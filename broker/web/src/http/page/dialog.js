// A modal form for an action. If the broker refuses, the form stays open and shows the reason.

import { h, text, withHelp } from './dom.js';

/**
 * @typedef {object} Form
 * @property {(label: string) => void} label Renames the main button.
 * @property {(reason: string) => void} refuse Shows a reason, or with '' removes it.
 * @property {AbortSignal} closed Aborts when the dialog closes.
 */

/**
 * @param {object} options
 * @param {string} options.title
 * @param {unknown[]} options.content
 * @param {string} options.action The label of the main button.
 * @param {() => Promise<boolean>} options.submit Resolves to true if the dialog can close.
 * @param {HTMLElement} [options.extra] A further button, at the left of the footer.
 * @param {boolean} [options.isWide]
 * @param {boolean} [options.destroys] Focuses Cancel, so that a stray Enter destroys nothing.
 * @returns {Form}
 */
export function openForm({ title, content, action, submit, extra, isWide, destroys }) {
  const closing = new AbortController();
  const refusal = h('p', { class: 'refusal', role: 'alert', 'data-warn': true });
  const refuse = (/** @type {string} */ reason) => refusal.replaceChildren(...withHelp(reason));
  const main = h('button', { class: destroys ? 'main danger' : 'main' }, action);
  const close = () => dialog.close();
  const cancel = h(
    'button',
    { type: 'button', class: 'plain', autofocus: destroys, onclick: close },
    'Cancel',
  );
  const footer = h('footer', {}, extra, h('span', {}), cancel, main);
  const form = h('form', { onsubmit }, h('h2', {}, title), content, refusal, footer);
  const dialog = h('dialog', { class: isWide ? 'form wide' : 'form', 'aria-label': title }, form);

  /** @param {Event} event */
  async function onsubmit(event) {
    event.preventDefault();
    // Not `disabled`, which would take the focus away.
    if (main.ariaDisabled === 'true') return;
    main.ariaDisabled = 'true';
    refuse('');
    try {
      if (await submit()) close();
    } catch (error) {
      refuse(reasonOf(error));
    }
    main.ariaDisabled = null;
  }

  dialog.addEventListener('close', () => (closing.abort(), dialog.remove()));
  addEventListener('hashchange', close, { signal: closing.signal });
  document.body.append(dialog);
  dialog.showModal();
  return {
    label: (label) => text(main, label),
    refuse,
    closed: closing.signal,
  };
}

/**
 * @param {string} label
 * @param {HTMLElement} control
 * @returns {HTMLElement}
 */
export const labelled = (label, control) =>
  h('label', { class: 'field' }, h('span', {}, label), control);

/**
 * @param {[value: string, label: string][]} options
 * @param {Record<string, unknown>} [props]
 * @returns {HTMLSelectElement}
 */
export const select = (options, props = {}) =>
  h(
    'select',
    props,
    options.map(([value, label]) => h('option', { value }, label)),
  );

/**
 * @param {unknown} error
 * @returns {string}
 */
export const reasonOf = (error) => (error instanceof Error ? error.message : String(error));
