// The cluster's problems, each with its remedy.

import { lists } from './model.js';
import { element, link, redraw } from './element.js';

const maxClients = 8; // on one card
const maxDestinations = 3;
const listOf = { node: 'nodes', network: 'networks', service: 'services', workload: 'endpoints' };

export function drawProblems() {
  const all = [...lists.problems.values()].sort((a, b) => a.Rank - b.Rank);
  const urgent = all.filter((p) => p.Severity !== 'advice');
  const advice = all.filter((p) => p.Severity === 'advice');
  for (const [id, rows] of [['broken', urgent], ['advice', advice]]) {
    const section = document.getElementById(id);
    section.hidden = !rows.length;
    redraw(section.lastElementChild, ...rows.map(entry));
  }
  document.querySelector('#advice summary').textContent = `Advice (${advice.length})`;
}

function entry(p) {
  const nodes = p.Nodes ?? [];
  const where = nodes.length > 3 ? `${nodes.length} nodes` : nodes.join(', ');
  const facts = [p.Code, where && `on ${where}`, p.Since && `since ${new Date(p.Since).toLocaleString()}`];
  const list = p.Group ? 'groups' : listOf[p.Subject?.Kind];
  const row = p.Group ? lists.groups.get(p.Group) : list && rowOf(list, p.Subject);
  const isEffect = p.Code === 'connections-failing' && p.Impact; // its text ends with the cause
  const title = withCode(isEffect ? p.Impact.Reason : p.Text);
  return element('li', { className: p.Severity },
    element('b', {}, p.Severity),
    element('p', {}, ...(row ? [link(list, row, {}, ...title)] : title)),
    isEffect ? element('p', {}, `Connections to ${destinations(p.Impact.Failures)} keep failing.`) : null,
    element('p', {}, '→ ', ...withCode(p.Remedy)),
    clients(p),
    element('small', {}, facts.filter(Boolean).join(' · ')));
}

function destinations(failures) {
  const names = failures.slice(0, maxDestinations).map(({ Destination, Ports, Network }) => {
    const host = Ports && Destination.includes(':') ? `[${Destination}]` : Destination;
    return `${host}${Ports ? `:${Ports.join('/')}` : ''} in network ${Network}`;
  });
  return names.join(', ') + (failures.length > names.length ? ` and ${failures.length - names.length} more` : '');
}

// clients links to the workloads whose connections fail because of a problem.
function clients(p) {
  const byName = new Map((p.Impact?.Failures ?? []).flatMap((f) => f.Clients ?? []).map((c) => [`${c.Name} on ${c.Node}`, c]));
  if (!byName.size) return null;
  const shown = [...byName].slice(0, maxClients).flatMap(([name, client], i) => {
    const row = rowOf('endpoints', client);
    return [i ? ', ' : '', row ? link('endpoints', row, {}, name) : name];
  });
  return element('small', {}, 'Clients: ', ...shown, byName.size > maxClients ? ` and ${byName.size - maxClients} more` : '');
}

const rowOf = (list, subject) => [...lists[list].values()].find((row) => isSubject(row, subject));

const isSubject = (row, { Name, Network, Node }) => (
  row.Name === Name && (!Network || row.Network === Network) && (!Node || row.Node === Node));

// withCode turns the parts of a text that are in backquotes into code elements.
const withCode = (text) => text.split('`').map((part, i) => (i % 2 ? element('code', {}, part) : part));
