//go:build linux

package doctor

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
)

// Spoofing describes the spoofed frames that the source guard dropped from a local workload.
type Spoofing struct {
	Workload, Network string
	Subnets           []netip.Prefix // the network's subnets
	Allow             overlay.Allowance
	Frames            uint64       // frames with a spoofed IP address
	Addrs             []netip.Addr // the first few of those addresses
	MACs              uint64       // frames with a spoofed MAC address
	NICMAC            overlay.MAC  // the MAC address that a VM's NIC must use; zero for other workloads
}

// forged returns the local workloads that have sent spoofed frames. It omits addresses that belong
// to another workload or a gateway, because no option can allow those.
func (l workloadReader) forged() (out []Spoofing) {
	for _, e := range l.endpoints {
		ns, port := guardedLink(e)
		all, _ := l.kernel.Dropped(ns) // empty if the network's namespace does not exist
		dropped := all[port]
		f := Spoofing{
			Workload: e.Name, Network: e.NetworkName, Allow: e.Allow,
			MACs: dropped[datapath.SpoofedMAC],
		}
		if e.VM {
			f.NICMAC = e.MAC
		}
		f.Frames = dropped[datapath.SpoofedIP] + dropped[datapath.SpoofedARP] +
			dropped[datapath.SpoofedND]
		if f.Frames+f.MACs == 0 {
			continue
		}
		f.Addrs, _ = l.kernel.SpoofedAddrs(ns, port)
		f.Addrs = slices.DeleteFunc(f.Addrs, func(a netip.Addr) bool {
			return a.IsLinkLocalUnicast() || l.inUse(a)
		})
		if z := l.zones[e.NetworkID]; z != nil {
			for _, s := range z.Subnets {
				f.Subnets = append(f.Subnets, s.Prefix)
			}
		}
		out = append(out, f)
	}
	return out
}

// inUse reports whether a workload or a gateway in a local network has the address.
func (l workloadReader) inUse(a netip.Addr) bool {
	for _, z := range l.zones {
		if z.Holder(a) != nil || slices.ContainsFunc(z.Subnets, func(s overlay.Subnet) bool {
			return s.Gateway == a
		}) {
			return true
		}
	}
	return false
}

// guardedLink returns the interface that carries an endpoint's source guard.
func guardedLink(e overlay.Endpoint) (datapath.NS, string) {
	if e.Driver == overlay.DriverMacvlan || e.Driver == overlay.DriverIPvlan {
		return datapath.NS{Path: e.Namespace}, e.Interface
	}
	return datapath.Namespace{Name: overlay.Network{ID: e.NetworkID}.NamespaceName()}.NS(),
		plan.PortName(e.ID)
}

// forged reports dropped spoofed frames, with the options that would allow them.
func forged(w Workloads) (out findings) {
	const name = "source guard"
	for _, f := range w.Spoofing {
		if f.Frames > 0 && len(f.Addrs) > 0 {
			out.add(name, overlay.Warning, f.fix(), "%s in network %s sends from addresses that are not assigned to it (%s): %d frames were dropped; allow the addresses if this is intended",
				f.Workload, f.Network, overlay.Several(texts(f.Addrs)), f.Frames)
		}
		if f.MACs > 0 && !f.NICMAC.IsZero() {
			out.add(name, overlay.Warning, "", "%s in network %s sends from a MAC address that is not assigned to it: %d frames were dropped; set its NIC's MAC address to %s",
				f.Workload, f.Network, f.MACs, f.NICMAC)
		} else if f.MACs > 0 {
			out.add(name, overlay.Warning, "", "%s in network %s sends from a MAC address that is not assigned to it: %d frames were dropped; anything bridged behind it must be attached separately",
				f.Workload, f.Network, f.MACs)
		}
	}
	return out.orGood(name, "no spoofed frames from local workloads")
}

// fix returns the commands that allow the dropped addresses. Addresses in the network's subnets are
// allowed individually. For others, the workload is probably a router, so their /24 or /64 is
// allowed.
func (f Spoofing) fix() string {
	var allow overlay.Allowance
	for _, a := range f.Addrs {
		if slices.ContainsFunc(f.Subnets, func(p netip.Prefix) bool { return p.Contains(a) }) {
			allow.Addresses = append(allow.Addresses, a)
			continue
		}
		bits := 24
		if a.Is6() {
			bits = 64
		}
		allow.Sources = append(allow.Sources, netip.PrefixFrom(a, bits).Masked())
	}
	return fmt.Sprintf("heddle network update %s%s && heddle attach %s --network %s%s", f.Network,
		flags(overlay.Allowance{}.With(allow)), f.Workload, f.Network, flags(f.Allow.With(allow)))
}

func flags(a overlay.Allowance) (s string) {
	if len(a.Addresses) > 0 {
		s = " --allow-address " + strings.Join(texts(a.Addresses), ",")
	}
	if len(a.Sources) > 0 {
		s += " --allow-source " + strings.Join(texts(a.Sources), ",")
	}
	return s
}
