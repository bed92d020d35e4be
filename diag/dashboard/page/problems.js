// The cluster's problems, each with its remedy.

import { lists } from './model.js';
import { element, link, redraw } from './element.js';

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
  const list = listOf[p.Subject?.Kind];
  const row = list && [...lists[list].values()].find((r) => isSubject(r, p.Subject));
  return element('li', { className: p.Severity },
    element('b', {}, p.Severity),
    element('p', {}, ...(row ? [link(list, row, {}, ...withCode(p.Text))] : withCode(p.Text))),
    element('p', {}, '→ ', ...withCode(p.Remedy)),
    element('small', {}, facts.filter(Boolean).join(' · ')));
}

const isSubject = (row, { Name, Network, Node }) => (
  row.Name === Name && (!Network || row.Network === Network) && (!Node || row.Node === Node));

// withCode turns the parts of a text that are in backquotes into code elements.
const withCode = (text) => text.split('`').map((part, i) => (i % 2 ? element('code', {}, part) : part));
