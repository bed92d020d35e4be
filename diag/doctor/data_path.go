//go:build linux

package doctor

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"sync"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/internal/shell"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
	"github.com/heddle-net/heddle/overlay/terms"
)

// DataPathProbe is the result of probing a remote workload or gateway from a local one over the data
// path. The Summed probes have their checksums computed by the kernel; the others use checksum
// offload if available.
type DataPathProbe struct {
	From, To             string
	Echo                 bool
	TCP, UDP             bool
	SummedTCP, SummedUDP bool
	TransitReplies       bool          // the peer's transit address in the network replies
	Loss                 hostinfo.Loss // between the transit addresses
}

// maxProbedWorkloads is how many of a peer's workloads are probed. One reply is enough.
const maxProbedWorkloads = 3

// probeDataPath tests the data path to a peer, in only encrypted or only unencrypted networks. It
// returns nil if the two nodes have no such network in common.
//
// Probes between workloads cover more of the path, but a policy would drop or log them. The gateways
// are exempt from policies, so they stand in if no pair of workloads can be probed.
func (m *Membership) probeDataPath(
	ctx context.Context, kr kernelReader, peer overlay.Node, endpoints []overlay.Endpoint, encrypted bool,
) *DataPathProbe {
	pairs, shared := m.probeTargets(peer, endpoints, encrypted)

	var gateways *DataPathProbe
	var wg sync.WaitGroup
	if shared != nil {
		wg.Go(func() { gateways = m.probeGateway(ctx, kr, *shared, peer) })
	}
	results := make([]*DataPathProbe, len(pairs))
	for i, p := range pairs {
		wg.Go(func() {
			ns := datapath.NS{Path: p.from.Namespace}
			results[i] = kr.probe(ctx, ns, sourceFor(p.from, p.addr), p.addr, p.from.Name, p.to)
		})
	}
	wg.Wait()

	results = slices.DeleteFunc(results, func(r *DataPathProbe) bool { return r == nil })
	if len(results) == 0 {
		return gateways
	}

	best := results[0]
	if i := slices.IndexFunc(results, func(r *DataPathProbe) bool { return r.Echo || r.TCP || r.UDP }); i >= 0 {
		best = results[i]
	}
	if gateways != nil {
		best.TransitReplies, best.Loss = gateways.Echo, gateways.Loss
	}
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
	peer overlay.Node, endpoints []overlay.Endpoint, encrypted bool,
) (pairs []workloadPair, shared *overlay.Network) {
	for _, from := range endpoints {
		n := m.ClusterState.Networks.At(from.NetworkID)
		admitsBoth := n.Policy.AdmitsNode(peer) && n.Policy.AdmitsNode(m.self())
		if from.State != overlay.EndpointReady || n.Encrypted != encrypted || !admitsBoth {
			continue
		}

		hasTransit := n.Driver == overlay.DriverOverlay && !n.Internal
		for _, claim := range m.Gossip.Claims(from.NetworkID) {
			record := &claim.Record
			if record.Owner != peer.ID || record.Deleted {
				continue
			}
			if shared == nil && hasTransit {
				shared = &n
			}
			if n.Policy != nil || !canSendProbes(from) || len(pairs) == maxProbedWorkloads {
				break
			}

			mayBeOff := record.VM || record.Device != nil
			if to := sameFamily(from, record.IPs); to.IsValid() && !mayBeOff {
				pairs = append(pairs, workloadPair{from: from, to: record.Workload, addr: to})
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
	ctx context.Context, kr kernelReader, n overlay.Network, peer overlay.Node,
) *DataPathProbe {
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
	var loss hostinfo.Loss
	var wg sync.WaitGroup
	wg.Go(func() { loss, _ = kr.kernel.MeasureLoss(ctx, ns, from, to) }) // it fails only if the probe does
	probe := kr.probe(ctx, ns, from, to, "the gateway of network "+n.Name, "the gateway")
	wg.Wait()
	if probe != nil {
		probe.Loss = loss
	}
	return probe
}

// probe sends each kind of packet from a namespace. It returns nil if they cannot be sent.
func (kr kernelReader) probe(
	ctx context.Context, ns datapath.NS, from, to netip.Addr, fromName, toName string,
) *DataPathProbe {
	replies, err := kr.kernel.CheckOffload(ctx, ns, from, to)
	if err != nil {
		return nil
	}
	return &DataPathProbe{
		From:      fromName,
		To:        toName,
		Echo:      replies.Echo,
		TCP:       replies.TCP,
		UDP:       replies.UDP,
		SummedTCP: replies.SummedTCP,
		SummedUDP: replies.SummedUDP,
	}
}

// sameFamily returns the first address in to whose family e also has.
func sameFamily(e overlay.Endpoint, to []netip.Addr) netip.Addr {
	for _, a := range to {
		if sourceFor(e, a).IsValid() {
			return a
		}
	}
	return netip.Addr{}
}

// sourceFor returns e's address in the family of to, which may be invalid.
func sourceFor(e overlay.Endpoint, to netip.Addr) netip.Addr {
	if to.Is4() {
		return e.IPv4.Addr()
	}
	return e.IPv6.Addr()
}

// withoutProbesFrom returns c without the results of probes sent from unresponsive local workloads,
// which prove nothing about the peer.
func (c Cluster) withoutProbesFrom(w *Workloads) Cluster {
	if w == nil {
		return c
	}

	c.Peers = slices.Clone(c.Peers)
	for i := range c.Peers {
		p := &c.Peers[i]
		if p.VXLAN != nil && isListed(w.Unresponsive, p.VXLAN.From) {
			p.VXLAN = nil
		}
		if p.WireGuard != nil && isListed(w.Unresponsive, p.WireGuard.From) {
			p.WireGuard = nil
		}
	}
	return c
}

func (p DataPathProbe) anyReply() bool { return p.Echo || p.TCP || p.UDP || p.SummedTCP || p.SummedUDP }

func dataPath(c Cluster) findings {
	out := tunnelPort(c, c.Ports.DataPath, false, func(p Peer) *DataPathProbe {
		if p.usesFallback() && p.Path.EncryptedOnly { // peers reports it
			return nil
		}
		return p.VXLAN
	})
	return out.orGood(fmt.Sprintf("port %d/udp", c.Ports.DataPath),
		"VXLAN was not tested: no local workload shares an unencrypted network with a workload on another node, other than internal networks with a policy")
}

// wireGuard reports nothing if no workloads share an encrypted network across nodes.
func wireGuard(c Cluster) findings {
	return tunnelPort(c, c.Ports.WireGuard, true, func(p Peer) *DataPathProbe { return p.WireGuard })
}

// tunnelPort checks the UDP port of VXLAN or WireGuard, given each peer's probe through it.
func tunnelPort(c Cluster, number uint16, encrypted bool, probeOf func(Peer) *DataPathProbe) (out findings) {
	silent := overlay.DataPath{Encrypted: encrypted, State: overlay.DataPathSilent}
	protocol := silent.Transport()
	name := fmt.Sprintf("port %d/udp", number)
	var reachable []string
	for _, p := range c.Peers {
		probe := probeOf(p)
		switch {
		case p.unreachable():
		case encrypted && p.isDiverted():
			out.add(name, overlay.Problem, doctorOnPeer(p),
				"WireGuard is blocked in at least one direction between %s and %s, so encrypted networks take another path: %s",
				c.Self, p.Name, terms.PathOf(p.Path))
		case probe == nil:
		case probe.anyReply():
			reachable = append(reachable, p.Name)
		case probe.TransitReplies:
			out.add("workloads", overlay.Problem,
				fmt.Sprintf("heddle doctor   # on %s, to check %s", p.Name, probe.To),
				"%s on %s does not respond to %s, although the network works in both directions",
				probe.To, p.Name, probe.From)
		default:
			out.add(name, overlay.Problem, doctorOnPeer(p),
				"%s gets no ICMP, TCP or UDP reply from %s on %s: %s is blocked in at least one direction (%s)",
				probe.From, probe.To, p.Name, protocol, silent.Reason())
			isPath := func(b problem.Problem) bool { return b.Sender.Node == p.Name || b.Subject.Name == p.Name }
			if i := slices.IndexFunc(c.Blocked, isPath); i >= 0 && !encrypted {
				out[len(out)-1].Found += ": " + c.Blocked[i].String()
				out.lastIs(problem.PortBlocked, c.Blocked[i].Subject)
			}
		}
	}

	if len(reachable) == 0 {
		return out
	}
	return out.orGood(name, "%s: workloads on %s are reachable", protocol, overlay.Several(reachable))
}

// checksums reports NICs that drop or corrupt VXLAN packets when the inner checksum is offloaded.
func checksums(c Cluster) (out findings) {
	const name = "checksums"
	var working []string
	for _, p := range c.Peers {
		probe := p.VXLAN
		if p.unreachable() || probe == nil {
			continue
		}

		if lost := probe.lostWithOffload(); lost != "" {
			out.add(name, overlay.Problem,
				shell.Command("ethtool -K %s tx-checksum-ip-generic off   # here; if that does not help, on %s",
					c.Link.Name, p.Name),
				"%s from %s to %s on %s is lost with checksum offload inside VXLAN, but arrives if the kernel computes the checksum",
				lost, probe.From, probe.To, p.Name)
		} else if probe.TCP || probe.UDP {
			working = append(working, p.Name)
		}
	}

	if len(working) == 0 {
		return out
	}
	return out.orGood(name, "checksum offload inside VXLAN works with %s", overlay.Several(working))
}

// lostWithOffload describes the traffic that arrives only without checksum offload, or returns "".
func (p DataPathProbe) lostWithOffload() string {
	tcp := p.SummedTCP && !p.TCP
	udp := p.SummedUDP && !p.UDP
	switch {
	case tcp && udp:
		return "TCP and UDP traffic"
	case tcp:
		return "TCP traffic"
	case udp:
		return "UDP traffic"
	}
	return ""
}
