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

// Frames are tries over the data path, from a workload here to one there. Summed ones have their
// checksum from the kernel, the others from the device if it does that.
type Frames struct {
	From, To             string
	Echo                 bool
	TCP, UDP             bool
	SummedTCP, SummedUDP bool
	Carried              bool // the peer's own end of the network answers
}

// triedEach is how many workloads of a peer are tried, until one answers.
const triedEach = 3

// tryFrames sends from workloads here to some of a peer's in the same network, plain or encrypted,
// and from the network's end here to that there, or returns nil where there are no workloads.
func (m *Membership) tryFrames(
	ctx context.Context, x kernelReader, peer overlay.Node, eps []overlay.Endpoint, encrypted bool,
) (f *Frames) {
	var mu sync.Mutex
	var wg sync.WaitGroup
	tried, carried := 0, false
	for _, from := range eps {
		if from.State != overlay.EndpointReady || from.Namespace == "" || from.VM ||
			m.Facts.Networks.At(from.NetworkID).Encrypted != encrypted {
			continue
		}
		for _, c := range m.Gossip.Claims(from.NetworkID) {
			to := sameFamily(from, c.Record.IPs)
			if c.Record.Owner != peer.ID || c.Record.Deleted || !to.IsValid() ||
				tried == triedEach {
				continue
			}
			if tried++; tried == 1 {
				wg.Go(func() {
					carried = m.carries(ctx, x, m.Facts.Networks.At(from.NetworkID), peer)
				})
			}
			wg.Go(func() {
				got, err := x.kernel.TryFrames(ctx, datapath.NS{Path: from.Namespace},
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
		f.Carried = carried
	}
	return f
}

// carries says whether a network's end on a peer answers to that on this node, whatever workloads
// do.
func (m *Membership) carries(
	ctx context.Context, x kernelReader, n overlay.Network, peer overlay.Node,
) bool {
	subnet := overlay.TransitSubnet6
	if n.Subnets[0].Prefix.Addr().Is4() {
		subnet = m.transitSubnet()
	}
	from, _ := overlay.TransitAddr(subnet, m.self().Number)
	to, _ := overlay.TransitAddr(subnet, peer.Number)
	ns := datapath.Namespace{Name: n.NamespaceName()}.NS()
	got, err := x.kernel.TryFrames(ctx, ns, from, to)
	return err == nil && got.Echo
}

// sameFamily is the first of the addresses that an endpoint has one like.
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

// without leaves out what workloads have tried that answer to nobody themselves: it says nothing of
// others.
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
		"VXLAN was not tried: no workload here has a plain network in common with one elsewhere")
}

// wireGuard says nothing where no encrypted network is in use between workloads.
func wireGuard(c Cluster) findings {
	return frames(c, c.Ports.WireGuard, "WireGuard", func(p Peer) *Frames { return p.Encrypted })
}

func frames(c Cluster, at uint16, carrier string, of func(Peer) *Frames) (out findings) {
	name := fmt.Sprintf("port %d/udp", at)
	var there []string
	for _, p := range c.Peers {
		switch f := of(p); {
		case p.gone() || f == nil:
		case f.any():
			there = append(there, p.Name)
		case f.Carried:
			out.add("workloads", overlay.Problem,
				fmt.Sprintf("heddle doctor   # on %s, which looks into %s", p.Name, f.To),
				"%s on %s answers to nothing that %s sends, though the network carries frames there and back", f.To, p.Name, f.From)
		default:
			out.add(name, overlay.Problem,
				open(p),
				"nothing that %s sends is answered by %s on %s, neither to echo requests nor by TCP or UDP: %s does not pass, there or back", f.From, f.To, p.Name, carrier)
		}
	}
	if len(out) == 0 && len(there) == 0 {
		return nil
	}
	return out.orGood(name, "%s: workloads on %s answer to those here", carrier,
		overlay.Several(there))
}

// checksums tells of devices that drop or spoil frames whose inner checksum they should fill in.
func checksums(c Cluster) (out findings) {
	var there []string
	for _, p := range c.Peers {
		f := p.Frames
		if p.gone() || f == nil || !f.any() {
			continue
		}
		var bad string
		switch {
		case f.SummedTCP && !f.TCP && f.SummedUDP && !f.UDP:
			bad = "TCP and UDP do"
		case f.SummedTCP && !f.TCP:
			bad = "TCP does"
		case f.SummedUDP && !f.UDP:
			bad = "UDP does"
		default:
			if f.TCP || f.UDP {
				there = append(there, p.Name)
			}
			continue
		}
		out.add("checksums", overlay.Problem,
			fmt.Sprintf(
				"ethtool -K %s tx-checksum-ip-generic off   # here; if that does not help, on %s",
				c.Link.Name, p.Name),
			"%s not pass from %s to %s on %s while a device fills in the checksum inside VXLAN, but with one by the kernel", bad, f.From, f.To, p.Name)
	}
	if len(out) == 0 && len(there) == 0 {
		return nil
	}
	return out.orGood("checksums", "those that devices fill in inside VXLAN are right at %s",
		overlay.Several(there))
}
