// The page: what the node tells comes in here, and what changed is drawn anew.

import { apply, broken, find, forget, lists, lit } from './model.js';
import { element, link } from './element.js';
import { drawNetworks, drawNodes, drawServices, light, walk } from './picture.js';
import { drawLines } from './lines.js';
import { drawDetails, forgetFindings } from './details.js';

const search = document.getElementById('search');
const changed = new Set(); // lists that are to be drawn again
const touched = new Set(); // nodes with other workloads
let waits = false;

function draw(...names) {
  for (const name of names) changed.add(name);
  if (waits) return;
  waits = true;
  requestAnimationFrame(() => {
    waits = false;
    drawNow();
  });
}

function drawNow() {
  const any = (...names) => names.some((n) => changed.has(n));
  if (any('nodes', 'endpoints')) drawNodes(touched);
  if (any('networks', 'endpoints', 'rates')) drawNetworks();
  if (any('services')) drawServices();
  if (any('events')) drawEvents();
  if (any('about', 'nodes', 'networks', 'services', 'endpoints')) drawSummary();
  const chosen = chosenThing();
  const ids = lit(chosen, search.value.trim());
  if (any('nodes', 'endpoints', 'services', 'choice')) light(ids);
  drawDetails(chosen, () => draw('choice'));
  drawLines(ids);
  changed.clear();
  touched.clear();
}

// chosenThing is what the address of the page names, as #nodes/ID.
function chosenThing() {
  const [list, id] = location.hash.slice(1).split('/');
  const row = lists[list]?.get(decodeURIComponent(id ?? ''));
  return row ? { list, row } : null;
}

function drawSummary() {
  const about = lists.about.get('about') ?? {};
  const bad = broken();
  const part = about.Role === 'worker' ? `${about.Node}, a worker, knows ` : '';
  const count = (list, one) => `${lists[list].size} ${one}${lists[list].size === 1 ? '' : 's'}`;
  document.getElementById('summary').textContent = `${part}${[count('nodes', 'node'),
    count('networks', 'network'), count('services', 'service'), count('endpoints', 'endpoint'),
  ].join(', ')}: ${bad.length ? `${bad.length} broken` : 'all well'}`;
  document.title = bad.length ? `(${bad.length}) heddle` : 'heddle';
  trouble(about.Missing ?? '');
  const section = document.getElementById('broken');
  section.hidden = !bad.length;
  section.lastElementChild.replaceChildren(...bad.slice(0, 50).map(({ list, row }) => (
    element('li', {}, link(list, row), ` ${row.Broken}`))));
}

function trouble(text) {
  const e = document.getElementById('trouble');
  e.textContent = text;
  e.hidden = !text;
}

function drawEvents() {
  const rows = [...lists.events].sort(([a], [b]) => (a < b ? 1 : -1)).slice(0, 100);
  document.getElementById('events').replaceChildren(...rows.map(([, e]) => (
    element('li', {}, element('time', { dateTime: e.Time }, new Date(e.Time).toLocaleTimeString()),
      ` ${said(e)}`))));
}

// said is an event as `heddle events` tells it.
function said(event) {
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
  if (!(lists.about.get('about') ?? {}).Missing) trouble('');
});
node.addEventListener('trouble', (event) => trouble(JSON.parse(event.data)));
node.onerror = () => trouble('The page has no connection to the node; it tries again.');

addEventListener('hashchange', () => {
  search.value = '';
  forgetFindings();
  draw('choice');
});
addEventListener('resize', () => draw('choice'));
search.addEventListener('input', () => draw('choice'));
addEventListener('keydown', (event) => {
  if (event.key === 'Escape') location.hash = '';
  if (event.key === '/' && event.target !== search) {
    search.focus();
    event.preventDefault();
  }
  if (event.key === 'Enter' && event.target === search) {
    const [first] = lit(null, search.value.trim()) ?? [];
    const thing = first && find(first);
    if (thing) location.hash = `${thing.list}/${encodeURIComponent(first)}`;
  }
  walk(event);
});
