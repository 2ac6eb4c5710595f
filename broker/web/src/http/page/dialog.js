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
 * @param {string} [options.action] The label of the main button, if there is one.
 * @param {() => Promise<boolean>} [options.submit] Resolves to true if the dialog can close.
 * @param {HTMLElement} [options.extra] A further button, at the left of the footer.
 * @param {?string} [options.dismissal] The label of Cancel. With null, only the action closes it.
 * @param {() => boolean} [options.hasChanges] While this is true, leaving needs a confirmation.
 * @param {boolean} [options.isWide]
 * @param {boolean} [options.destroys] Focuses Cancel, so that a stray Enter destroys nothing.
 * @returns {Form}
 */
export function openForm({ title, content, action, submit, extra, dismissal = 'Cancel', hasChanges, isWide, destroys }) {
  const closing = new AbortController();
  const { signal } = closing;
  const refusal = h('p', { class: 'refusal', role: 'alert', 'data-warn': true });
  const refuse = (/** @type {string} */ reason) => refusal.replaceChildren(...withHelp(reason));
  // The first click may turn the button into a confirmation, which the second must not give.
  const onclick = (/** @type {MouseEvent} */ event) => event.detail > 1 && event.preventDefault();
  const main = h('button', { class: destroys ? 'main danger' : 'main', onclick, hidden: !action }, action);
  const cancel = dismissal && h('button', { type: 'button', autofocus: destroys, onclick: () => leave() }, dismissal);
  const footer = h('footer', {}, extra, h('span', {}), cancel, main);
  const form = h('form', { onsubmit }, h('h2', {}, title), content, refusal, footer);
  const dialog = h('dialog', { class: isWide ? 'form wide' : 'form', 'aria-label': title, onkeydown, oncancel }, form);
  const isUnsaved = () => dialog.open && !!hasChanges?.();
  let isAsking = false;

  function close() {
    closing.abort();
    dialog.close();
  }

  /** @param {() => void} [then] Runs if the user leaves. */
  function leave(then) {
    if (!dismissal || isAsking) return;
    if (!isUnsaved()) return close();
    isAsking = true;
    openForm({
      title: 'Discard the changes?',
      content: [h('p', {}, 'They are not saved.')],
      action: 'Discard',
      dismissal: 'Keep editing',
      destroys: true,
      submit: async () => (close(), then?.(), true),
    }).closed.addEventListener('abort', () => (isAsking = false));
  }

  /** @param {Event} event */
  function oncancel(event) {
    event.preventDefault();
    leave();
  }

  /** @param {KeyboardEvent} event */
  function onkeydown(event) {
    if (event.defaultPrevented || event.isComposing) return;
    // Browsers do not let a second `cancel` event be prevented.
    if (event.key === 'Escape') oncancel(event);
    const isHeld = event.key === 'Enter' && event.repeat;
    if (isHeld && !(event.target instanceof HTMLTextAreaElement)) event.preventDefault();
  }

  /** @param {HashChangeEvent} event */
  function onNavigation(event) {
    if (!isUnsaved()) return dismissal && close();
    // The navigation is undone before a view sees it, and repeated if the user confirms it.
    event.stopImmediatePropagation();
    history.pushState(null, '', event.oldURL);
    leave(() => history.back());
  }

  /** @param {Event} event */
  async function onsubmit(event) {
    event.preventDefault();
    // Not `disabled`, which would take the focus away.
    if (main.ariaDisabled === 'true') return;
    main.ariaDisabled = 'true';
    refuse('');
    try {
      if (await submit?.()) close();
    } catch (error) {
      refuse(reasonOf(error));
    }
    main.ariaDisabled = null;
  }

  dialog.addEventListener('close', () => (closing.abort(), dialog.remove()));
  addEventListener('hashchange', onNavigation, { signal, capture: true });
  addEventListener('beforeunload', (event) => isUnsaved() && event.preventDefault(), { signal });
  document.body.append(dialog);
  dialog.showModal();
  return { label: (label) => text(main, label), refuse, closed: signal };
}

/**
 * Notes of the broker as a warning, or nothing without any.
 * @param {string[]} notes
 * @returns {HTMLElement | string}
 */
export const consequences = (notes) =>
  notes.length ? h('p', { 'data-warn': true }, notes.map((note) => `${note[0].toUpperCase()}${note.slice(1)}.`).join(' ')) : '';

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
