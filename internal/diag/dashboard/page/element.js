// Elements of the page. What users named comes in as text, never as markup.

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

// link leads to the details of a row.
export function link(list, row, properties = {}, ...children) {
  const href = `#${list}/${encodeURIComponent(row.ID)}`;
  return element('a', { href, ...properties }, ...(children.length ? children : [row.Name]));
}

// redraw puts other children into an element. Who was at one by the keyboard stays there.
export function redraw(parent, ...children) {
  const at = parent.contains(document.activeElement) ? reachable(parent).indexOf(document.activeElement) : -1;
  parent.replaceChildren(...children);
  if (at >= 0) reachable(parent)[at]?.focus({ preventScroll: true });
}

const reachable = (parent) => [...parent.querySelectorAll('a, button')];
