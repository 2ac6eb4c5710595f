// The user: signing in and out, and which changes the page offers.

import { labelled, openForm } from './dialog.js';
import { h } from './dom.js';
import { api, get, Refusal, send, suspendFor } from './live.js';

/** @typedef {{ user: ?string, can_sign_in: boolean, can_sign_out: boolean, may_change_all: boolean }} Session */

/**
 * @typedef {'alter_cluster' | 'create_topics' | 'write_topic' | 'alter_topic' | 'delete_topic'
 *   | 'reset_group' | 'delete_group'} Permission
 */

const SESSION = api(['session']);
/** The rows of a list share one request, and a later view sees changed ACLs. */
const PERMISSIONS_KEPT_MS = 5000;

/** The user's name and the button beside it. */
export const account = h('div', { class: 'account' });

/** @type {Session} Until the broker has answered, it alone decides on each change. */
let session = { user: null, can_sign_in: false, can_sign_out: false, may_change_all: true };
/** @type {?Promise<void>} */
let checking = null;
/** @type {Map<string, Promise<Record<Permission, boolean>>>} By address. */
const permissions = new Map();

/** Resolves once the broker knows the user, or admits anybody. */
export async function beginSession() {
  await check();
  // A stream also ends with its session.
  addEventListener('streamend', check);
}

function check() {
  return (checking ??= load().finally(() => (checking = null)));
}

async function load() {
  try {
    adopt(await get(SESSION));
  } catch (error) {
    if (error instanceof Refusal && error.status === 401) await suspendFor(signIn(true));
  }
}

/** @param {Session} next */
function adopt(next) {
  if (JSON.stringify(next) === JSON.stringify(session)) return;
  session = next;
  permissions.clear();
  account.replaceChildren(
    next.user ? h('span', { title: next.user }, next.user) : '',
    next.can_sign_in ? h('button', { onclick: () => signIn(false) }, 'Sign in') : '',
    next.can_sign_out ? h('button', { onclick: signOut }, 'Sign out') : '',
  );
  dispatchEvent(new Event('viewreset'));
}

/**
 * The page is not loaded again, so an editor below the form keeps its text.
 * @param {boolean} isRequired
 * @returns {Promise<unknown>} Resolves when the form closes.
 */
function signIn(isRequired) {
  const user = h('input', { required: true, autocomplete: 'username', autocapitalize: 'off', spellcheck: 'false', value: session.user });
  const password = h('input', { required: true, autocomplete: 'current-password', type: 'password' });
  const form = openForm({
    title: 'Sign in to Streamgauge',
    content: [session.user && h('p', {}, 'Your session has ended.'), labelled('User', user), labelled('Password', password)],
    action: 'Sign in',
    dismissal: isRequired ? null : 'Cancel',
    async submit() {
      await send('POST', SESSION, { user: user.value, password: password.value });
      adopt(await get(SESSION));
      return true;
    },
  });
  return new Promise((resolve) => form.closed.addEventListener('abort', resolve));
}

async function signOut() {
  // Loading the page again removes the user's data from it.
  const submit = () => send('DELETE', SESSION).then(() => (location.reload(), true));
  await submit().catch((error) => {
    const content = [h('p', {}, 'You are still signed in.')];
    openForm({ title: 'Sign out', content, action: 'Try again', submit }).refuse(error.message);
  });
}

/**
 * Shows a control only if the user may make its change.
 * @template {HTMLElement} T
 * @param {Permission} permission
 * @param {T} control
 * @param {{ topic?: string, group?: string }} [resource]
 * @returns {T}
 */
export function offered(permission, control, resource = {}) {
  if (session.may_change_all) return control;
  control.toggleAttribute('data-denied', true);
  may(permission, resource).then((isAllowed) => control.toggleAttribute('data-denied', !isAllowed));
  return control;
}

/**
 * @param {Permission} permission
 * @param {{ topic?: string, group?: string }} [resource]
 * @returns {Promise<boolean>} True also if the broker does not answer, since it checks each change.
 */
export async function may(permission, resource = {}) {
  if (session.may_change_all) return true;
  const address = api(['permissions'], resource);
  if (!permissions.has(address)) {
    permissions.set(address, get(address).catch(() => ({})));
    setTimeout(() => permissions.delete(address), PERMISSIONS_KEPT_MS);
  }
  return (await permissions.get(address))?.[permission] ?? true;
}
