// The picture: networks, services, and nodes with their workloads.

import { byName, bytes, hue, lists, workloadsOf } from './model.js';
import { element, link, redraw } from './element.js';

const dense = 40; // from so many workloads on they are small squares
const cards = new Map(); // by nodes' IDs
export const places = new Map(); // what a line leads to: elements by the IDs of what they show

const coloured = (e, network) => {
  e.style.setProperty('--hue', hue(network));
  return e;
};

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
    const place = document.getElementById('nodes').children[i];
    if (place !== card) document.getElementById('nodes').insertBefore(card, place ?? null);
    card.classList.toggle('broken', Boolean(node.Broken));
    redraw(card.firstChild, link('nodes', node), ' ', element('small', {}, roleOf(node)));
    if (touched.has(node.ID)) drawWorkloads(card.lastChild, workloadsOf(node.ID));
  });
}

function roleOf(node) {
  const said = node.ManagerStatus === 'Leader' ? 'leader' : node.Role;
  return node.Status === 'ready' ? said : `${said}, ${node.Status}`;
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
      tabIndex: first ? 0 : -1, // the arrows go on from there
    }, ...endpoints.map((e) => coloured(element('i'), e.NetworkID)), element('span', {}, name));
    first = false;
    for (const e of endpoints) places.set(e.ID, a);
    return element('li', {}, a);
  }));
}

export function drawNetworks() {
  const rate = new Map();
  for (const [id, r] of lists.rates) {
    const network = lists.endpoints.get(id)?.NetworkID;
    rate.set(network, (rate.get(network) ?? 0) + r.Sent);
  }
  redraw(document.getElementById('networks'), ...byName('networks').map((n) => {
    const used = (n.IPAM?.Config ?? []).map((c) => c.Subnet).join(' ');
    const a = link('networks', n, { className: n.Broken ? 'broken' : '', title: n.Broken ?? used },
      coloured(element('i'), n.ID), n.Name,
      element('small', {}, rate.get(n.ID) ? `${bytes(rate.get(n.ID))}/s` : n.Driver));
    return element('li', {}, a);
  }));
}

export function drawServices() {
  const all = byName('services').map((s) => {
    const used = (s.Backends ?? []).filter((b) => b.Used).length;
    const a = link('services', s, { className: s.Broken ? 'broken' : '', title: s.Broken ?? '' },
      coloured(element('i'), s.NetworkID), s.Name,
      element('small', {}, `${used} of ${(s.Backends ?? []).length}`));
    places.set(s.ID, a);
    return element('li', {}, a);
  });
  const outside = element('span', { className: 'outside' }, 'outside');
  places.set('outside', outside);
  redraw(document.getElementById('services'), ...all, element('li', {}, outside));
}

// light shows which endpoints belong to what is chosen; null are all.
export function light(ids) {
  document.getElementById('picture').classList.toggle('chosen', Boolean(ids));
  const shown = new Set([...(ids ?? [])].map((id) => places.get(id)));
  for (const a of document.querySelectorAll('.workload')) a.classList.toggle('lit', shown.has(a));
}

// walk goes from workload to workload by the arrow keys.
export function walk(event) {
  const step = { ArrowRight: 1, ArrowDown: 1, ArrowLeft: -1, ArrowUp: -1 }[event.key];
  if (!step || !event.target.classList?.contains('workload')) return;
  const all = [...document.querySelectorAll('.workload')];
  all[all.indexOf(event.target) + step]?.focus();
  event.preventDefault();
}
