// The list of networks, which both views share, and the networks' colors.

import { byName, lists } from './model.js';
import { colored, element, link, redraw } from './element.js';
import { bytes } from './text.js';

const paletteSize = 8; // --palette-0 to --palette-7 in style.css

// assignColors picks each network's color by a hash of its ID, so that it rarely changes. If that
// color is taken, it uses the next free one.
function assignColors() {
  const taken = new Set();
  const { style } = document.body;
  for (const id of [...lists.networks.keys()].sort()) {
    if (taken.size === paletteSize) taken.clear();
    let i = [...id].reduce((sum, c) => (sum * 31 + c.codePointAt(0)) % 9973, 0) % paletteSize;
    while (taken.has(i)) i = (i + 1) % paletteSize;
    taken.add(i);
    style.setProperty(`--network-${id}`, `var(--palette-${i})`);
  }
}

export function drawNetworks() {
  assignColors();
  const rate = new Map();
  for (const [id, r] of lists.rates) {
    const network = lists.endpoints.get(id)?.NetworkID;
    rate.set(network, (rate.get(network) ?? 0) + r.Sent);
  }
  redraw(document.getElementById('networks'), ...byName('networks').map((n) => {
    const used = (n.IPAM?.Config ?? []).map((c) => c.Subnet).join(' ');
    const a = link('networks', n, { className: n.Broken ? 'broken' : '', title: n.Broken ?? used },
      colored(element('i'), n.ID), n.Name,
      n.Encrypted ? element('small', { className: 'badge' }, 'encrypted') : null,
      n.Policy ? element('small', { className: 'badge' }, n.Policy.Mode === 'audit' ? 'policy: audit' : 'policy') : null,
      element('small', {}, rate.get(n.ID) ? `${bytes(rate.get(n.ID))}/s` : n.Driver));
    return element('li', {}, a);
  }));
}
