// Lines between those who talk to each other: the wider, the more.

import { hue, lists } from './model.js';
import { shape } from './element.js';
import { places } from './picture.js';

const most = 80; // lines, where nothing is chosen

export function drawLines(ids) {
  const svg = document.getElementById('lines');
  const picture = svg.parentElement.getBoundingClientRect();
  svg.setAttribute('viewBox', `0 0 ${picture.width} ${picture.height}`);
  const middle = (id) => {
    const e = places.get(id) ?? places.get('outside');
    const r = e?.isConnected ? e.getBoundingClientRect() : null;
    return r && r.width
      ? [r.left + r.width / 2 - picture.left, r.top + r.height / 2 - picture.top] : null;
  };
  const shown = [...lists.conversations.values()]
    .filter((c) => (ids ? ids.has(c.From) || ids.has(c.To) : c.Sent + c.Received > 0))
    .sort((a, b) => b.Sent + b.Received - a.Sent - a.Received).slice(0, most);
  svg.replaceChildren(...shown.flatMap((c) => {
    const [from, to] = [middle(c.From), middle(c.To)];
    if (!from || !to) return [];
    const [x, y] = [(from[0] + to[0]) / 2, (from[1] + to[1]) / 2 - 24];
    const rate = c.Sent + c.Received;
    const line = shape('path', {
      d: `M${from} Q${x} ${y} ${to}`, 'stroke-width': 1 + Math.log10(1 + rate / 1000),
      class: rate ? '' : 'idle',
    });
    line.style.setProperty('--hue', hue(lists.endpoints.get(c.From)?.NetworkID ?? ''));
    return [line];
  }));
}
