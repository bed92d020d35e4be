// The lines of the view by host. A wider line carries more traffic. Lines run through the gaps
// between labels and between node cards, so that they never cover text.

import { lists } from './model.js';
import { colored, shape } from './element.js';
import { anchors } from './hosts.js';

const maxLines = 80;
const maxUnselected = 20; // more lines than these appear only for a selection or a search
const lane = 6; // pixels from a label's bottom edge to the middle of the gap below it
const gutter = 9; // pixels from a card's edge to the middle of the gap beside it
const cornerRadius = 6;

// traffic estimates the bytes per second, counting a kilobyte for each short connection.
const traffic = (c) => c.Sent + c.Received + 1000 * (c.Started ?? 0);

// drawLines draws the connections of the given endpoints, or all active ones if ids is null.
export function drawLines(ids) {
  const svg = document.getElementById('lines');
  const origin = svg.parentElement.getBoundingClientRect();
  svg.setAttribute('viewBox', `0 0 ${origin.width} ${origin.height}`);
  const box = (e) => {
    const r = e.getBoundingClientRect();
    return new DOMRect(r.x - origin.x, r.y - origin.y, r.width, r.height);
  };
  const end = (id) => {
    const e = anchors.get(id) ?? anchors.get('outside');
    const r = e?.isConnected ? box(e) : null;
    if (!r?.width) return null;
    const card = e.closest('.node');
    return { x: r.left + r.width / 2, y: r.bottom, card: card && box(card) };
  };
  const shown = [...lists.conversations.values()]
    .filter((c) => (ids ? ids.has(c.From) || ids.has(c.To) : traffic(c) > 0))
    .sort((a, b) => traffic(b) - traffic(a)).slice(0, maxLines)
    .sort((a, b) => (a.From + a.To).localeCompare(b.From + b.To)); // keeps each line's offset stable
  if (!ids && shown.length > maxUnselected) shown.length = 0;
  svg.replaceChildren(...shown.flatMap((c, i) => {
    const ends = [end(c.From), end(c.To)];
    if (ends.includes(null)) return [];
    const rate = traffic(c);
    const line = shape('g');
    line.append(shape('path', {
      d: rounded(route(...ends, ((i % 3) - 1) * 4)),
      'stroke-width': 1 + Math.log10(1 + rate / 1000),
      class: rate ? '' : 'idle',
    }), ...ends.map((e) => shape('circle', { cx: e.x, cy: e.y, r: 3 })));
    return [colored(line, lists.endpoints.get(c.From)?.NetworkID ?? '')];
  }));
}

// route returns the corners of a line between the bottom edges of two labels. A service has no
// card. offset separates lines that share a gap between cards.
function route(a, b, offset) {
  if (!b.card || (a.card && b.card.left < a.card.left)) [a, b] = [b, a];
  const [laneA, laneB] = [a.y + lane, b.y + lane];
  let between = [];
  if (b.card && (laneA !== laneB || a.card?.left !== b.card.left)) {
    const fromLeft = (a.card?.right ?? a.x) < b.card.left;
    const enter = (fromLeft ? b.card.left - gutter : b.card.right + gutter) + offset;
    const leave = a.card ? a.card.right + gutter + offset : enter;
    between = [[enter, laneA], [enter, laneB]];
    if (Math.abs(enter - leave) > gutter) { // other cards are in the way
      const y = (b.card.top < a.card.top ? a.card.top - gutter : a.card.bottom + gutter) + offset;
      between = [[leave, laneA], [leave, y], [enter, y], [enter, laneB]];
    }
  }
  return [[a.x, a.y], [a.x, laneA], ...between, [b.x, laneB], [b.x, b.y]];
}

// rounded returns SVG path data for a polyline with rounded corners.
function rounded(points) {
  const toward = (p, q) => {
    const part = Math.min(cornerRadius / Math.hypot(q[0] - p[0], q[1] - p[1]), 0.5);
    return [p[0] + (q[0] - p[0]) * part, p[1] + (q[1] - p[1]) * part];
  };
  const corners = points.slice(1, -1)
    .map((p, i) => `L${toward(p, points[i])} Q${p} ${toward(p, points[i + 2])}`);
  return `M${points[0]} ${corners.join(' ')} L${points.at(-1)}`;
}
