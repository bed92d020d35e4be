// The map: networks, services, and nodes with their workloads.

import { byName, bytes, lists, workloadsOf } from './model.js';
import { element, link, redraw } from './element.js';

const dense = 40; // a node with more workloads shows them without names
const cards = new Map(); // node ID → element
export const anchors = new Map(); // endpoint or service ID → the element that its lines end at

const paletteSize = 8; // --palette-0 to --palette-7 in style.css

// coloured gives an element the colour of a network.
export function coloured(e, network) {
  e.style.setProperty('--colour', `var(--network-${CSS.escape(network)}, var(--soft))`);
  return e;
}

// assignColours picks each network's colour by a hash of its ID, so that it rarely changes. If that
// colour is taken, it uses the next free one.
function assignColours() {
  const taken = new Set();
  const { style } = document.getElementById('picture');
  for (const id of [...lists.networks.keys()].sort()) {
    if (taken.size === paletteSize) taken.clear();
    let i = [...id].reduce((sum, c) => (sum * 31 + c.codePointAt(0)) % 9973, 0) % paletteSize;
    while (taken.has(i)) i = (i + 1) % paletteSize;
    taken.add(i);
    style.setProperty(`--network-${id}`, `var(--palette-${i})`);
  }
}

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
  return [role, node.Status === 'ready' ? node.Path?.Kind : node.Status].filter(Boolean).join(', ');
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
    }, ...endpoints.map((e) => coloured(element('i'), e.NetworkID)), element('span', {}, name));
    first = false;
    for (const e of endpoints) anchors.set(e.ID, a);
    return element('li', {}, a);
  }));
}

export function drawNetworks() {
  assignColours();
  const rate = new Map();
  for (const [id, r] of lists.rates) {
    const network = lists.endpoints.get(id)?.NetworkID;
    rate.set(network, (rate.get(network) ?? 0) + r.Sent);
  }
  redraw(document.getElementById('networks'), ...byName('networks').map((n) => {
    const used = (n.IPAM?.Config ?? []).map((c) => c.Subnet).join(' ');
    const a = link('networks', n, { className: n.Broken ? 'broken' : '', title: n.Broken ?? used },
      coloured(element('i'), n.ID), n.Name,
      n.Encrypted ? element('small', { className: 'encrypted' }, 'encrypted') : null,
      element('small', {}, rate.get(n.ID) ? `${bytes(rate.get(n.ID))}/s` : n.Driver));
    return element('li', {}, a);
  }));
}

export function drawServices() {
  const all = byName('services').map((s) => {
    const used = (s.Backends ?? []).filter((b) => b.Used).length;
    const a = link('services', s, { className: s.Broken ? 'broken' : '', title: s.Broken ?? '' },
      coloured(element('i'), s.NetworkID), s.Name,
      element('small', {}, `${used} of ${(s.Backends ?? []).length} active`));
    anchors.set(s.ID, a);
    return element('li', {}, a);
  });
  const outside = element('span', { className: 'outside' }, 'external');
  anchors.set('outside', outside);
  redraw(document.getElementById('services'), ...all, element('li', {}, outside));
}

// highlight dims all workloads except those with the given endpoint IDs. null dims none.
export function highlight(ids) {
  document.getElementById('picture').classList.toggle('chosen', Boolean(ids));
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
