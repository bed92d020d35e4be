// The view by host: services, and nodes with their workloads.

import { byName, lists, workloadsOf } from './model.js';
import { colored, element, link, redraw } from './element.js';

const dense = 40; // a node with more workloads shows them without names
const cards = new Map(); // node ID → element
export const anchors = new Map(); // endpoint or service ID → the element that its lines end at

export function drawNodes(touched) {
  const nodes = byName('nodes');
  for (const id of cards.keys()) {
    if (!lists.nodes.has(id)) {
      cards.get(id).remove();
      cards.delete(id);
    }
  }
  nodes.forEach((node, i) => {
    let card = cards.get(node.ID);
    if (!card) {
      card = element('section', { className: 'node' }, element('h3'), element('ul'));
      cards.set(node.ID, card);
      touched.add(node.ID);
    }
    const current = document.getElementById('nodes').children[i];
    if (current !== card) document.getElementById('nodes').insertBefore(card, current ?? null);
    card.classList.toggle('broken', Boolean(node.Broken));
    redraw(card.firstChild, link('nodes', node), ' ', element('small', {}, roleOf(node)));
    if (touched.has(node.ID)) drawWorkloads(card.lastChild, workloadsOf(node.ID));
  });
}

function roleOf(node) {
  const role = node.ManagerStatus === 'Leader' ? 'leader' : node.Role;
  const availability = node.Availability === 'active' ? null : node.Availability;
  return [role, availability, node.Status === 'ready' ? node.Path?.Kind : node.Status].filter(Boolean).join(', ');
}

function drawWorkloads(list, workloads) {
  list.classList.toggle('dense', workloads.size > dense);
  let first = true;
  redraw(list, ...[...workloads].map(([name, endpoints]) => {
    const why = endpoints.map((e) => e.Broken).find(Boolean);
    const networks = endpoints.map((e) => e.Network).join(', ');
    const a = link('endpoints', endpoints[0], {
      className: why ? 'workload broken' : 'workload',
      title: `${name} in ${networks}${why ? `: ${why}` : ''}`,
      tabIndex: first ? 0 : -1, // the arrow keys reach the others
    }, ...endpoints.map((e) => colored(element('i'), e.NetworkID)), element('span', {}, name),
    endpoints[0].Device ? element('small', { className: 'badge' }, 'device') : null);
    first = false;
    return element('li', {}, a);
  }));
  [...workloads.values()].forEach((endpoints, i) => {
    for (const e of endpoints) anchors.set(e.ID, list.children[i].firstChild);
  });
}

export function drawServices() {
  const all = byName('services').map((s) => {
    const used = (s.Backends ?? []).filter((b) => b.Used).length;
    const a = link('services', s, { className: s.Broken ? 'broken' : '', title: s.Broken ?? '' },
      colored(element('i'), s.NetworkID), s.Name,
      element('small', {}, s.External ? 'external' : `${used} of ${(s.Backends ?? []).length} active`),
      s.Publish?.length ? element('small', { className: 'badge' }, `port ${s.Publish.map((p) => p.port).join(', ')}`) : null);
    return element('li', {}, a);
  });
  const list = document.getElementById('services');
  redraw(list, ...all, element('li', {}, element('span', { className: 'outside' }, 'external')));
  [...byName('services').map((s) => s.ID), 'outside'].forEach((id, i) => anchors.set(id, list.children[i].firstChild));
}

// highlight dims all workloads except those with the given endpoint IDs. null dims none.
export function highlight(ids) {
  document.getElementById('hosts-view').classList.toggle('chosen', Boolean(ids));
  const shown = new Set([...(ids ?? [])].map((id) => anchors.get(id)));
  for (const a of document.querySelectorAll('.workload')) a.classList.toggle('lit', shown.has(a));
}

// moveFocus moves between workloads with the arrow keys.
export function moveFocus(event) {
  const step = { ArrowRight: 1, ArrowDown: 1, ArrowLeft: -1, ArrowUp: -1 }[event.key];
  if (!step || !event.target.classList?.contains('workload')) return;
  const all = [...document.querySelectorAll('.workload')];
  all[all.indexOf(event.target) + step]?.focus();
  event.preventDefault();
}
