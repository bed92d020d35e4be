// DOM helpers. User-controlled strings are always inserted as text, never as markup.

export function element(tag, properties = {}, ...children) {
  const e = document.createElement(tag);
  for (const [name, value] of Object.entries(properties)) {
    if (name in e) e[name] = value;
    else e.setAttribute(name, value);
  }
  e.append(...children.filter((c) => c !== null && c !== undefined && c !== ''));
  return e;
}

export function shape(tag, properties = {}) {
  const e = document.createElementNS('http://www.w3.org/2000/svg', tag);
  for (const [name, value] of Object.entries(properties)) e.setAttribute(name, value);
  return e;
}

// colored gives an element the color of a network.
export function colored(e, network) {
  e.style.setProperty('--color', `var(--network-${CSS.escape(network)}, var(--soft))`);
  return e;
}

// link returns a link to a row's details.
export function link(list, row, properties = {}, ...children) {
  const href = `#${list}/${encodeURIComponent(row.ID)}`;
  return element('a', { href, ...properties }, ...(children.length ? children : [row.Name]));
}

// redraw replaces an element's children, and keeps the keyboard focus at the same position.
// It leaves equal children alone, so that the user's text selection survives an update.
export function redraw(parent, ...children) {
  const old = [...parent.childNodes];
  if (old.length === children.length && old.every((e, i) => isSame(e, children[i]))) return;
  const at = parent.contains(document.activeElement) ? focusable(parent).indexOf(document.activeElement) : -1;
  parent.replaceChildren(...children);
  if (at >= 0) focusable(parent)[at]?.focus({ preventScroll: true });
}

const isSame = (a, b) => (typeof b === 'string' ? a.data === b : a.isEqualNode(b));
const focusable = (parent) => [...parent.querySelectorAll('a, button')];
