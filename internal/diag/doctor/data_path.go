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

// Frames is the result of probing a remote workload from a local one over the data path. The Summed
// probes have their checksums computed by the kernel; the others use checksum offload if available.
type Frames struct {
	From, To             string
	Echo                 bool
	TCP, UDP             bool
	SummedTCP, SummedUDP bool
	TransitReplies       bool // the peer's transit address in the network replies
}

// maxProbedWorkloads is how many of a peer's workloads are probed. One reply is enough.
const maxProbedWorkloads = 3

// probeWorkloads probes some of a peer's workloads from local workloads in the same network, and
// also the peer's transit address. It uses only encrypted or only unencrypted networks, and returns
// nil if there are no such workloads.
func (m *Membership) probeWorkloads(
	ctx context.Context, x kernelReader, peer overlay.Node, eps []overlay.Endpoint, encrypted bool,
) (f *Frames) {
	var mu sync.Mutex
	var wg sync.WaitGroup
	probed, carried := 0, false
	for _, from := range eps {
		if from.State != overlay.EndpointReady || from.Namespace == "" || from.VM || from.Device != nil ||
			m.ClusterState.Networks.At(from.NetworkID).Encrypted != encrypted {
			continue
		}
		policy := m.ClusterState.Networks.At(from.NetworkID).Policy
		if !policy.AdmitsNode(peer) || !policy.AdmitsNode(m.ClusterState.Nodes[from.Node]) {
			continue
		}
		for _, c := range m.Gossip.Claims(from.NetworkID) {
			to := sameFamily(from, c.Record.IPs)
			if c.Record.Owner != peer.ID || c.Record.Deleted || c.Record.Device != nil || !to.IsValid() ||
				probed == maxProbedWorkloads {
				continue
			}
			if probed++; probed == 1 {
				wg.Go(func() {
					carried = m.transitReplies(ctx, x, m.ClusterState.Networks.At(from.NetworkID), peer)
				})
			}
			wg.Go(func() {
				got, err := x.kernel.CheckOffload(ctx, datapath.NS{Path: from.Namespace},
					source(from, to), to)
				if err != nil {
					return
				}
				mu.Lock()
				defer mu.Unlock()
				if f == nil || !f.Echo && !f.TCP && !f.UDP {
					f = &Frames{
						From: from.Name, To: c.Record.Workload, Echo: got.Echo, TCP: got.TCP,
						UDP: got.UDP, SummedTCP: got.SummedTCP, SummedUDP: got.SummedUDP,
					}
				}
			})
		}
	}
	wg.Wait()
	if f != nil {
		f.TransitReplies = carried
	}
	return f
}

// transitReplies reports whether a peer's transit address in a network replies to this node's. The
// result does not depend on any workload.
func (m *Membership) transitReplies(
	ctx context.Context, x kernelReader, n overlay.Network, peer overlay.Node,
) bool {
	subnet := overlay.TransitSubnet6
	if n.Subnets[0].Prefix.Addr().Is4() {
		subnet = m.transitSubnet()
	}
	from, _ := overlay.TransitAddr(subnet, m.self().Number)
	to, _ := overlay.TransitAddr(subnet, peer.Number)
	ns := datapath.Namespace{Name: n.NamespaceName()}.NS()
	got, err := x.kernel.CheckOffload(ctx, ns, from, to)
	return err == nil && got.Echo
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
		"VXLAN was not tested: no local workload shares an unencrypted network with a workload on another node")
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
