// The entry point: it receives updates from the server and redraws what changed.

import { apply, find, forget, highlighted, highlightedGroups, lists, siblings } from './model.js';
import { element } from './element.js';
import { drawMap } from './map.js';
import { drawNetworks } from './networks.js';
import { drawNodes, drawServices, highlight, moveFocus } from './hosts.js';
import { drawLines } from './lines.js';
import { drawDetails, forgetFindings } from './details.js';
import { drawProblems } from './problems.js';
import { count, health, sentence } from './text.js';

const search = document.getElementById('search');
const changed = new Set(); // lists to redraw
const touched = new Set(); // nodes whose workloads changed
const maxSilence = 30000; // milliseconds; the server sends something at least every 15 seconds
let trouble = ''; // why the lists are not current
let watchdog = 0;
let scheduled = false;
let view = new URLSearchParams(location.search).get('view') === 'hosts' ? 'hosts' : 'map';

function draw(...names) {
  for (const name of names) changed.add(name);
  if (scheduled) return;
  scheduled = true;
  requestAnimationFrame(() => {
    scheduled = false;
    drawNow();
  });
}

const any = (...names) => names.some((n) => changed.has(n));

function drawNow() {
  if (any('networks', 'endpoints', 'rates')) drawNetworks();
  if (any('events')) drawEvents();
  if (any('denials', 'networks')) drawDenials();
  if (any('about', 'nodes', 'networks', 'services', 'endpoints')) drawSummary();
  if (any('problems', 'nodes', 'services', 'endpoints')) drawProblems();
  const selected = selection();
  drawDetails(selected, () => draw('selection')); // first, because the panel narrows the view

  for (const button of document.querySelectorAll('nav button')) {
    button.setAttribute('aria-pressed', button.value === view);
    document.getElementById(`${button.value}-view`).hidden = button.value !== view;
  }
  if (view === 'hosts') drawHosts(selected);
  else if (any('groups', 'edges', 'endpoints', 'about', 'selection', 'view')) {
    drawMap(highlightedGroups(selected, search.value.trim()));
  }
  changed.clear();
}

function drawHosts(selected) {
  if (any('nodes', 'endpoints', 'view')) drawNodes(touched);
  touched.clear();
  if (any('services', 'view')) drawServices();
  const ids = highlighted(selected, search.value.trim());
  if (any('nodes', 'endpoints', 'services', 'selection', 'view')) highlight(ids);
  const isWorkload = selected?.list === 'endpoints' && !search.value.trim(); // ids then includes its peers
  drawLines(isWorkload ? new Set(siblings(selected.row).map((e) => e.ID)) : ids);
}

// selection returns the object that the URL's fragment names, such as #nodes/ID.
function selection() {
  const [list, id] = location.hash.slice(1).split('/');
  const row = lists[list]?.get(decodeURIComponent(id ?? ''));
  return row ? { list, row } : null;
}

function drawSummary() {
  const about = lists.about.get('about');
  const part = about?.Role === 'worker' ? `Visible from worker ${about.Node}: ` : '';
  const sizes = ['node', 'network', 'service', 'endpoint'].map((one) => count(lists[`${one}s`].size, one));
  const verdicts = health(trouble ? null : about)
    .flatMap(([className, text], i) => [i ? ', ' : '', element('strong', { className }, text)]);
  document.getElementById('summary').replaceChildren(about ? `${part}${sizes.join(', ')}: ` : '', ...verdicts);
  document.title = about?.Problems ? `(${about.Problems}) heddle` : 'heddle';

  const banner = document.getElementById('trouble');
  banner.textContent = trouble || about?.Missing || '';
  banner.hidden = !banner.textContent;
}

// setTrouble says why the lists are not current or, with '', that they are.
function setTrouble(text) {
  clearTimeout(watchdog);
  if (!text) watchdog = setTimeout(setTrouble, maxSilence, 'The node has stopped sending updates.');
  if (text === trouble) return;
  trouble = text;
  draw('about');
}

const failures = new Set(['down', 'lost', 'silent', 'lossy', 'refused']);

function drawEvents() {
  const rows = [...lists.events].sort(([a], [b]) => (a < b ? 1 : -1)).slice(0, 100);
  document.getElementById('events').replaceChildren(...rows.map(([, e]) => (
    element('li', { className: failures.has(e.Action) ? 'broken' : '' }, element('time', { dateTime: e.Time }, new Date(e.Time).toLocaleTimeString()),
      ` ${sentence(e)}`))));
}

function drawDenials() {
  const rows = [...lists.denials.values()].sort((a, b) => new Date(b.Last) - new Date(a.Last));
  const section = document.getElementById('denials');
  section.hidden = !rows.length;
  section.lastElementChild.replaceChildren(...rows.map((d) => (
    element('li', {}, element('time', { dateTime: d.Last }, new Date(d.Last).toLocaleTimeString()),
      ` ${lists.networks.get(d.Network)?.Name ?? d.Network}: ${d.Verdict} ${d.From} → ${d.To}, ${d.Port}`))));
}

const node = new EventSource('live');
node.addEventListener('begin', () => {
  forget();
  for (const name of Object.keys(lists)) changed.add(name); // an empty list is not sent again
});
node.addEventListener('changes', (event) => {
  const changes = JSON.parse(event.data);
  for (const id of apply(changes)) touched.add(id);
  draw(...Object.keys(changes));
  setTrouble('');
});
node.addEventListener('trouble', (event) => setTrouble(JSON.parse(event.data)));
node.onerror = () => setTrouble('Lost the connection to the node. Retrying…');

document.querySelector('nav').addEventListener('click', (event) => {
  view = event.target.value ?? view;
  history.replaceState(null, '', `${location.pathname}${view === 'map' ? '' : `?view=${view}`}${location.hash}`);
  draw('view');
});
addEventListener('hashchange', () => {
  search.value = '';
  forgetFindings();
  draw('selection');
});
addEventListener('resize', () => draw('selection'));
new ResizeObserver(() => draw()).observe(document.getElementById('hosts-view')); // its lines follow the cards
search.addEventListener('input', () => draw('selection'));
addEventListener('keydown', (event) => {
  if (event.key === 'Escape') {
    location.hash = '';
    search.value = '';
    draw('selection');
  }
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
