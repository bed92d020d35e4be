//go:build linux

package monitor

import (
	"net/netip"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/nflog"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/flows"
	"github.com/heddle-net/heddle/overlay/policy"
)

var verdicts = map[string]flows.Verdict{
	datapath.PolicyAllowed: flows.Allowed,
	datapath.PolicyDenied:  flows.Denied,
	datapath.PolicyAudited: flows.Audited,
}

var protocols = map[uint8]string{
	unix.IPPROTO_TCP:    "tcp",
	unix.IPPROTO_UDP:    "udp",
	unix.IPPROTO_SCTP:   "sctp",
	unix.IPPROTO_ICMP:   overlay.ProtoICMP,
	unix.IPPROTO_ICMPV6: overlay.ProtoICMP,
}

// firstEphemeralPort is the start of Linux's default ip_local_port_range.
const firstEphemeralPort = 32768

// observe records a logged packet.
func (n *network) observe(v *view, id overlay.NetworkID, p nflog.Packet, now time.Time) {
	f := flows.Flow{Network: id, Verdict: verdicts[p.Prefix], Proto: protocols[p.Proto], Port: p.DstPort}
	// Replies to ping, errors and multicast group management are not flows of their own.
	isControl := (f.Proto == overlay.ProtoICMP && !p.Opens) || p.Proto == unix.IPPROTO_IGMP
	if v.policy(id) == nil || f.Verdict == "" || isControl {
		return
	}

	if f.Proto == "" {
		f.Proto = strconv.Itoa(int(p.Proto))
	}
	z := v.Zones()[id]
	f.From = v.peer(z, p.Src, overlay.MAC(p.SrcMAC))
	f.To = v.peer(z, p.Dst, overlay.MAC(p.DstMAC))

	n.mu.Lock()
	defer n.mu.Unlock()
	if c := n.clientAt(v, id, p.Src); c != nil && f.To.Kind == policy.Outside {
		// A connection may outlive its DNS answer, but a new one needs a current answer.
		f.To.Names = c.namesOf(p.Dst, now, !p.Opens)
		if f.Verdict != flows.Denied {
			c.notePacket(p.Dst, now)
		}
	}

	// Log a reply as the connection that it belongs to.
	reverse := f
	reverse.From, reverse.To = f.To, f.From
	reverse.Port = p.SrcPort
	if n.isReply(f, reverse, p) && !reverse.IsAllowedBy(z.Policy) {
		f = reverse
	}
	n.log.add(f, now)
}

// isReply reports whether a packet of flow f is probably a reply to the reverse flow. The rules between
// workloads do not track connections, so they log both directions of one that predates them.
func (n *network) isReply(f, reverse flows.Flow, p nflog.Packet) bool {
	switch {
	case f.Verdict == flows.Allowed || p.Opens || p.SrcPort == 0:
		return false
	case f.From.Kind != policy.Workload || f.To.Kind != policy.Workload:
		return false
	case p.Answers:
		return true
	case n.log.has(f):
		return false
	}

	toClientPort := p.DstPort >= firstEphemeralPort
	fromServerPort := p.SrcPort < firstEphemeralPort
	return toClientPort && (fromServerPort || n.log.has(reverse))
}

// established returns the TCP connections of a network's local workloads. The log lacks those that
// are idle. Virtual machines and workloads that are exiting are skipped.
func (m *Monitor) established(v *view, z *zone.Zone, now time.Time) (all []flows.Flow) {
	index := map[flows.Key]int{} // position in all
	for e := range v.LocalIn(z.ID) {
		for _, f := range m.connectionsOf(v, z, e, now) {
			i, seen := index[f.Key()]
			if !seen {
				i = len(all)
				index[f.Key()] = i
				all = append(all, f)
			}
			all[i].Count++
		}
	}
	return all
}

// connectionsOf returns a flow for each TCP connection that is counted at an endpoint.
func (m *Monitor) connectionsOf(v *view, z *zone.Zone, e *zone.Endpoint, now time.Time) (all []flows.Flow) {
	if e.Namespace.IsVM() {
		return nil
	}
	connections, _ := m.cfg.Kernel.Connections(e.Namespace)
	if len(connections) == 0 {
		return nil
	}
	listening, err := m.cfg.Kernel.ServerPorts(e.Namespace)
	if err != nil {
		return nil
	}

	for _, c := range connections {
		if !slices.Contains(e.IPs, c.Local.Addr()) || ignoresPeer(v, z, e, c.Peer.Addr()) {
			continue
		}

		from, to := c.Local, c.Peer
		if inbound := listening[c.Local.Port()]; inbound {
			from, to = to, from
		} else if server := v.Client(z.ID, to.Addr()); server != nil && !server.Namespace.IsVM() {
			continue // it is counted at the server's end
		}

		f := m.describe(v, z, from.Addr(), to, "tcp", now, true)
		f.Verdict = flows.Established
		f.First, f.Last = now, now
		all = append(all, f)
	}
	return all
}

// ignoresPeer reports whether an endpoint's connections with an address are left out of a report.
func ignoresPeer(v *view, z *zone.Zone, e *zone.Endpoint, peer netip.Addr) bool {
	isSelf := slices.Contains(e.IPs, peer) || peer.IsLoopback()
	if isSelf || isGateway(z, peer) {
		return true
	}
	// The backend reports a connection to a virtual IP, and a transit address hides the client.
	return z.IsVIP(peer) || within(v.cluster().Transit, peer)
}

// describe returns the flow between two addresses. orExpired includes the names of expired answers.
func (m *Monitor) describe(
	v *view, z *zone.Zone, from netip.Addr, to netip.AddrPort, proto string, now time.Time, orExpired bool,
) flows.Flow {
	f := flows.Flow{
		Network: z.ID,
		From:    v.peer(z, from, overlay.MAC{}),
		To:      v.peer(z, to.Addr(), overlay.MAC{}),
		Proto:   proto,
		Port:    to.Port(),
	}

	if z.Policy != nil && f.To.Kind == policy.Outside {
		n := m.network(z.ID)
		n.mu.Lock()
		defer n.mu.Unlock()
		if c := n.clientAt(v, z.ID, from); c != nil {
			f.To.Names = c.namesOf(to.Addr(), now, orExpired)
		}
	}
	return f
}

// Evaluate returns a network's policy and its verdict for a new connection. The policy is nil if
// the network has none, or is not on this node.
func (m *Monitor) Evaluate(
	id overlay.NetworkID, from netip.Addr, to netip.AddrPort, proto string,
) (*overlay.NetworkPolicy, policy.Verdict) {
	v := m.view.Load()
	p := v.policy(id)
	if p == nil || isGateway(v.Zones()[id], to.Addr()) {
		return nil, policy.Verdict{Allowed: true}
	}

	f := m.describe(v, v.Zones()[id], from, to, proto, time.Now(), false)
	return p, policy.Evaluate(p, policy.Flow{From: f.From.Party(), To: f.To.Party(), Proto: proto, Port: f.Port})
}
