// The geometry of the service map. These functions are pure: they use neither the DOM nor rates, so
// boxes stay in place while the traffic changes.
//
// Boxes stand in columns, with clients to the left of their servers (a layered drawing, after
// Sugiyama). Each box lists its ports, and an arrow ends at its port's row. An arrow that skips a
// column gets a lane between that column's boxes, so no arrow crosses a box or any text.

export const size = { width: 216, header: 48, row: 20, padding: 5 };
const gap = { box: 16, lane: 7, minColumn: 36, perArrow: 4, maxColumn: 150 };
const maxRows = 5;
const sweeps = 6;

const isOutside = (group) => group.Kind === 'clients' || group.Kind === 'external';
const isBlocked = (edge) => edge.Verdict === 'denied' || edge.Verdict === 'audited';
const compare = (a, b) => (a < b ? -1 : Number(a > b));
const mean = (values) => values.reduce((sum, v) => sum + v, 0) / values.length;

function collect(items, keyOf) {
  const all = new Map();
  for (const item of items) {
    const key = keyOf(item);
    if (!all.has(key)) all.set(key, []);
    all.get(key).push(item);
  }
  return all;
}

// applications splits a graph into its connected parts, largest first, and the groups without edges.
// Sharing the Internet does not connect two parts: each gets its own copy of an outside group.
export function applications(groups, edges) {
  const byID = new Map(groups.map((g) => [g.ID, g]));
  const insideEnds = (e) => [e.From, e.To].filter((id) => !isOutside(byID.get(id)));
  const drawn = edges.filter((e) => byID.has(e.From) && byID.has(e.To) && insideEnds(e).length);

  const parent = new Map();
  const root = (id) => (parent.has(id) ? root(parent.get(id)) : id);
  for (const e of drawn) {
    const [a, b = a] = insideEnds(e).map(root);
    if (a !== b) parent.set(a, b);
  }

  const endsOf = (list) => new Set(list.flatMap((e) => [e.From, e.To]));
  const parts = [...collect(drawn, (e) => root(insideEnds(e)[0])).values()].map((list) => (
    { groups: [...endsOf(list)].sort().map((id) => byID.get(id)), edges: list }));
  const firstID = (part) => part.groups.find((g) => !isOutside(g)).ID;
  parts.sort((a, b) => b.groups.length - a.groups.length || compare(firstID(a), firstID(b)));

  const connected = endsOf(drawn);
  return { parts, unconnected: groups.filter((g) => !connected.has(g.ID) && !isOutside(g)) };
}

// rowsOf divides the edges that end at one box into rows. If they are too many for a row each, those
// with the same port and verdict share one, and then all the remaining ports.
export function rowsOf(edges) {
  const sorted = edges.toSorted((a, b) => isBlocked(a) - isBlocked(b)
    || a.Port.localeCompare(b.Port, 'en', { numeric: true }) || compare(a.ID, b.ID));
  if (sorted.length < maxRows) return sorted.map((e) => [e]);
  const rows = [...collect(sorted, (e) => `${e.Port} ${e.Verdict}`).values()];
  return rows.length <= maxRows ? rows : [...rows.slice(0, maxRows - 1), rows.slice(maxRows - 1).flat()];
}

// columnsOf returns each group's column. An edge that would close a cycle points backward; blocked
// edges are the first to do so, because they are not part of the application's design.
export function columnsOf(groups, edges) {
  const servers = new Map(groups.map((g) => [g.ID, new Set()]));
  const reaches = (from, to) => {
    const seen = new Set([from]);
    for (const id of seen) for (const next of servers.get(id)) seen.add(next);
    return seen.has(to);
  };
  for (const e of edges.toSorted((a, b) => isBlocked(a) - isBlocked(b) || compare(a.ID, b.ID))) {
    if (!reaches(e.To, e.From)) servers.get(e.From).add(e.To);
  }

  const order = new Set(); // servers before their clients
  const visit = (id) => {
    if (order.has(id)) return;
    servers.get(id).forEach(visit);
    order.add(id);
  };
  for (const g of groups) visit(g.ID);

  const column = new Map(groups.map((g) => [g.ID, 0]));
  for (const id of [...order].reverse()) {
    for (const next of servers.get(id)) column.set(next, Math.max(column.get(next), column.get(id) + 1));
  }
  // A group that only connects to others, such as a cron job, stands next to its nearest server.
  for (const [id, next] of servers) {
    if (column.get(id) === 0 && next.size) column.set(id, Math.min(...[...next].map((n) => column.get(n))) - 1);
  }
  return column;
}

// layOut places one connected part, spread over the given width if it fits. It returns the size, the
// boxes with their rows, and each edge's points. An edge within a group has a row but no points.
export function layOut({ groups, edges }, width) {
  const column = columnsOf(groups, edges);
  const incoming = collect(edges, (e) => e.To);
  const boxes = new Map(groups.map((group) => {
    const rows = rowsOf(incoming.get(group.ID) ?? []);
    const height = size.header + (rows.length ? rows.length * size.row + 2 * size.padding : 0);
    return [group.ID, { group, rows, height, column: column.get(group.ID), y: 0, links: [] }];
  }));
  const between = edges.filter((e) => e.From !== e.To).sort((a, b) => compare(a.ID, b.ID));
  const { lanes, routes } = addLanes(between, boxes);

  const items = [...boxes.values(), ...lanes];
  const columns = [...collect(items, (item) => item.column)].sort(([a], [b]) => a - b).map(([, c]) => c);
  arrange(columns);
  for (const box of boxes.values()) sortRows(box, routes);

  const left = leftEdges(columns, width);
  const top = Math.min(...items.map((item) => item.y));
  for (const item of items) Object.assign(item, { x: left[item.column], y: Math.round(item.y - top) });
  return {
    width: left.at(-1) + size.width,
    height: Math.max(...items.map((item) => item.y + item.height)),
    boxes: [...boxes.values()],
    arrows: [...routes].map(([edge, route]) => ({ edge, points: pointsOf(edge, route) })),
  };
}

// leftEdges returns the x of each column. A gap that more arrows cross is wider.
function leftEdges(columns, width) {
  const arrows = columns.slice(1).map((column) => (
    column.flatMap((item) => item.links.filter((other) => other.column < item.column)).length));
  const needed = arrows.map((n) => Math.min(gap.minColumn + n * gap.perArrow, gap.maxColumn));
  const spare = Math.max(width - columns.length * size.width - needed.reduce((a, b) => a + b, 0), 0);

  const left = [0];
  for (const n of needed) left.push(left.at(-1) + size.width + Math.min(n + Math.floor(spare / needed.length), gap.maxColumn));
  return left;
}

// addLanes returns the lanes, and for each edge the boxes and lanes that it passes. The edges of one
// client share their lanes, so that a monitoring server adds one line and not fifty.
function addLanes(edges, boxes) {
  const lanes = new Map();
  const routes = new Map();
  for (const e of edges) {
    const [from, to] = [boxes.get(e.From), boxes.get(e.To)];
    const direction = Math.sign(to.column - from.column);
    const route = [from];
    for (let column = from.column + direction; column !== to.column; column += direction) {
      const key = `${column} ${isBlocked(e)} ${e.From}`;
      if (!lanes.has(key)) lanes.set(key, { column, height: 0, y: 0, links: [] });
      route.push(lanes.get(key));
    }
    route.push(to);
    routes.set(e, route);

    for (let i = 1; i < route.length; i++) {
      if (route[i].links.includes(route[i - 1])) continue;
      route[i].links.push(route[i - 1]);
      route[i - 1].links.push(route[i]);
    }
  }
  return { lanes: [...lanes.values()], routes };
}

const middle = (item) => item.y + item.height / 2;

// arrange orders and places the items of each column near those that they are linked to.
function arrange(columns) {
  const pull = (column, isRelevant) => {
    for (const item of column) {
      const links = item.links.filter((other) => isRelevant(other.column - item.column));
      item.wanted = links.length ? mean(links.map(middle)) : middle(item);
    }
    stack(column.sort((a, b) => a.wanted - b.wanted));
  };
  for (const column of columns) pull(column, () => false);
  for (let i = 0; i < sweeps; i++) {
    for (const column of columns.toReversed()) pull(column, (side) => side > 0);
    for (const column of columns) pull(column, (side) => side < 0);
  }
  for (let i = 0; i < sweeps; i++) for (const column of columns) pull(column, () => true);
}

// stack places items in their order, without overlap, and as near to where they are wanted as
// possible. Neighbors that would overlap move as one block (the pool adjacent violators algorithm).
function stack(items) {
  const blocks = [];
  let offset = 0;
  items.forEach((item, i) => {
    if (i) offset += items[i - 1].height + (item.group || items[i - 1].group ? gap.box : gap.lane);
    item.y = offset;
    let block = { items: [item], shifts: [item.wanted - item.height / 2 - offset] };
    while (blocks.length && mean(blocks.at(-1).shifts) > mean(block.shifts)) {
      const above = blocks.pop();
      block = { items: [...above.items, ...block.items], shifts: [...above.shifts, ...block.shifts] };
    }
    blocks.push(block);
  });
  for (const block of blocks) {
    const shift = mean(block.shifts);
    for (const item of block.items) item.y += shift;
  }
}

// sortRows orders a box's rows like the arrows that arrive, so that those do not cross.
function sortRows(box, routes) {
  const origin = (row) => mean(row.map((e) => middle(routes.get(e)?.at(-2) ?? box)));
  box.rows.sort((a, b) => origin(a) - origin(b));
}

// pointsOf returns the points of an arrow. It curves between the first two, runs straight through a
// lane to the next, curves again, and so on.
function pointsOf(edge, route) {
  const [from, to] = [route[0], route.at(-1)];
  const [entry, exit] = to.column > from.column ? [0, size.width] : [size.width, 0];
  const row = to.rows.findIndex((r) => r.includes(edge));
  return [
    [from.x + exit, from.y + size.header / 2],
    ...route.slice(1, -1).flatMap((lane) => [[lane.x + entry, lane.y], [lane.x + exit, lane.y]]),
    [to.x + entry, to.y + size.header + size.padding + (row + 0.5) * size.row],
  ];
}
