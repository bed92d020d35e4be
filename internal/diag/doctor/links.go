//go:build linux

package doctor

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
)

// Link is the interface that has the data-path address.
type Link struct {
	Name     string
	Addr     netip.Addr
	MTU      int
	Err      string
	Offloads map[string]Offload
	Strict   bool   // rp_filter is in strict mode
	Claimant string // the MAC address of another machine that also uses Addr, or ""
}

// Offload is the state of one offload feature of a NIC.
type Offload struct{ On, Fixed bool }

// ReturnPath compares the interface on which a sender's packets arrive with the one that replies
// take.
type ReturnPath struct {
	Of     string // the sender's name
	Addr   netip.Addr
	In     string // the incoming interface
	Back   string // the interface that replies take, or "" if unknown
	Strict bool   // rp_filter is in strict mode on In
}

func (x kernelReader) readLink(addr netip.Addr) Link {
	l := Link{Addr: addr}
	var err error
	if l.Name, l.MTU, err = x.kernel.LinkMTU(addr); err != nil {
		l.Err = err.Error()
		return l
	}
	l.Strict = addr.Is4() && x.strict(l.Name)
	if by, err := x.kernel.Claimant(l.Name, addr); err == nil && by != (datapath.MAC{}) {
		l.Claimant = by.String()
	}
	// A VPN segments packets in software anyway.
	if all, err := x.kernel.Offloads(l.Name); err == nil && !x.kernel.IsVPN(l.Name) {
		l.Offloads = map[string]Offload{}
		for name, o := range all {
			l.Offloads[name] = Offload(o)
		}
	}
	return l
}

// strict reports whether rp_filter is in strict mode (1) on an interface. The kernel uses the
// higher of the interface's value and that of "all"; 2 is loose mode.
func (x kernelReader) strict(link string) bool {
	all, own := "net/ipv4/conf/all/rp_filter", "net/ipv4/conf/"+link+"/rp_filter"
	s, err := x.kernel.Settings(datapath.NS{}, all, own)
	return err == nil && max(s[all], s[own]) == "1"
}

func (x kernelReader) returnPath(of string, addr netip.Addr, in string) ReturnPath {
	w := ReturnPath{Of: of, Addr: addr, In: in}
	if p, err := x.kernel.PathTo(addr); err == nil {
		w.Back = p.Link
	}
	w.Strict = addr.Is4() && x.strict(in)
	return w
}

// uplinks maps the host side of each uplink to the source address of the packets that arrive on it.
func (x kernelReader) uplinks() map[string]datapath.Address {
	out := map[string]datapath.Address{}
	for _, l := range x.want.Links {
		if l.Kind != datapath.Veth || l.Peer.NS != (datapath.NS{}) ||
			!strings.HasPrefix(l.Peer.Name, plan.UplinkPrefix) {
			continue
		}
		for _, a := range x.want.Addresses {
			if a.NS == l.NS && a.Link == l.Name && a.Prefix.Addr().Is4() {
				out[l.Peer.Name] = a
			}
		}
	}
	return out
}

// sizes returns the common MTUs below full, followed by full.
func sizes(full int) []int {
	all := []int{
		576, 1280, 1300, 1350, 1380, 1400, 1420, 1430, 1440, 1450, 1460, 1472, 1480, 1492, 1500,
		4352, 8000, 8900, 8950,
	}
	return append(slices.DeleteFunc(all, func(s int) bool { return s >= full }), full)
}

// offloads checks segmentation offload for tunnels, which makes TCP inside VXLAN three times as
// fast.
func offloads(c Cluster) (out findings) {
	const name = "offloads"
	if c.Link.Offloads == nil {
		return nil
	}
	for _, feature := range []string{"tx-udp_tnl-segmentation", "tx-udp_tnl-csum-segmentation"} {
		switch o, known := c.Link.Offloads[feature]; {
		case !known || o.On:
		case o.Fixed:
			out.add(name, overlay.Good, "", "%s does not support %s: TCP inside VXLAN uses more CPU",
				c.Link.Name, feature)
		default:
			out.add(name, overlay.Warning, fmt.Sprintf("ethtool -K %s %s on", c.Link.Name, feature),
				"%s is off on %s: TCP inside VXLAN may lose two thirds of its throughput", feature,
				c.Link.Name)
		}
	}
	return out.orGood(name, "%s offloads segmentation for VXLAN", c.Link.Name)
}

func reversePath(c Cluster) (out findings) {
	paths := slices.Clone(c.Uplinks)
	for _, p := range c.Peers {
		paths = append(paths, p.Way)
	}
	strict := false
	for _, w := range paths {
		strict = strict || w.Strict
		if w.Strict && w.Back != "" && w.Back != w.In {
			out.add("rp_filter", overlay.Problem,
				fmt.Sprintf("sysctl -w net.ipv4.conf.%s.rp_filter=2", w.In),
				"strict on %s, but replies to %s (%s) are routed through %s: the incoming packets are dropped", w.In, w.Of, w.Addr, w.Back)
		}
	}
	if strict {
		return out.orGood("rp_filter",
			"strict, and routing is symmetric")
	}
	return out.orGood("rp_filter", "not strict on %s and the uplinks",
		cmp.Or(c.Link.Name, "the data-path interface"))
}
