// The page's data: the rows that the server sends, by ID, and queries over them.

const names = ['about', 'nodes', 'networks', 'services', 'endpoints', 'rates', 'conversations',
  'history', 'events', 'denials', 'groups', 'edges', 'problems'];
export const lists = Object.fromEntries(names.map((name) => [name, new Map()]));

const onNode = new Map(); // node ID → endpoints by ID

export function forget() {
  for (const list of Object.values(lists)) list.clear();
  onNode.clear();
}

// apply applies changes, and returns the IDs of the nodes whose workloads changed.
export function apply(changes) {
  const touched = new Set();
  const index = (row, put) => {
    if (!row) return;
    touched.add(row.NodeID);
    if (!onNode.has(row.NodeID)) onNode.set(row.NodeID, new Map());
    if (put) onNode.get(row.NodeID).set(row.ID, row);
    else onNode.get(row.NodeID).delete(row.ID);
  };
  for (const [name, { set = {}, gone = [] }] of Object.entries(changes)) {
    const list = lists[name];
    for (const id of gone) {
      if (name === 'endpoints') index(list.get(id), false);
      list.delete(id);
    }
    for (const [id, row] of Object.entries(set)) {
      if (name === 'endpoints') {
        index(list.get(id), false);
        index(row, true);
      }
      list.set(id, row);
    }
  }
  return touched;
}

// workloadsOf maps the name of each workload on a node to its endpoints, one per network.
export function workloadsOf(node) {
  const out = new Map();
  for (const e of onNode.get(node)?.values() ?? []) {
    if (!out.has(e.Name)) out.set(e.Name, []);
    out.get(e.Name).push(e);
  }
  return new Map([...out].sort(([a], [b]) => a.localeCompare(b, undefined, { numeric: true })));
}

export const siblings = (endpoint) => workloadsOf(endpoint.NodeID).get(endpoint.Name) ?? [];

export const byName = (list) => [...lists[list].values()]
  .sort((a, b) => a.Name.localeCompare(b.Name, undefined, { numeric: true }));

// find returns the row with an ID and the name of its list, or null.
export function find(id) {
  for (const list of ['nodes', 'networks', 'services', 'endpoints']) {
    const row = lists[list].get(id);
    if (row) return { list, row };
  }
  return null;
}

// highlighted returns the IDs of the endpoints that match the search or belong to the selection,
// or null if there is neither.
export function highlighted(selected, words) {
  if (words) return new Set(matching(words).map((e) => e.ID));
  if (!selected) return null;
  const { list, row } = selected;
  const all = [...lists.endpoints.values()];
  switch (list) {
    case 'nodes': return new Set(all.filter((e) => e.NodeID === row.ID).map((e) => e.ID));
    case 'networks': return new Set(all.filter((e) => e.NetworkID === row.ID).map((e) => e.ID));
    case 'groups': return new Set(all.filter((e) => e.Group === row.ID).map((e) => e.ID));
    case 'services': return new Set((row.Backends ?? []).map((b) => b.Endpoint));
  }
  const own = new Set(siblings(row).map((e) => e.ID));
  const lines = [...lists.conversations.values()].filter((c) => own.has(c.From) || own.has(c.To));
  return new Set([...own, ...lines.flatMap((c) => [c.From, c.To])]);
}

// highlightedGroups is like highlighted, for the groups of the service map.
export function highlightedGroups(selected, words) {
  const groups = [...lists.groups.values()];
  const withEndpoints = (ids, isWanted) => new Set([
    ...groups.filter(isWanted).map((g) => g.ID), ...[...ids].map((id) => lists.endpoints.get(id).Group)]);
  if (words) return withEndpoints(highlighted(null, words), (g) => hasWords([g.Name], words));
  if (!selected) return null;

  const { list, row } = selected;
  switch (list) {
    case 'groups': return new Set([row.ID]);
    case 'endpoints': return new Set([row.Group]);
    case 'services': return withEndpoints([], (g) => g.Service === row.ID);
    case 'networks': return withEndpoints([], (g) => g.Networks?.includes(row.ID));
    default: return withEndpoints(highlighted(selected, ''), () => false);
  }
}

function hasWords(fields, words) {
  const text = fields.join(' ').toLowerCase();
  return words.toLowerCase().split(/\s+/).every((w) => text.includes(w));
}

const matching = (words) => [...lists.endpoints.values()].filter((e) => hasWords([e.Name, e.Node, e.Network,
  e.IPv4, e.IPv6, e.MAC, e.Service, ...(e.Aliases ?? []), ...Object.entries(e.Labels ?? {}).flat()], words));
