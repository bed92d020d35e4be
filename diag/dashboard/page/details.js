// The details panel: an object's connections, replicas and settings, and a node's `heddle doctor` findings.

import { find, lists, siblings } from './model.js';
import { element, link, redraw, shape } from './element.js';
import { facts } from './facts.js';
import * as text from './text.js';

const maxItems = 50; // per list
const findings = new Map(); // node ID → findings, or null while doctor runs

// drawDetails shows the selected object. It calls again when more data has arrived.
export function drawDetails(selected, again) {
  const panel = document.getElementById('details');
  panel.hidden = !selected;
  if (!selected) return;
  const { list, row } = selected;
  const { kind, problems = [row.Broken], sections } = panels[list](row, again);
  redraw(panel, ...[
    element('a', { href: '#', className: 'close', title: 'Close (Esc)' }, '×'),
    element('h2', {}, element('small', {}, kind), ' ', row.Name),
    ...problems.filter(Boolean).map((why) => element('p', { className: 'broken' }, why)),
    ...sections,
  ].filter(Boolean));
}

const panels = {
  nodes: (node, again) => ({
    kind: 'node',
    sections: [history(node.ID), table(facts('nodes', node)), doctor(node, again), command(`node inspect ${node.Name}`)],
  }),
  networks: (network) => ({
    kind: 'network',
    sections: [history(network.ID), table(facts('networks', network)), command(`network inspect ${network.Name}`)],
  }),
  services: (service) => panels.groups([...lists.groups.values()].find((g) => g.Service === service.ID)),
  groups: (group) => {
    const service = lists.services.get(group.Service);
    return {
      kind: { service: 'service', device: 'device', workloads: 'workloads', gone: 'gone' }[group.Kind] ?? 'outside',
      sections: [
        edges('Incoming', group, 'To', 'From'),
        edges('Outgoing', group, 'From', 'To'),
        service ? items('Backends', service.Backends ?? [], backend) : replicas(group),
        table(service ? facts('services', service) : facts('groups', group)),
        service && command(`service inspect ${service.Network}/${service.Name}`),
      ],
    };
  },
  endpoints: (endpoint) => {
    const all = siblings(endpoint);
    return {
      kind: endpoint.Device ? 'device' : 'workload',
      problems: all.map((e) => e.Broken),
      sections: [
        table(facts('workloads', endpoint)),
        ...all.map((e) => table(facts('endpoints', e))),
        connections(all),
        command(`endpoint inspect ${endpoint.Node}/${endpoint.Name}`),
      ],
    };
  },
};

const command = (line) => element('code', {}, `heddle ${line}`);

// limited returns list items for the first values, and one that counts the rest.
function limited(values, draw) {
  const rest = values.length - maxItems;
  return [...values.slice(0, maxItems).map((v) => element('li', {}, ...[draw(v)].flat())),
    rest > 0 ? element('li', {}, `and ${rest} more`) : null];
}

function items(title, values, draw) {
  if (!values.length) return null;
  return element('section', {}, element('h3', {}, title), element('ul', { className: 'items' }, ...limited(values, draw)));
}

function table(pairs) {
  if (!pairs.length) return null;
  const value = (v) => (v.list ? reference(v.list, v.id) : v);
  return element('dl', {}, ...pairs.flatMap(([label, values]) => [
    element('dt', {}, label), element('dd', {}, element('ul', {}, ...limited(values, value)))]));
}

// reference links to an object, if it is known.
function reference(list, id, name = id) {
  const row = lists[list].get(id);
  return row ? link(list, row) : name;
}

// edges lists the edges that have a group at their own end, by the name of their other end.
function edges(title, group, own, other) {
  const name = (e) => `${lists.groups.get(e[other]).Name} ${e.Port}`;
  const all = [...lists.edges.values()].filter((e) => e[own] === group.ID);
  return items(title, all.sort((a, b) => name(a).localeCompare(name(b))), (e) => [
    reference('groups', e[other]), ` ${text.port([e])} `,
    element('span', { className: text.verdict([e]) }, text.verdictText(e)),
    element('small', {}, text.rates([e]).join(', ')),
    e.Addresses ? element('small', {}, `addresses include ${e.Addresses.join(', ')}`) : null,
  ]);
}

function backendState({ Used, Out }) {
  if (!Used) return Out;
  return Out ? `${Out}, active as a last resort` : 'active';
}

const backend = (b) => [
  reference('endpoints', b.Endpoint, b.Workload), ' on ', reference('nodes', b.NodeID, b.Node), ' ',
  element('span', { className: b.Out ? 'broken' : 'healthy' }, backendState(b)),
  element('small', {}, [...(b.IPs ?? []), b.Detail].filter(Boolean).join(', ')),
];

function replicas(group) {
  const members = [...lists.endpoints.values()].filter((e) => e.Group === group.ID);
  const workloads = new Map(members.map((e) => [`${e.Node} ${e.Name}`, e]));
  const sorted = [...workloads].sort(([a], [b]) => a.localeCompare(b, undefined, { numeric: true }));
  return items(group.Kind === 'device' ? 'Connects through' : 'Replicas', sorted, ([, e]) => [
    link('endpoints', e), ' on ', reference('nodes', e.NodeID, e.Node), ' ',
    element('span', { className: 'broken' }, siblings(e).map((s) => s.Broken).find(Boolean)),
    element('small', {}, siblings(e).flatMap((s) => [s.IPv4, s.IPv6]).filter(Boolean).join(', ')),
  ]);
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
    element('figcaption', {}, `Last hour, peak ${text.bytes(top / 60)}/s`));
}

// connections lists a workload's traffic, by peer.
function connections(endpoints) {
  const own = new Set(endpoints.map((e) => e.ID));
  const all = [...lists.conversations.values()].filter((c) => own.has(c.From) || own.has(c.To));
  const name = (row) => (row.NodeID ? `${row.Node}/${row.Name}` : row.Name);
  return items('Connections', all, (c) => {
    const isFrom = own.has(c.From);
    const other = find(isFrom ? c.To : c.From);
    const [sent, received] = isFrom ? [c.Sent, c.Received] : [c.Received, c.Sent];
    const figures = [c.Started && text.perSecond(c.Started, 'connections or UDP packets'),
      c.Connections && `${c.Connections} open, sends ${text.bytes(sent)}/s, receives ${text.bytes(received)}/s`];
    return [other ? link(other.list, other.row) : c.To, other?.row.NodeID ? ` on ${other.row.Node}` : null,
      element('small', {}, figures.filter(Boolean).join(', ')),
      other ? command(`trace ${name(endpoints[0])} ${name(other.row)}`) : null];
  });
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
    const { Findings, ProblemList } = await response.json();
    const listed = (ProblemList ?? []).map((p) => ({ Verdict: p.Severity, Name: p.Code, Found: p.Text, Mend: p.Remedy }));
    const bad = [...listed, ...(Findings ?? []).filter((f) => f.Verdict !== 'ok' && !f.Code)];
    return bad.length ? bad : [{ Verdict: 'ok', Name: '', Found: 'No problems found.' }];
  } catch (e) {
    return [{ Verdict: 'problem', Name: 'doctor', Found: e.message }];
  }
}

const finding = (f) => element('div', { className: { outage: 'broken', problem: 'broken', ok: 'healthy' }[f.Verdict] ?? '' },
  element('strong', {}, f.Name), ` ${f.Found}`, f.Mend ? element('code', {}, f.Mend) : null);

// forgetFindings makes doctor run again the next time that the panel opens.
export function forgetFindings() { findings.clear(); }
