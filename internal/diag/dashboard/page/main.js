// The entry point: it receives updates from the server and redraws what changed.

import { apply, broken, find, forget, highlighted, lists } from './model.js';
import { element, link } from './element.js';
import { drawNetworks, drawNodes, drawServices, highlight, moveFocus } from './map.js';
import { drawLines } from './lines.js';
import { drawDetails, forgetFindings } from './details.js';

const search = document.getElementById('search');
const changed = new Set(); // lists to redraw
const touched = new Set(); // nodes whose workloads changed
let scheduled = false;

function draw(...names) {
  for (const name of names) changed.add(name);
  if (scheduled) return;
  scheduled = true;
  requestAnimationFrame(() => {
    scheduled = false;
    drawNow();
  });
}

function drawNow() {
  const any = (...names) => names.some((n) => changed.has(n));
  if (any('nodes', 'endpoints')) drawNodes(touched);
  if (any('networks', 'endpoints', 'rates')) drawNetworks();
  if (any('services')) drawServices();
  if (any('events')) drawEvents();
  if (any('denials', 'networks')) drawDenials();
  if (any('about', 'nodes', 'networks', 'services', 'endpoints')) drawSummary();
  const selected = selection();
  const ids = highlighted(selected, search.value.trim());
  if (any('nodes', 'endpoints', 'services', 'selection')) highlight(ids);
  drawDetails(selected, () => draw('selection'));
  drawLines(ids);
  changed.clear();
  touched.clear();
}

// selection returns the object that the URL's fragment names, such as #nodes/ID.
function selection() {
  const [list, id] = location.hash.slice(1).split('/');
  const row = lists[list]?.get(decodeURIComponent(id ?? ''));
  return row ? { list, row } : null;
}

function drawSummary() {
  const about = lists.about.get('about') ?? {};
  const bad = broken();
  const part = about.Role === 'worker' ? `Visible from worker ${about.Node}: ` : '';
  const count = (list, one) => `${lists[list].size} ${one}${lists[list].size === 1 ? '' : 's'}`;
  const health = bad.length
    ? element('strong', { className: 'broken' }, `${bad.length} problem${bad.length === 1 ? '' : 's'}`)
    : element('strong', { className: 'healthy' }, 'no problems');
  document.getElementById('summary').replaceChildren(`${part}${[count('nodes', 'node'),
    count('networks', 'network'), count('services', 'service'), count('endpoints', 'endpoint'),
  ].join(', ')}: `, health);
  document.title = bad.length ? `(${bad.length}) heddle` : 'heddle';
  showError(about.Missing ?? '');
  const section = document.getElementById('broken');
  section.hidden = !bad.length;
  section.lastElementChild.replaceChildren(...bad.slice(0, 50).map(({ list, row }) => (
    element('li', {}, link(list, row), ` ${row.Broken}`))));
}

function showError(text) {
  const e = document.getElementById('trouble');
  e.textContent = text;
  e.hidden = !text;
}

function drawEvents() {
  const rows = [...lists.events].sort(([a], [b]) => (a < b ? 1 : -1)).slice(0, 100);
  document.getElementById('events').replaceChildren(...rows.map(([, e]) => (
    element('li', {}, element('time', { dateTime: e.Time }, new Date(e.Time).toLocaleTimeString()),
      ` ${formatEvent(e)}`))));
}

function drawDenials() {
  const rows = [...lists.denials.values()].sort((a, b) => new Date(b.Last) - new Date(a.Last));
  const section = document.getElementById('denials');
  section.hidden = !rows.length;
  section.lastElementChild.replaceChildren(...rows.map((d) => (
    element('li', {}, element('time', { dateTime: d.Last }, new Date(d.Last).toLocaleTimeString()),
      ` ${lists.networks.get(d.Network)?.Name ?? d.Network}: ${d.Verdict} ${d.From} → ${d.To}, ${d.Port}`))));
}

// formatEvent formats an event like `heddle events`.
function formatEvent(event) {
  const more = Object.entries(event.Attributes ?? {}).map(([k, v]) => `${k}=${v}`).join(', ');
  return [event.Node, event.Kind, event.Action, event.Name ?? event.ID, more && `(${more})`]
    .filter(Boolean).join(' ');
}

const node = new EventSource('live');
node.addEventListener('begin', forget);
node.addEventListener('changes', (event) => {
  const changes = JSON.parse(event.data);
  for (const id of apply(changes)) touched.add(id);
  draw(...Object.keys(changes));
  if (!(lists.about.get('about') ?? {}).Missing) showError('');
});
node.addEventListener('trouble', (event) => showError(JSON.parse(event.data)));
node.onerror = () => showError('Lost the connection to the node. Retrying…');

addEventListener('hashchange', () => {
  search.value = '';
  forgetFindings();
  draw('selection');
});
addEventListener('resize', () => draw('selection'));
search.addEventListener('input', () => draw('selection'));
addEventListener('keydown', (event) => {
  if (event.key === 'Escape') location.hash = '';
  if (event.key === '/' && event.target !== search) {
    search.focus();
    event.preventDefault();
  }
  if (event.key === 'Enter' && event.target === search) {
    const [first] = highlighted(null, search.value.trim()) ?? [];
    const match = first && find(first);
    if (match) location.hash = `${match.list}/${encodeURIComponent(first)}`;
  }
  moveFocus(event);
});
