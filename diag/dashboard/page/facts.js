// What the details panel says about each kind of object, as pairs of a label and a value. A value is
// a string, a reference { list, id } to another object, or a list of those. These functions are pure.

import { count, duration, published } from './text.js';

const to = (list, id) => ({ list, id });
const pairs = (object) => Object.entries(object ?? {}).map(([key, value]) => (value ? `${key}=${value}` : key));

// Engines add these labels for their own use.
const internalLabel = /^(com\.docker\.|io\.podman\.|org\.opencontainers\.|docker\.|runtime\.)/;
const labels = (row) => pairs(row.Labels).filter((label) => !internalLabel.test(label));

function healthCheck({ Health: h, BackendChecks }) {
  if (!h?.kind) return BackendChecks ? 'defined by its backends' : 'none';
  const request = h.kind === 'http' ? `HTTP GET ${h.path}` : 'TCP connection';
  return [`${request}${h.port ? ` on port ${h.port}` : ''}`,
    `every ${duration(h.interval)}, timeout ${duration(h.timeout)}`,
    `healthy after ${count(h.rise, 'passed check')}, unhealthy after ${count(h.fall, 'failed check')}`];
}

const balancing = (b = {}) => [
  b.prefer && `prefers backends ${b.prefer === 'zone' ? 'in the same zone' : 'on the same node'}`,
  b.affinity && 'one backend for each client address',
  b.slowStart && `slow start over ${duration(b.slowStart)}`,
  b.closeAfter && `resets connections to a backend that is silent for ${duration(b.closeAfter)}`,
  b.hideClient && 'hides the client\'s address',
  b.proxyProtocol && 'backends expect the PROXY protocol',
  ...Object.entries(b.weights ?? {}).map(([name, weight]) => `${name} has weight ${weight}`),
];

function policy({ Mode, Rules } = {}) {
  if (!Mode) return 'none; all traffic is allowed';
  return `${Mode === 'audit' ? 'audit mode' : 'enforced'}, ${count(Rules, 'rule')}`;
}

const byList = {
  nodes: (n) => [
    ['Role', n.ManagerStatus ? `manager (${n.ManagerStatus.toLowerCase()})` : n.Role],
    ['Status', n.Status],
    ['Availability', n.Availability],
    ['Address', n.Addr],
    ['Path', n.Path && [`${n.Path.Kind} ${n.Path.Via ?? ''}`, n.Path.Reason,
      `round trip ${n.Path.RTT}, loss ${n.Path.Loss}`, n.Path.Limit]],
    ['Version', n.Version],
    ['WireGuard', n.Encryption],
    ['Fast path', n.FastPath],
    ['Labels', labels(n)],
  ],
  networks: (n) => [
    ['Driver', [n.Driver, n.Scope === 'node' && 'on this node only', n.Internal && 'internal', n.Multicast && 'multicast']],
    ['Subnets', (n.IPAM?.Config ?? []).map((c) => `${c.Subnet}, ${c.InUse}${c.Addresses < 2 ** 32 ? ` of ${c.Addresses}` : ''} in use`)],
    ['Gateways', (n.IPAM?.Config ?? []).map((c) => c.Gateway)],
    ['Policy', policy(n.Policy)],
    ['Encryption', n.Encrypted ? 'WireGuard' : 'none'],
    ['MTU', n.MTU && String(n.MTU)],
    ['Parents', pairs(n.Parents)],
    ['Nodes', (n.Participants ?? []).map((p) => to('nodes', p.Node))],
    ['Notes', n.Notes],
    ['Labels', labels(n)],
  ],
  services: (s) => [
    ['Network', to('networks', s.NetworkID)],
    ['Aliases', s.Aliases],
    s.External ? ['External addresses', s.External] : ['Virtual IP', s.Mode === 'dnsrr' ? 'none; DNS returns the backends' : s.VIPs],
    ['Ports', (s.Ports ?? []).map((p) => `${p.port}/${p.proto}${p.target === p.port ? '' : ` to backend port ${p.target}`}`)],
    ['Published', (s.Publish ?? []).map((p) => `${published(p)} on ${p.mode === 'local' ? 'nodes with a backend' : s.IngressNodes?.join(', ') ?? 'every node'}`)],
    ['Allowed clients', s.Balancing?.allowFrom],
    ['Health check', healthCheck(s)],
    ['Balancing', balancing(s.Balancing)],
    ['Selector', pairs(s.Selector)],
    ['Labels', labels(s)],
  ],
  endpoints: (e) => [
    ['Network', to('networks', e.NetworkID)],
    ['Addresses', [e.IPv4, e.IPv6]],
    ['MAC', e.MAC],
    ['Aliases', e.Aliases],
    ['Health', e.Health],
    ['Published', (e.Publish ?? []).map(published)],
    ['Policy tags', e.Tags],
  ],
  // A workload's first endpoint stands for what all of them share.
  workloads: (e) => [
    ['Node', to('nodes', e.NodeID)],
    ['Part of', e.Device ? null : to('groups', e.Group)],
    ['Compose project', e.Labels?.['com.docker.compose.project']],
    ['Expires', e.Device && (e.Device.expires ? new Date(e.Device.expires).toLocaleString() : 'never')],
    ['Labels', labels(e)],
  ],
  groups: (g) => [
    ['Compose project', g.Project],
    ['Networks', (g.Networks ?? []).map((id) => to('networks', id))],
  ],
};

// facts returns the pairs for a row of a list. Each value is a list that is not empty.
export const facts = (list, row) => byList[list](row)
  .map(([label, value]) => [label, [value].flat().filter(Boolean)])
  .filter(([, values]) => values.length);
