// The details panel: an object's fields and connections, and a node's `heddle doctor` findings.

import { bytes, find, lists, siblings } from './model.js';
import { element, link, redraw, shape } from './element.js';

const maxItems = 50; // per nested list
const kinds = { nodes: 'node', networks: 'network', services: 'service', endpoints: 'workload' };
const backendLabels = { Used: 'Active', Out: 'State' }; // shown instead of these JSON names
const findings = new Map(); // node ID → findings, or null while doctor runs

// drawDetails shows the selected object. It calls again when more data has arrived.
export function drawDetails(selected, again) {
  const panel = document.getElementById('details');
  panel.hidden = !selected;
  if (!selected) return;
  const { list, row } = selected;
  const rows = list === 'endpoints' ? siblings(row) : [row];
  redraw(panel, ...[
    element('a', { href: '#', className: 'close', title: 'Close (Esc)' }, '×'),
    element('h2', {}, element('small', {}, kinds[list]), ' ', row.Name),
    ...rows.filter((r) => r.Broken).map((r) => element('p', { className: 'broken' }, r.Broken)),
    history(row.ID),
    connections(rows),
    ...rows.map(fields),
    list === 'nodes' ? doctor(row, again) : null,
    list === 'endpoints' ? null
      : element('p', {}, element('code', {}, `heddle ${kinds[list]} inspect ${row.Name}`)),
  ].filter(Boolean));
}

// fields lists a row's non-empty fields, under their JSON names.
function fields(row) {
  const out = element('dl');
  const isBackend = typeof row.Used === 'boolean';
  for (const [name, value] of Object.entries(row)) {
    if (name === 'Broken' || isEmpty(value)) continue;
    const label = (isBackend && backendLabels[name]) || name;
    out.append(element('dt', {}, label), element('dd', {}, name === 'ID' ? value : render(value)));
  }
  return out;
}

const isEmpty = (v) => v === null || v === '' || v === false
  || (typeof v === 'object' && Object.keys(v).length === 0);

function render(value) {
  if (Array.isArray(value)) {
    const items = value.slice(0, maxItems).map((v) => element('li', {}, render(v)));
    if (value.length > maxItems) items.push(element('li', {}, `and ${value.length - maxItems} more`));
    return element('ul', {}, ...items);
  }
  if (typeof value === 'object') return fields(value);
  const known = typeof value === 'string' ? find(value) : null;
  return known ? link(known.list, known.row) : String(value);
}

// history draws the traffic of the last hour.
function history(id) {
  const h = lists.history.get(id);
  if (!h?.Sent?.length) return null;
  const sums = h.Sent.map((sent, i) => sent + h.Received[i]);
  const top = Math.max(...sums, 1);
  const points = sums.map((v, i) => `${60 - sums.length + i},${20 - (v / top) * 19}`).join(' ');
  const svg = shape('svg', { viewBox: '0 0 60 20', preserveAspectRatio: 'none', class: 'history' });
  svg.append(shape('polyline', { points }));
  return element('figure', {}, svg,
    element('figcaption', {}, `Last hour, peak ${bytes(top / 60)}/s`));
}

// connections lists the endpoints' TCP connections, by peer.
function connections(rows) {
  const own = new Set(rows.map((r) => r.ID));
  const items = [];
  for (const c of lists.conversations.values()) {
    if (!own.has(c.From) && !own.has(c.To)) continue;
    const out = own.has(c.From);
    const other = find(out ? c.To : c.From);
    const [sent, received] = out ? [c.Sent, c.Received] : [c.Received, c.Sent];
    items.push(element('li', {}, other ? link(other.list, other.row) : c.To,
      ` ${c.Connections} connection${c.Connections === 1 ? '' : 's'}, ↑ ${bytes(sent)}/s ↓ ${bytes(received)}/s`,
      other ? element('code', {}, `heddle trace ${rows[0].Name} ${other.row.Name}`) : null));
  }
  return items.length
    ? element('section', {}, element('h3', {}, 'Connections'), element('ul', {}, ...items.slice(0, maxItems)))
    : null;
}

// doctor shows a node's problems. The checks run when the panel opens and when the button is pressed.
function doctor(node, again) {
  const run = () => {
    findings.set(node.ID, null);
    examine(node).then((result) => {
      findings.set(node.ID, result);
      again();
    });
  };
  if (!findings.has(node.ID)) run();
  const result = findings.get(node.ID);
  const button = element('button', {
    type: 'button', disabled: !result, onclick: () => { run(); again(); },
  }, 'Run again');
  return element('section', { className: 'doctor' }, element('h3', {}, 'heddle doctor'),
    ...(result ? result.map(finding) : [element('p', {}, 'Running checks…')]), button);
}

// examine runs doctor on a node. A failed request is returned as a finding.
async function examine(node) {
  try {
    const response = await fetch(`doctor/${encodeURIComponent(node.ID)}`);
    if (!response.ok) throw new Error(await response.text());
    const bad = ((await response.json()).Findings ?? []).filter((f) => f.Verdict !== 'ok');
    return bad.length ? bad : [{ Verdict: 'ok', Name: '', Found: 'No problems found.' }];
  } catch (e) {
    return [{ Verdict: 'problem', Name: 'doctor', Found: e.message }];
  }
}

const finding = (f) => element('div', { className: { problem: 'broken', ok: 'healthy' }[f.Verdict] ?? '' },
  element('strong', {}, f.Name), ` ${f.Found}`, f.Mend ? element('code', {}, f.Mend) : null);

// forgetFindings makes doctor run again the next time that the panel opens.
export function forgetFindings() { findings.clear(); }
