// The service map: a box for each group of replicas, and an arrow for each client and port.

import { byName, lists } from './model.js';
import { colored, element, link, redraw, shape } from './element.js';
import { applications, columnsOf, layOut, size } from './layout.js';
import * as text from './text.js';

const listBelow = 720; // pixels; a narrower map is drawn as a list
const minZoom = 0.7; // a map that is still too wide scrolls
const filterAbove = 16; // groups; in a larger map, a selection hides the rest instead of dimming it
const maxGroups = 200;
const maxEdges = 600;
const arrowLength = 8;

const map = document.getElementById('map');
let focus = null; // the IDs of the groups that match the search or the selection
let hovered = null; // a group's ID

// drawMap draws the map. ids are the groups to emphasize, or null for none.
export function drawMap(ids) {
  focus = ids;
  const { groups, edges, note } = visible();
  const { parts, unconnected } = applications(groups, edges);
  const width = map.clientWidth - 34; // the padding and border of a part
  const draw = map.clientWidth < listBelow ? partAsList : (part) => partAsGraph(part, width);

  const scrolled = [...map.children].map((e) => e.scrollLeft);
  redraw(map, ...[
    note && element('p', { className: 'note' }, note),
    ...parts.map((part) => element('div', { className: 'part' }, draw(part))),
    unconnected.length && element('div', { className: 'part unconnected' },
      element('h3', {}, 'No connections seen'), ...unconnected.map((g) => box(g, []))),
  ].filter(Boolean));
  scrolled.forEach((left, i) => left && map.children[i]?.scrollTo(left, 0));
  emphasize();
}

// visible returns the groups and edges to draw, and a note if those are not all.
function visible() {
  let groups = byName('groups');
  let edges = [...lists.edges.values()];
  const total = groups.length;
  if (!total) return { groups, edges, note: 'No workloads are attached.' };

  let note = '';
  if (focus && total > filterAbove) {
    edges = edges.filter((e) => focus.has(e.From) || focus.has(e.To));
    const shown = new Set([...focus, ...edges.flatMap((e) => [e.From, e.To])]);
    groups = groups.filter((g) => shown.has(g.ID));
    note = `Showing ${groups.length} of ${total} groups. Clear the search or close the details to see all.`;
  }
  if (groups.length > maxGroups || edges.length > maxEdges) {
    edges = edges.sort((a, b) => Boolean(b.Failing) - Boolean(a.Failing) || weight(b) - weight(a)).slice(0, maxEdges);
    const connected = new Set(edges.flatMap((e) => [e.From, e.To]));
    groups = groups.sort((a, b) => connected.has(b.ID) - connected.has(a.ID)).slice(0, maxGroups);
    note = 'The map is too large to show in full. Search, or select a network, to see the rest.';
  }
  return { groups, edges, note };
}

// weight is an edge's line width. It grows with the logarithm of its traffic.
function weight(e) {
  const magnitude = Math.max(Math.log10(1 + (e.Started ?? 0)), Math.log10(1 + (e.Bytes ?? 0) / 5000));
  return 1.2 + Math.min(magnitude, 3) * 0.8;
}

function partAsGraph(part, width) {
  const layout = layOut(part, width);
  const svg = shape('svg', { width: layout.width, height: layout.height, 'aria-hidden': true });
  svg.append(...layout.arrows.map(arrow));
  const graph = element('div', { className: 'graph' }, svg, ...layout.boxes.map((b) => {
    const e = box(b.group, b.rows.map((edges) => row(edges, edges[0].From === edges[0].To ? '↻ ' : '')));
    Object.assign(e.style, { left: `${b.x}px`, top: `${b.y}px`, width: `${size.width}px`, height: `${b.height}px` });
    return e;
  }));
  Object.assign(graph.style, {
    width: `${layout.width}px`, height: `${layout.height}px`, zoom: Math.max(Math.min(width / layout.width, 1), minZoom),
  });
  return graph;
}

// partAsList lists the groups from clients to servers, each with its outgoing edges.
function partAsList({ groups, edges }) {
  const column = columnsOf(groups, edges);
  const sorted = groups.filter((g) => g.Kind !== 'external').sort((a, b) => column.get(a.ID) - column.get(b.ID));
  return element('div', { className: 'list' }, ...sorted.map((g) => box(g, edges
    .filter((e) => e.From === g.ID).sort((a, b) => a.ID.localeCompare(b.ID))
    .map((e) => row([e], `→ ${lists.groups.get(e.To).Name} `)))));
}

function box(group, rows) {
  const isDegraded = (group.Active ?? 0) < (group.Replicas ?? 0);
  const health = group.Broken || group.Kind === 'gone' ? 'broken' : isDegraded && 'degraded';
  const project = group.Project && !group.Name.startsWith(group.Project) ? group.Project : null;
  return link('groups', group, {
    className: ['box', group.Kind, health].filter(Boolean).join(' '),
    title: [group.Name, group.Broken].filter(Boolean).join(': '),
    'data-group': group.ID,
  },
  element('span', { className: 'head' },
    element('strong', {}, group.Name),
    element('span', { className: 'networks' }, element('small', {}, project),
      ...(group.Networks ?? []).slice(0, 3).map((id) => colored(element('i'), id))),
    element('small', { className: 'replicas' }, text.replicas(group))),
  rows.length ? element('span', { className: 'rows' }, ...rows) : null);
}

const marks = { allowed: '✓', denied: '✕', refused: '✕', failing: '✕', audited: '!' };

function row(edges, prefix) {
  const verdict = text.verdict(edges);
  const [rate] = text.rates(edges);
  const denial = edges.some((e) => e.Partly) ? 'partly denied' : 'denied';
  return element('span', { className: `port ${verdict}`, title: edges.slice(0, 20).map(describe).join('\n') },
    element('b', {}, marks[verdict]),
    element('span', {}, prefix + text.port(edges)),
    element('small', {}, { denied: denial, refused: 'refused', failing: 'failing' }[verdict] ?? rate));
}

function describe(e) {
  const facts = [text.port([e]), ...text.rates([e]), text.verdictText(e)].filter(Boolean);
  return `${lists.groups.get(e.From).Name} → ${lists.groups.get(e.To).Name}: ${facts.join(', ')}`;
}

function arrow({ edge, points }) {
  const [x, y] = points.at(-1);
  const base = x - Math.sign(x - points[0][0]) * arrowLength;
  const line = [...points.slice(0, -1), [base, y]].map(([px, py], i) => {
    if (i % 2 === 0) return `${i ? 'L' : 'M'}${px},${py}`;
    const [fromX, fromY] = points[i - 1];
    return `C${(fromX + px) / 2},${fromY} ${(fromX + px) / 2},${py} ${px},${py}`;
  });

  const isIdle = !edge.Started && !edge.Bytes;
  const g = shape('g', {
    class: `edge ${text.verdict([edge])} ${isIdle ? 'idle' : ''}`, 'data-from': edge.From, 'data-to': edge.To,
  });
  g.append(shape('path', { d: line.join(' '), 'stroke-width': weight(edge) }),
    shape('polygon', { points: `${x},${y} ${base},${y - 4.5} ${base},${y + 4.5}` }));
  return g;
}

// emphasize dims everything except the groups under the pointer or in focus, and their neighbors.
function emphasize() {
  const ids = lists.groups.has(hovered) ? new Set([hovered]) : focus;
  const near = new Set(ids);
  for (const e of ids ? lists.edges.values() : []) {
    if (ids.has(e.From) || ids.has(e.To)) near.add(e.From).add(e.To);
  }
  for (const e of map.querySelectorAll('.edge')) {
    e.classList.toggle('dim', Boolean(ids) && !ids.has(e.dataset.from) && !ids.has(e.dataset.to));
  }
  for (const e of map.querySelectorAll('.box')) {
    e.classList.toggle('dim', Boolean(ids) && !near.has(e.dataset.group));
    e.classList.toggle('focus', Boolean(focus?.has(e.dataset.group)));
  }
}

function hover(id) {
  if (id === hovered) return;
  hovered = id;
  emphasize();
}

map.addEventListener('pointermove', (event) => {
  if (event.pointerType === 'mouse') hover(event.target.closest('.box')?.dataset.group);
});
map.addEventListener('pointerleave', () => hover(null));
