//go:build linux

package doctor

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
)

// Spoofing describes the spoofed frames that the source guard dropped from a local workload.
type Spoofing struct {
	Workload, Network string
	Subnets           []netip.Prefix // the network's subnets
	Allow             overlay.Allowance
	IPFrames          uint64       // frames with a spoofed IP address
	Addrs             []netip.Addr // the first few of those addresses
	MACFrames         uint64       // frames with a spoofed MAC address
	NICMAC            overlay.MAC  // the MAC address that a VM's NIC must use; zero for other workloads
}

// Unguarded is a local workload whose source guard was not found in the kernel.
type Unguarded struct {
	Workload, Network string
	Cause             string // with its remedy
}

// sourceGuards returns the local workloads that have sent spoofed frames, and those that lack their
// guard. It omits addresses that belong to another workload or a gateway, because no option can allow
// those.
func (wr workloadReader) sourceGuards() (all []Spoofing, unguarded []Unguarded) {
	desired := map[overlay.EndpointID]datapath.SourceGuard{}
	for _, guard := range wr.desired.SourceGuards {
		desired[overlay.EndpointID(guard.Owner)] = guard
	}

	installed := map[datapath.NS]map[string]map[datapath.SpoofKind]uint64{}
	errs := map[datapath.NS]error{}
	for _, e := range wr.endpoints {
		guard, isDesired := desired[e.ID]
		if !isDesired {
			continue
		}
		ns, port := guard.NS, guard.Link
		if _, isRead := installed[ns]; !isRead {
			installed[ns], errs[ns] = wr.kernel.Dropped(ns)
		}

		dropped, isInstalled := installed[ns][port]
		if !isInstalled && e.State == overlay.EndpointReady {
			unguarded = append(unguarded, Unguarded{Workload: e.Name, Network: e.NetworkName, Cause: WhyUnguarded(guard, errs[ns])})
		}

		s := Spoofing{
			Workload:  e.Name,
			Network:   e.NetworkName,
			Allow:     e.Allow,
			IPFrames:  dropped[datapath.SpoofedIP] + dropped[datapath.SpoofedARP] + dropped[datapath.SpoofedND],
			MACFrames: dropped[datapath.SpoofedMAC],
		}
		if s.IPFrames+s.MACFrames == 0 {
			continue
		}

		if e.VM {
			s.NICMAC = e.MAC
		}
		if z := wr.zones[e.NetworkID]; z != nil {
			s.Subnets = prefixesOf(z.Subnets)
		}
		s.Addrs, _ = wr.kernel.SpoofedAddrs(ns, port)
		s.Addrs = slices.DeleteFunc(s.Addrs, func(a netip.Addr) bool { return a.IsLinkLocalUnicast() || wr.inUse(a) })
		all = append(all, s)
	}
	return all, unguarded
}

// WhyUnguarded explains why a source guard was not found. readErr is the error of reading the guards.
func WhyUnguarded(guard datapath.SourceGuard, readErr error) string {
	switch {
	case guard.Egress && hostinfo.LacksEgressHook():
		return hostinfo.NoEgressHook
	case readErr != nil:
		return oneLine(readErr.Error())
	}
	return "its rules are missing from the kernel; if heddle does not restore them, `heddle status` shows why"
}

// inUse reports whether a workload or a gateway in a local network has the address.
func (wr workloadReader) inUse(a netip.Addr) bool {
	for _, z := range wr.zones {
		isGateway := slices.ContainsFunc(z.Subnets, func(s overlay.Subnet) bool { return s.Gateway == a })
		if isGateway || z.RecordAt(a) != nil {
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
	network := overlay.Network{ID: e.NetworkID}
	return datapath.Namespace{Name: network.NamespaceName()}.NS(), plan.PortName(e.ID)
}

// spoofing reports missing guards, and dropped frames with the options that would allow them.
func spoofing(w Workloads) (out findings) {
	const name = "source guard"
	byCause := map[string][]string{}
	for _, u := range w.Unguarded {
		byCause[u.Cause] = append(byCause[u.Cause], u.Workload+" in network "+u.Network)
	}
	for _, cause := range slices.Sorted(maps.Keys(byCause)) {
		out.add(name, overlay.Warning, "", "not found for %s: %s", overlay.Several(byCause[cause]), cause)
	}

	for _, s := range w.Spoofing {
		if s.IPFrames > 0 && len(s.Addrs) > 0 {
			out.add(name, overlay.Warning, s.fix(),
				"%s in network %s sends from addresses that are not assigned to it (%s): %d frames were dropped; allow the addresses if this is intended",
				s.Workload, s.Network, overlay.Several(texts(s.Addrs)), s.IPFrames)
		}

		if s.MACFrames > 0 {
			advice := "anything bridged behind it must be attached separately"
			if !s.NICMAC.IsZero() {
				advice = fmt.Sprintf("set its NIC's MAC address to %s", s.NICMAC)
			}
			out.add(name, overlay.Warning, "",
				"%s in network %s sends from a MAC address that is not assigned to it: %d frames were dropped; %s",
				s.Workload, s.Network, s.MACFrames, advice)
		}
	}
	return out.orGood(name, "no spoofed frames from local workloads")
}

// fix returns the commands that allow the dropped addresses. Addresses in the network's subnets are
// allowed individually. For others, the workload is probably a router, so their /24 or /64 is
// allowed.
func (s Spoofing) fix() string {
	var allow overlay.Allowance
	for _, a := range s.Addrs {
		if slices.ContainsFunc(s.Subnets, func(p netip.Prefix) bool { return p.Contains(a) }) {
			allow.Addresses = append(allow.Addresses, a)
			continue
		}
		bits := 24
		if a.Is6() {
			bits = 64
		}
		allow.Sources = append(allow.Sources, netip.PrefixFrom(a, bits).Masked())
	}

	return fmt.Sprintf("heddle network update %s%s && heddle attach %s --network %s%s",
		s.Network, allowFlags(overlay.Allowance{}.With(allow)),
		s.Workload, s.Network, allowFlags(s.Allow.With(allow)))
}

// allowFlags returns the flags that grant an allowance, each preceded by a space.
func allowFlags(a overlay.Allowance) (s string) {
	if len(a.Addresses) > 0 {
		s = " --allow-address " + strings.Join(texts(a.Addresses), ",")
	}
	if len(a.Sources) > 0 {
		s += " --allow-source " + strings.Join(texts(a.Sources), ",")
	}
	return s
}
