//go:build linux

package doctor

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/internal/shell"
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
	IsNIC    bool   // it is not a software device, such as a veth
	Strict   bool   // rp_filter is in strict mode
	Claimant string // the MAC address of another machine that also uses Addr, or ""
}

// Offload is the state of one offload feature of a NIC.
type Offload struct{ On, Fixed bool }

// ReturnPath compares the interface on which a sender's packets arrive with the one that replies
// take.
type ReturnPath struct {
	Sender string // the sender's name
	Addr   netip.Addr
	In     string // the incoming interface
	Out    string // the interface that replies take, or "" if unknown
	Strict bool   // rp_filter is in strict mode on In
}

func (kr kernelReader) readLink(addr netip.Addr) Link {
	link := Link{Addr: addr}
	var err error
	if link.Name, link.MTU, err = kr.kernel.LinkMTU(addr); err != nil {
		link.Err = err.Error()
		return link
	}

	link.Strict = addr.Is4() && kr.isStrictRPFilter(link.Name)
	if mac, err := kr.kernel.Claimant(link.Name, addr); err == nil && mac != (datapath.MAC{}) {
		link.Claimant = mac.String()
	}

	// A VPN segments packets in software anyway.
	if offloads, err := kr.kernel.Offloads(link.Name); err == nil && !kr.kernel.IsVPN(link.Name) {
		link.IsNIC = kr.kernel.IsNIC(link.Name)
		link.Offloads = map[string]Offload{}
		for name, offload := range offloads {
			link.Offloads[name] = Offload(offload)
		}
	}
	return link
}

// isStrictRPFilter reports whether rp_filter is in strict mode (1) on an interface. The kernel
// uses the higher of the interface's value and that of "all"; 2 is loose mode.
func (kr kernelReader) isStrictRPFilter(link string) bool {
	all, own := "net/ipv4/conf/all/rp_filter", "net/ipv4/conf/"+link+"/rp_filter"
	values, err := kr.kernel.Settings(datapath.NS{}, all, own)
	return err == nil && max(values[all], values[own]) == "1"
}

func (kr kernelReader) returnPath(sender string, addr netip.Addr, in string) ReturnPath {
	path := ReturnPath{Sender: sender, Addr: addr, In: in}
	if route, err := kr.kernel.PathTo(addr); err == nil {
		path.Out = route.Link
	}
	path.Strict = addr.Is4() && kr.isStrictRPFilter(in)
	return path
}

// uplinks maps the host side of each uplink to the source address of the packets that arrive on it.
func (kr kernelReader) uplinks() map[string]datapath.Address {
	sources := map[string]datapath.Address{}
	for _, l := range kr.desired.Links {
		endsOnHost := l.Kind == datapath.Veth && l.Peer.NS == (datapath.NS{})
		if !endsOnHost || !strings.HasPrefix(l.Peer.Name, plan.UplinkPrefix) {
			continue
		}
		for _, a := range kr.desired.Addresses {
			if a.NS == l.NS && a.Link == l.Name && a.Prefix.Addr().Is4() {
				sources[l.Peer.Name] = a
			}
		}
	}
	return sources
}

// Sizes returns the packet sizes with which to probe a path: the common MTUs below mtu, and mtu.
func Sizes(mtu int) []int {
	common := []int{
		576, 1280, 1300, 1350, 1380, 1400, 1420, 1430, 1440, 1450, 1460, 1472, 1480, 1492, 1500,
		4352, 8000, 8900, 8950,
	}
	return append(slices.DeleteFunc(common, func(size int) bool { return size >= mtu }), mtu)
}

// offloads checks segmentation offload for tunnels, which makes TCP inside VXLAN three times as
// fast, and GRO, which makes it twice as fast.
func offloads(c Cluster) (out findings) {
	const name = "offloads"
	if c.Link.Offloads == nil {
		return nil
	}

	for _, feature := range []string{"tx-udp_tnl-segmentation", "tx-udp_tnl-csum-segmentation"} {
		offload, ok := c.Link.Offloads[feature]
		if !ok || offload.On {
			continue
		}
		if offload.Fixed {
			out.add(name, overlay.Good, "", "%s does not support %s: TCP inside VXLAN uses more CPU",
				c.Link.Name, feature)
		} else {
			out.add(name, overlay.Warning, shell.Command("ethtool -K %s %s on", c.Link.Name, feature),
				"%s is off on %s: TCP inside VXLAN may lose two thirds of its throughput", feature, c.Link.Name)
		}
	}
	if gro, ok := c.Link.Offloads["rx-gro"]; ok && c.Link.IsNIC && !gro.On && !gro.Fixed {
		out.add(name, overlay.Warning, shell.Command("ethtool -K %s gro on", c.Link.Name),
			"GRO is off on %s: TCP inside VXLAN may lose half of its throughput", c.Link.Name)
	}
	return out.orGood(name, "%s offloads segmentation for VXLAN", c.Link.Name)
}

// reversePath reports the packets that strict rp_filter drops because routing is asymmetric.
func reversePath(c Cluster) (out findings) {
	const name = "rp_filter"
	paths := slices.Clone(c.Uplinks)
	for _, p := range c.Peers {
		paths = append(paths, p.ReturnPath)
	}

	paths = slices.DeleteFunc(paths, func(p ReturnPath) bool { return !p.Strict })
	if len(paths) == 0 {
		return finding(name, overlay.Good, "", "not strict on %s and the uplinks",
			cmp.Or(c.Link.Name, "the data-path interface"))
	}

	for _, p := range paths {
		if p.Out != "" && p.Out != p.In {
			key := strings.ReplaceAll(p.In, ".", "/") // as sysctl(8) spells a name such as eth0.100
			out.add(name, overlay.Problem, shell.Command("sysctl -w net.ipv4.conf.%s.rp_filter=2", key),
				"strict on %s, but replies to %s (%s) are routed through %s: the incoming packets are dropped",
				p.In, p.Sender, p.Addr, p.Out)
		}
	}
	return out.orGood(name, "strict, and routing is symmetric")
}
