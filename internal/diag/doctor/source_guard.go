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

// Forged is what a workload of this node sends that is not its own, and is dropped.
type Forged struct {
	Workload, Network string
	Subnets           []netip.Prefix // of the network
	Allow             overlay.Allowance
	Frames            uint64       // with addresses that are not its own
	Addrs             []netip.Addr // the first of those
	MACs              uint64       // frames with another MAC
	CardMAC           overlay.MAC  // that a virtual machine is to have; zero for others
}

// forged is what workloads of this node have sent that is not theirs. What is somebody else's no
// option allows them.
func (l workloadReader) forged() (out []Forged) {
	for _, e := range l.endpoints {
		ns, port := guardedLink(e)
		all, _ := l.kernel.Dropped(ns) // nothing where the network does not stand
		dropped := all[port]
		f := Forged{
			Workload: e.Name, Network: e.NetworkName, Allow: e.Allow,
			MACs: dropped[datapath.ForgedMAC],
		}
		if e.VM {
			f.CardMAC = e.MAC
		}
		f.Frames = dropped[datapath.ForgedIP] + dropped[datapath.ForgedARP] +
			dropped[datapath.ForgedND]
		if f.Frames+f.MACs == 0 {
			continue
		}
		f.Addrs, _ = l.kernel.Strangers(ns, port)
		f.Addrs = slices.DeleteFunc(f.Addrs, func(a netip.Addr) bool {
			return a.IsLinkLocalUnicast() || l.held(a)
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

// held says whether a workload or a gateway of a network here has the address.
func (l workloadReader) held(a netip.Addr) bool {
	for _, z := range l.zones {
		if z.Holder(a) != nil || slices.ContainsFunc(z.Subnets, func(s overlay.Subnet) bool {
			return s.Gateway == a
		}) {
			return true
		}
	}
	return false
}

// guardedLink is the link whose source guard keeps an endpoint to its addresses.
func guardedLink(e overlay.Endpoint) (datapath.NS, string) {
	if e.Driver == overlay.DriverMacvlan || e.Driver == overlay.DriverIPvlan {
		return datapath.NS{Path: e.Namespace}, e.Interface
	}
	return datapath.Namespace{Name: overlay.Network{ID: e.NetworkID}.NamespaceName()}.NS(),
		plan.PortName(e.ID)
}

// forged names what is dropped, and the options by which a workload may send it.
func forged(w Workloads) (out findings) {
	const name = "source guard"
	for _, f := range w.Forged {
		if f.Frames > 0 && len(f.Addrs) > 0 {
			out.add(name, overlay.Warning, f.mend(), "%s in network %s sends with addresses that are not its own, %s: %d frames were dropped; where it should, allow it",
				f.Workload, f.Network, overlay.Several(texts(f.Addrs)), f.Frames)
		}
		if f.MACs > 0 && !f.CardMAC.IsZero() {
			out.add(name, overlay.Warning, "", "%s in network %s sends with a MAC that is not its own: %d frames were dropped; give its card the MAC %s",
				f.Workload, f.Network, f.MACs, f.CardMAC)
		} else if f.MACs > 0 {
			out.add(name, overlay.Warning, "", "%s in network %s sends with a MAC that is not its own: %d frames were dropped; who is behind it needs an attach of its own",
				f.Workload, f.Network, f.MACs)
		}
	}
	return out.orGood(name, "no workload here sends what is not its own")
}

// mend allows a workload what it uses: of its network's subnets the addresses, else those for whom
// it seems to route.
func (f Forged) mend() string {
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
