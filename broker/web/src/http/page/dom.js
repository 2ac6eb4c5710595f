// The little that a page needs in place of a framework.

const SVG = 'http://www.w3.org/2000/svg';

function fill(node, props, children) {
  for (const [key, value] of Object.entries(props ?? {})) {
    if (value == null) continue;
    if (key.startsWith('aria-'))
      node.setAttribute(key, value); // "false" is a value there
    else if (value === false) continue;
    else if (key.startsWith('on')) node.addEventListener(key.slice(2), value);
    else if (key === 'style') for (const [name, v] of Object.entries(value)) node.style.setProperty(name, v);
    else node.setAttribute(key, value === true ? '' : value);
  }
  node.append(...children.flat(3).filter((child) => child != null && child !== false));
  return node;
}

/** An element. Text is only ever added as text: a record's value can hold anything. */
export const h = (tag, props, ...children) => fill(document.createElement(tag), props, children);
export const s = (tag, props, ...children) => fill(document.createElementNS(SVG, tag), props, children);

/** Changes text only when it differs, so that a selection survives the next second. */
export function text(node, value) {
  if (node.textContent !== value) node.textContent = value;
  return node;
}

/**
 * A message of the broker, with its remedy on a new line.
 * @param {string} message
 * @returns {(string | Node)[]}
 */
export const withHelp = (message) =>
  message.split('; help: ').flatMap((line, at) => (at ? [h('br', {}), `help: ${line}`] : [line]));

/** Makes a node's content anew only when `value` has changed, so that a link in it keeps the focus. */
export function content(node, value, make) {
  const made = JSON.stringify(value);
  if (node.made === made) return;
  node.made = made;
  node.replaceChildren(...[make(value)].flat());
}

/** Keeps a parent's children in step with items. `make` returns an element with a method `update(item)`. */
export function keyed(parent, items, keyOf, make) {
  const known = (parent.byKey ??= new Map());
  const wanted = new Set(items.map(keyOf));
  for (const [key, child] of known) if (!wanted.has(key)) (child.remove(), known.delete(key));
  let place = parent.firstChild;
  for (const item of items) {
    const key = keyOf(item);
    let child = known.get(key);
    if (!child) known.set(key, (child = make(item)));
    child.update?.(item);
    if (child === place) place = place.nextSibling;
    else parent.insertBefore(child, place);
  }
}

/** Gives an element the method that `keyed` calls. */
export const live = (node, update) => Object.assign(node, { update });

/** For aria-current and the like, whose empty value would mean no. */
export const flag = (node, name, yes, value = 'true') =>
  yes ? node.setAttribute(name, value) : node.removeAttribute(name);

/**
 * @param {string} name
 * @param {Blob} blob
 */
export function download(name, blob) {
  const href = URL.createObjectURL(blob);
  h('a', { href, download: name }).click();
  // Some browsers read the blob only after the user has confirmed the download.
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}

const paths = {
  firing: ['M8 1.8 15 14H1Z'],
  pending: ['M8 2a6 6 0 1 0 0 12A6 6 0 0 0 8 2Z', 'M8 2a6 6 0 0 1 0 12Z'],
  recovering: ['M8 2a6 6 0 1 0 0 12A6 6 0 0 0 8 2Z', 'M2 8a6 6 0 0 0 12 0Z'],
  fine: ['M8 2.5a5.5 5.5 0 1 0 0 11 5.5 5.5 0 0 0 0-11Z'],
  silenced: ['M8 2a6 6 0 1 0 0 12A6 6 0 0 0 8 2Z', 'M4 8h8'],
  play: ['M4 2.5v11l9-5.5Z'],
  pause: ['M4 3h3v10H4ZM9 3h3v10H9Z'],
  find: ['M7 2.5a4.5 4.5 0 1 0 0 9 4.5 4.5 0 0 0 0-9ZM10.5 10.5 14 14'],
  theme: ['M8 2a6 6 0 1 0 0 12A6 6 0 0 0 8 2Z', 'M8 2a6 6 0 0 1 0 12Z'],
  close: ['M3.5 3.5l9 9M12.5 3.5l-9 9'],
  download: ['M8 2v8M4.5 7 8 10.5 11.5 7M2.5 13.5h11'],
  grip: ['M14 5 5 14M14 10l-4 4'],
  back: ['M10 3 5 8l5 5'],
};

/** State is told by shape first and by colour second. */
export const icon = (name, label) =>
  s(
    'svg',
    {
      class: `icon ${name}`,
      viewBox: '0 0 16 16',
      'aria-hidden': label ? null : 'true',
      role: label ? 'img' : null,
      'aria-label': label,
    },
    paths[name].map((d) => s('path', { d })),
  );
