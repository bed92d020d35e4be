// The page's wording of numbers, edges and events. These functions are pure.

export const count = (n, one) => `${n} ${one}${n === 1 ? '' : 's'}`;

// health returns the header's verdicts, as pairs of a class and a text. about is null without a current reading.
export function health(about) {
  if (!about) return [['unchecked', 'not checked']];
  const nodes = about.Unchecked ?? [];
  const isWorkerAlone = about.Role === 'worker' && !nodes.some((name) => name !== about.Node); // it may know no others
  const unchecked = nodes.length > 3 ? count(nodes.length, 'node') : [...nodes, ...(isWorkerAlone ? ['other nodes'] : [])].join(', ');
  const all = [
    about.Problems && ['broken', count(about.Problems, 'problem')],
    about.Denied && ['denied', count(about.Denied, 'denied connection')],
    unchecked && ['unchecked', `${unchecked} not checked`],
  ].filter(Boolean);
  return all.length ? all : [['healthy', 'no problems']];
}

export function bytes(n) {
  let unit = 0;
  for (; n >= 1000 && unit < 4; unit++) n /= 1000;
  return `${n < 10 && unit ? n.toFixed(1) : Math.round(n)} ${['B', 'kB', 'MB', 'GB', 'TB'][unit]}`;
}

// duration formats the nanoseconds of a Go duration.
export const duration = (ns) => (ns < 1e9 ? `${ns / 1e6} ms` : `${ns / 1e9} s`);

export function perSecond(n, unit) {
  if (n >= 1000) return `${(n / 1000).toFixed(n < 10000 ? 1 : 0)}k ${unit}/s`;
  return `${n < 10 ? Number(n.toFixed(1)) : Math.round(n)} ${unit}/s`;
}

// rates describes the traffic of one or more edges, with the most telling figure first.
export function rates(edges) {
  const sum = (field, list = edges) => list.reduce((total, e) => total + (e[field] ?? 0), 0);
  const packets = sum('Started', edges.filter((e) => e.Port.endsWith('/udp')));
  const connections = sum('Started', edges.filter((e) => !e.Port.endsWith('/udp')));
  const started = [connections && perSecond(connections, 'conn'), packets && perSecond(packets, 'pkt')];
  const carried = sum('Bytes') && `${bytes(sum('Bytes'))}/s`;
  const isMostlyShort = connections >= sum('Open');
  const figures = [...(isMostlyShort ? [...started, carried] : [carried, ...started]),
    sum('Open') && `${sum('Open')} open`].filter(Boolean);
  if (figures.length) return figures;

  const idle = Math.min(...edges.filter((e) => e.Seen).map((e) => e.Idle ?? 0));
  if (idle === Infinity) return ['no traffic'];
  if (idle < 5) return ['just now'];
  return [idle < 60 ? `${idle} s ago` : `${Math.floor(idle / 60)} min ago`];
}

// port names the port of one or more edges, with the host port if it is published.
export function port(edges) {
  const ports = new Set(edges.map((e) => e.Port));
  if (ports.size > 1) return `${ports.size} more ports`;
  const published = edges.flatMap((e) => e.Published ?? []);
  if (!published.length) return edges[0].Port;
  return `${published[0]}${published.length > 1 ? ',…' : ''}→${edges[0].Port}`;
}

// verdict returns the worst verdict of some edges, or '' if none has been logged.
export const verdict = (edges) => ['denied', 'refused', 'failing', 'audited', 'allowed']
  .find((v) => edges.some((e) => e.Verdict === v || { refused: e.Refused, failing: e.Failing }[v])) ?? '';

export function verdictText(edge) {
  if (verdict([edge]) === 'refused') return 'refused by a replica';
  if (verdict([edge]) === 'failing') return 'keeps failing';
  const text = { allowed: 'allowed', denied: 'denied', audited: 'would be denied' }[edge.Verdict] ?? '';
  return edge.Partly ? `${text} for some addresses` : text;
}

// replicas summarizes a group in a few words.
export function replicas({ Kind, IsExternal, Replicas = 0, Active = 0, Nodes = 0 }) {
  if (Kind === 'clients') return 'ingress';
  if (Kind === 'external') return 'egress';
  if (Kind === 'device') return 'device';
  if (Kind === 'gone') return 'gone, but still asked for';
  if (IsExternal) return 'external';
  if (!Replicas) return 'no backends';
  if (Active < Replicas) return `${Active} of ${Replicas} ${Kind === 'service' ? 'active' : 'healthy'}`;
  return Replicas === 1 ? '1 replica' : `${Replicas} replicas, ${count(Nodes, 'node')}`;
}

// published formats a published port as `--publish` takes it.
export function published(p) {
  const range = (first) => (p.count > 1 ? `${first}-${first + p.count - 1}` : first);
  const address = p.addr?.includes(':') ? `[${p.addr}]` : p.addr;
  return `${address ? `${address}:` : ''}${range(p.port)}:${range(p.target)}/${p.proto}`;
}

// sentence describes an event. Attributes that the sentence does not use follow in parentheses.
export function sentence(event) {
  const name = event.Name ?? event.ID ?? '';
  const rest = { ...event.Attributes };
  const take = (key) => {
    const value = rest[key];
    delete rest[key];
    return value;
  };

  let text = `${event.Node}: ${event.Kind} ${name} ${event.Action}`;
  if (event.Kind === 'endpoint') {
    const verb = { attached: 'was attached to', detached: 'was detached from', lost: 'lost its namespace in' }[event.Action];
    text = `${name} on ${event.Node} ${verb ?? `${event.Action} in`} network ${take('network')}`;
  } else if (event.Kind === 'backend') {
    const verb = { activated: 'now receives', deactivated: 'no longer receives' }[event.Action];
    take('network');
    text = `${name} on ${take('node')} ${verb} connections for service ${take('service')}`;
  } else if (event.Kind === 'leader') {
    text = `${name} is the Raft leader`;
  } else if (event.Kind === 'audit' && rest.operation === 'grant') {
    return `${rest.node} leased addresses in network ${name}`;
  } else if (event.Kind === 'audit') {
    take('revision');
    if (rest.network === name) take('network');
    text = `${take('user') ?? 'heddle'} on ${take('node') ?? event.Node}: ${take('operation')} ${name}`;
  } else if (event.Scope === 'cluster') { // the reporting node does not matter
    text = `${event.Kind} ${name} ${['down', 'up'].includes(event.Action) ? 'is ' : ''}${event.Action}`;
  }

  const labels = { addrs: '', reason: '' };
  const more = Object.entries(rest).map(([key, value]) => `${labels[key] ?? `${key}: `}${value}`);
  return more.length ? `${text.trim()} (${more.join(', ')})` : text.trim();
}
