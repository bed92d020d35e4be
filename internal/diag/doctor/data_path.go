//go:build linux

package doctor

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"sync"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// Frames is the result of probing a remote workload or gateway from a local one over the data path.
// The Summed probes have their checksums computed by the kernel; the others use checksum offload if
// available.
type Frames struct {
	From, To             string
	Echo                 bool
	TCP, UDP             bool
	SummedTCP, SummedUDP bool
	TransitReplies       bool // the peer's transit address in the network replies
}

// maxProbedWorkloads is how many of a peer's workloads are probed. One reply is enough.
const maxProbedWorkloads = 3

// probeDataPath tests the data path to a peer, in only encrypted or only unencrypted networks. It
// returns nil if the two nodes have no such network in common.
//
// Probes between workloads cover more of the path, but a policy would drop or log them. The gateways
// are exempt from policies, so they stand in if no pair of workloads can be probed.
func (m *Membership) probeDataPath(
	ctx context.Context, x kernelReader, peer overlay.Node, eps []overlay.Endpoint, encrypted bool,
) *Frames {
	pairs, shared := m.probeTargets(peer, eps, encrypted)

	var gateways *Frames
	var wg sync.WaitGroup
	if shared != nil {
		wg.Go(func() { gateways = m.probeGateway(ctx, x, *shared, peer) })
	}
	results := make([]*Frames, len(pairs))
	for i, p := range pairs {
		wg.Go(func() {
			results[i] = x.probe(ctx, datapath.NS{Path: p.from.Namespace}, source(p.from, p.addr), p.addr, p.from.Name, p.to)
		})
	}
	wg.Wait()

	results = slices.DeleteFunc(results, func(f *Frames) bool { return f == nil })
	if len(results) == 0 {
		return gateways
	}
	best := results[max(0, slices.IndexFunc(results, func(f *Frames) bool { return f.Echo || f.TCP || f.UDP }))]
	best.TransitReplies = gateways != nil && gateways.Echo
	return best
}

// workloadPair is a local workload, and the name and address of a remote one that it can probe.
type workloadPair struct {
	from overlay.Endpoint
	to   string
	addr netip.Addr
}

// probeTargets returns the workloads to probe on a peer, and a network in which both nodes have a
// transit address, or nil.
func (m *Membership) probeTargets(
	peer overlay.Node, eps []overlay.Endpoint, encrypted bool,
) (pairs []workloadPair, shared *overlay.Network) {
	for _, from := range eps {
		n := m.ClusterState.Networks.At(from.NetworkID)
		admitsBoth := n.Policy.AdmitsNode(peer) && n.Policy.AdmitsNode(m.self())
		if from.State != overlay.EndpointReady || n.Encrypted != encrypted || !admitsBoth {
			continue
		}

		hasTransit := n.Driver == overlay.DriverOverlay && !n.Internal
		for _, c := range m.Gossip.Claims(from.NetworkID) {
			r := &c.Record
			if r.Owner != peer.ID || r.Deleted {
				continue
			}
			if shared == nil && hasTransit {
				shared = &n
			}
			if n.Policy != nil || !canSendProbes(from) || len(pairs) == maxProbedWorkloads {
				break
			}
			mayBeOff := r.VM || r.Device != nil
			if to := sameFamily(from, r.IPs); to.IsValid() && !mayBeOff {
				pairs = append(pairs, workloadPair{from, r.Workload, to})
			}
		}
	}
	return pairs, shared
}

// canSendProbes reports whether an endpoint has a namespace that holds its addresses.
func canSendProbes(e overlay.Endpoint) bool {
	return e.State == overlay.EndpointReady && e.Namespace != "" && !e.VM && e.Device == nil
}

// probeGateway probes a peer's transit address in a network from this node's. The result does not
// depend on any workload or policy.
func (m *Membership) probeGateway(
	ctx context.Context, x kernelReader, n overlay.Network, peer overlay.Node,
) *Frames {
	subnet := overlay.TransitSubnet6
	if n.Subnets[0].Prefix.Addr().Is4() {
		subnet = m.transitSubnet()
	}
	from, fromFits := overlay.TransitAddr(subnet, m.self().Number)
	to, toFits := overlay.TransitAddr(subnet, peer.Number)
	if !fromFits || !toFits {
		return nil
	}

	ns := datapath.Namespace{Name: n.NamespaceName()}.NS()
	return x.probe(ctx, ns, from, to, "the gateway of network "+n.Name, "the gateway")
}

// probe sends each kind of packet from a namespace. It returns nil if they cannot be sent.
func (x kernelReader) probe(
	ctx context.Context, ns datapath.NS, from, to netip.Addr, fromName, toName string,
) *Frames {
	got, err := x.kernel.CheckOffload(ctx, ns, from, to)
	if err != nil {
		return nil
	}
	return &Frames{
		From: fromName, To: toName, Echo: got.Echo, TCP: got.TCP, UDP: got.UDP,
		SummedTCP: got.SummedTCP, SummedUDP: got.SummedUDP,
	}
}

// sameFamily returns the first address in to whose family e also has.
func sameFamily(e overlay.Endpoint, to []netip.Addr) netip.Addr {
	for _, a := range to {
		if source(e, a).IsValid() {
			return a
		}
	}
	return netip.Addr{}
}

func source(e overlay.Endpoint, to netip.Addr) netip.Addr {
	if to.Is4() {
		return e.IPv4.Addr()
	}
	return e.IPv6.Addr()
}

// without returns c without the results of probes sent from unresponsive local workloads, which
// prove nothing about the peer.
func (c Cluster) without(w *Workloads) Cluster {
	if w == nil {
		return c
	}
	unresponsive := func(f *Frames) bool {
		return f != nil && slices.ContainsFunc(w.Unresponsive, func(s UnresponsiveWorkload) bool {
			return s.Name == f.From
		})
	}
	c.Peers = slices.Clone(c.Peers)
	for i := range c.Peers {
		p := &c.Peers[i]
		if unresponsive(p.Frames) {
			p.Frames = nil
		}
		if unresponsive(p.Encrypted) {
			p.Encrypted = nil
		}
	}
	return c
}

func (f Frames) any() bool { return f.Echo || f.TCP || f.UDP || f.SummedTCP || f.SummedUDP }

func dataPath(c Cluster) findings {
	out := frames(c, c.Ports.DataPath, "VXLAN", func(p Peer) *Frames { return p.Frames })
	return out.orGood(fmt.Sprintf("port %d/udp", c.Ports.DataPath),
		"VXLAN was not tested: no local workload shares an unencrypted network with a workload on another node, other than internal networks with a policy")
}

// wireGuard reports nothing if no workloads share an encrypted network across nodes.
func wireGuard(c Cluster) findings {
	return frames(c, c.Ports.WireGuard, "WireGuard", func(p Peer) *Frames { return p.Encrypted })
}

func frames(c Cluster, at uint16, carrier string, of func(Peer) *Frames) (out findings) {
	name := fmt.Sprintf("port %d/udp", at)
	var reachable []string
	for _, p := range c.Peers {
		switch f := of(p); {
		case p.unreachable() || f == nil:
		case f.any():
			reachable = append(reachable, p.Name)
		case f.TransitReplies:
			out.add("workloads", overlay.Problem,
				fmt.Sprintf("heddle doctor   # on %s, to check %s", p.Name, f.To),
				"%s on %s does not respond to %s, although the network works in both directions", f.To, p.Name, f.From)
		default:
			out.add(name, overlay.Problem,
				doctorOnPeer(p),
				"%s gets no ICMP, TCP or UDP reply from %s on %s: %s is blocked in at least one direction", f.From, f.To, p.Name, carrier)
		}
	}
	if len(out) == 0 && len(reachable) == 0 {
		return nil
	}
	return out.orGood(name, "%s: workloads on %s are reachable", carrier,
		overlay.Several(reachable))
}

// checksums reports NICs that drop or corrupt VXLAN packets when the inner checksum is offloaded.
func checksums(c Cluster) (out findings) {
	var reachable []string
	for _, p := range c.Peers {
		f := p.Frames
		if p.unreachable() || f == nil || !f.any() {
			continue
		}
		var bad string
		switch {
		case f.SummedTCP && !f.TCP && f.SummedUDP && !f.UDP:
			bad = "TCP and UDP traffic"
		case f.SummedTCP && !f.TCP:
			bad = "TCP traffic"
		case f.SummedUDP && !f.UDP:
			bad = "UDP traffic"
		default:
			if f.TCP || f.UDP {
				reachable = append(reachable, p.Name)
			}
			continue
		}
		out.add("checksums", overlay.Problem,
			fmt.Sprintf(
				"ethtool -K %s tx-checksum-ip-generic off   # here; if that does not help, on %s",
				c.Link.Name, p.Name),
			"%s from %s to %s on %s is lost with checksum offload inside VXLAN, but arrives if the kernel computes the checksum", bad, f.From, f.To, p.Name)
	}
	if len(out) == 0 && len(reachable) == 0 {
		return nil
	}
	return out.orGood("checksums", "checksum offload inside VXLAN works with %s",
		overlay.Several(reachable))
}
