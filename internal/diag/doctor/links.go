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

// Link is the one that has the data-path address.
type Link struct {
	Name     string
	Addr     netip.Addr
	MTU      int
	Err      string
	Offloads map[string]Offload
	Strict   bool   // rp_filter drops what comes by another link than the host would answer by
	Claimant string // the MAC of another machine that has Addr, too, or ""
}

// Offload is what a device can do by itself.
type Offload struct{ On, Fixed bool }

// Way is how the host answers what comes in on a link.
type Way struct {
	Of     string // whom it comes from, by name
	Addr   netip.Addr
	In     string // the link that it comes in on
	Back   string // the link that the host answers by; "" where it is not known
	Strict bool   // of In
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
	if all, err := x.kernel.Offloads(l.Name); err == nil {
		l.Offloads = map[string]Offload{}
		for name, o := range all {
			l.Offloads[name] = Offload(o)
		}
	}
	return l
}

// strict says whether a link's rp_filter is: the higher one of its own and that of all counts, and
// 2 is loose.
func (x kernelReader) strict(link string) bool {
	all, own := "net/ipv4/conf/all/rp_filter", "net/ipv4/conf/"+link+"/rp_filter"
	s, err := x.kernel.Settings(datapath.NS{}, all, own)
	return err == nil && max(s[all], s[own]) == "1"
}

func (x kernelReader) way(of string, addr netip.Addr, in string) Way {
	w := Way{Of: of, Addr: addr, In: in}
	if p, err := x.kernel.PathTo(addr); err == nil {
		w.Back = p.Link
	}
	w.Strict = addr.Is4() && x.strict(in)
	return w
}

// uplinks are the host's ends, with the address that workloads' packets come from.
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

// sizes are MTUs that are met with, up to one.
func sizes(full int) []int {
	all := []int{
		576, 1280, 1300, 1350, 1380, 1400, 1420, 1430, 1440, 1450, 1460, 1472, 1480, 1492, 1500,
		4352, 8000, 8900, 8950,
	}
	return append(slices.DeleteFunc(all, func(s int) bool { return s >= full }), full)
}

func packetSizes(c Cluster) (out findings) {
	const name = "path MTU"
	var whole []string
	for _, p := range c.Peers {
		switch {
		case p.gone() || p.Full == 0:
		case p.SizesErr != "":
			out.add(name, overlay.Warning, "", "to %s: %s", p.Name, p.SizesErr)
		case len(p.Passed) == 0:
			out.add(name, overlay.Warning, open(p),
				"%s (%s) does not answer to echo requests, so that it is not known which packets pass", p.Name, p.Record.DataPath())
		case slices.Contains(p.Passed, p.Full):
			whole = append(whole, p.Name)
		default:
			most := slices.Max(p.Passed)
			out.add(name, overlay.Problem, fmt.Sprintf("ip link set %s mtu %d   # here, and on %s its link; or raise it on what lies between", c.Link.Name, most, p.Name),
				"packets of %d bytes reach %s and come back, those of %d, which both links say they carry, do not: large packets vanish", most, p.Name, p.Full)
		}
	}
	if len(out) == 0 && len(whole) == 0 {
		return nil
	}
	return out.orGood(name, "the largest packets pass to %s", overlay.Several(whole))
}

func linkMTUs(c Cluster) (out findings) {
	if c.Link.MTU == 0 {
		return nil
	}
	const small = "%d on %s, and networks need %d: their largest packets go by it in pieces, or not at all"
	if need := plan.LeastUnderlay(c.Link.Addr); c.Link.MTU < need {
		out = finding("link MTU", overlay.Problem,
			fmt.Sprintf("ip link set %s mtu 1500", c.Link.Name), small, c.Link.MTU, c.Link.Name,
			need)
	}
	for _, p := range c.Peers {
		theirs := p.Record.MTU
		if theirs == 0 || theirs == c.Link.MTU {
			continue
		}
		if need := plan.LeastUnderlay(p.Record.DataPath()); theirs < need {
			out.add("link MTU", overlay.Problem, "ip link set LINK mtu 1500   # on "+p.Name, small,
				theirs, p.Name, need)
			continue
		}
		out.add("link MTU", overlay.Good, "",
			"%d here and %d on %s: networks that both take part in use the smaller", c.Link.MTU,
			theirs, p.Name)
	}
	return out.orGood("link MTU", "%d here and on all other nodes", c.Link.MTU)
}

// offloads looks at what makes TCP inside VXLAN three times as fast: one large segment goes down to
// the device, which cuts it.
func offloads(c Cluster) (out findings) {
	const name = "offloads"
	if c.Link.Offloads == nil {
		return nil
	}
	for _, feature := range []string{"tx-udp_tnl-segmentation", "tx-udp_tnl-csum-segmentation"} {
		switch o, known := c.Link.Offloads[feature]; {
		case !known || o.On:
		case o.Fixed:
			out.add(name, overlay.Good, "", "%s has no %s: TCP inside VXLAN costs more CPU",
				c.Link.Name, feature)
		default:
			out.add(name, overlay.Warning, fmt.Sprintf("ethtool -K %s %s on", c.Link.Name, feature),
				"%s is off on %s: TCP inside VXLAN may lose two thirds of its throughput", feature,
				c.Link.Name)
		}
	}
	return out.orGood(name, "%s cuts large segments inside VXLAN by itself", c.Link.Name)
}

func reversePath(c Cluster) (out findings) {
	ways := slices.Clone(c.Uplinks)
	for _, p := range c.Peers {
		ways = append(ways, p.Way)
	}
	strict := false
	for _, w := range ways {
		strict = strict || w.Strict
		if w.Strict && w.Back != "" && w.Back != w.In {
			out.add("rp_filter", overlay.Problem,
				fmt.Sprintf("sysctl -w net.ipv4.conf.%s.rp_filter=2", w.In),
				"it is strict on %s, and the host would answer %s (%s) by %s: what comes from there is dropped", w.In, w.Of, w.Addr, w.Back)
		}
	}
	if strict {
		return out.orGood("rp_filter",
			"strict, and what comes in is answered by the link that it came by")
	}
	return out.orGood("rp_filter", "not strict on %s and the uplinks",
		cmp.Or(c.Link.Name, "the data path's link"))
}
