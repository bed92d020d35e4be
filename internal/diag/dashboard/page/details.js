// What is known of one thing: what `inspect` says, who talks to it, and for a node what doctor finds.

import { bytes, find, lists, siblings } from './model.js';
import { element, link, redraw, shape } from './element.js';

const most = 50; // rows of a list in a list
const kinds = { nodes: 'node', networks: 'network', services: 'service', endpoints: 'workload' };
const findings = new Map(); // by nodes' IDs: what doctor said

// drawDetails shows the chosen thing; again is called when there is more to show.
export function drawDetails(chosen, again) {
  const panel = document.getElementById('details');
  panel.hidden = !chosen;
  if (!chosen) return;
  const { list, row } = chosen;
  const rows = list === 'endpoints' ? siblings(row) : [row];
  redraw(panel, ...[
    element('a', { href: '#', className: 'close', title: 'Close (Esc)' }, '×'),
    element('h2', {}, element('small', {}, kinds[list]), ' ', row.Name),
    ...rows.filter((r) => r.Broken).map((r) => element('p', { className: 'broken' }, r.Broken)),
    history(row.ID),
    talks(rows),
    ...rows.map(facts),
    list === 'nodes' ? doctor(row, again) : null,
    list === 'endpoints' ? null
      : element('p', {}, element('code', {}, `heddle ${kinds[list]} inspect ${row.Name}`)),
  ].filter(Boolean));
}

// facts are a row's fields, as `inspect` has them.
function facts(row) {
  const out = element('dl');
  for (const [name, value] of Object.entries(row)) {
    if (name === 'Broken' || isEmpty(value)) continue;
    out.append(element('dt', {}, name), element('dd', {}, name === 'ID' ? value : shown(value)));
  }
  return out;
}

const isEmpty = (v) => v === null || v === '' || v === false
  || (typeof v === 'object' && Object.keys(v).length === 0);

function shown(value) {
  if (Array.isArray(value)) {
    const items = value.slice(0, most).map((v) => element('li', {}, shown(v)));
    if (value.length > most) items.push(element('li', {}, `and ${value.length - most} more`));
    return element('ul', {}, ...items);
  }
  if (typeof value === 'object') return facts(value);
  const known = typeof value === 'string' ? find(value) : null;
  return known ? link(known.list, known.row) : String(value);
}

// history draws what passed in the last hour.
function history(id) {
  const h = lists.history.get(id);
  if (!h?.Sent?.length) return null;
  const sums = h.Sent.map((sent, i) => sent + h.Received[i]);
  const top = Math.max(...sums, 1);
  const points = sums.map((v, i) => `${60 - sums.length + i},${20 - (v / top) * 19}`).join(' ');
  const svg = shape('svg', { viewBox: '0 0 60 20', preserveAspectRatio: 'none', class: 'history' });
  svg.append(shape('polyline', { points }));
  return element('figure', {}, svg,
    element('figcaption', {}, `the last hour; at most ${bytes(top / 60)}/s`));
}

// talks lists who talks to the endpoints.
function talks(rows) {
  const own = new Set(rows.map((r) => r.ID));
  const items = [];
  for (const c of lists.conversations.values()) {
    if (!own.has(c.From) && !own.has(c.To)) continue;
    const out = own.has(c.From);
    const other = find(out ? c.To : c.From);
    const [sent, received] = out ? [c.Sent, c.Received] : [c.Received, c.Sent];
    items.push(element('li', {}, other ? link(other.list, other.row) : c.To,
      ` ${c.Connections} connections, ↑ ${bytes(sent)}/s ↓ ${bytes(received)}/s`,
      other ? element('code', {}, `heddle trace ${rows[0].Name} ${other.row.Name}`) : null));
  }
  return items.length
    ? element('section', {}, element('h3', {}, 'Talks to'), element('ul', {}, ...items.slice(0, most)))
    : null;
}

// doctor shows what is wrong on a node. It is asked once while the details are open, or by the button.
function doctor(node, again) {
  const look = () => {
    findings.set(node.ID, null);
    ask(node).then((said) => {
      findings.set(node.ID, said);
      again();
    });
  };
  if (!findings.has(node.ID)) look();
  const said = findings.get(node.ID);
  const button = element('button', {
    type: 'button', disabled: !said, onclick: () => { look(); again(); },
  }, 'Look again');
  return element('section', { className: 'doctor' }, element('h3', {}, 'heddle doctor'),
    ...(said ? said.map(finding) : [element('p', {}, 'looking …')]), button);
}

// ask has a node examined. What it can't do is a finding, too.
async function ask(node) {
  try {
    const answer = await fetch(`doctor/${encodeURIComponent(node.ID)}`);
    if (!answer.ok) throw new Error(await answer.text());
    const bad = ((await answer.json()).Findings ?? []).filter((f) => f.Verdict !== 'ok');
    return bad.length ? bad : [{ Name: '', Found: 'All well.' }];
  } catch (e) {
    return [{ Verdict: 'problem', Name: 'doctor', Found: e.message }];
  }
}

const finding = (f) => element('div', { className: f.Verdict === 'problem' ? 'broken' : '' },
  element('strong', {}, f.Name), ` ${f.Found}`, f.Mend ? element('code', {}, f.Mend) : null);

// forgetFindings has doctor look again when details are opened the next time.
export function forgetFindings() { findings.clear(); }
