// Package ports allocates the host ports on which workloads are published. It performs no I/O.
package ports

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// Holder is a host port in use. Owner describes its user, and is empty for a host process.
type Holder struct {
	overlay.Publish
	Owner string
	// Idle means that a service has the port, but does not use it on this host. A workload gets it only
	// by asking for its number.
	Idle bool
}

// HostListeners converts the ports that host processes listen on to Holders.
func HostListeners(bound []datapath.Port) (holders []Holder) {
	for _, p := range bound {
		holders = append(holders, Holder{Publish: overlay.Publish{Proto: p.Proto, Port: p.Port, Addr: p.At}})
	}
	return holders
}

// Request is a workload's request to publish ports.
type Request struct {
	Network     overlay.Network
	Workload    string
	Ports       []overlay.Publish
	Previous    []overlay.Publish          // ports that the workload had before
	InUse       []Holder                   // ports in use by others
	ProcessName func(datapath.Port) string // returns the process on a port, or "" if unknown
}

// CheckReachable rejects a host address of a family that the network lacks, unless it is the wildcard
// address.
func (r Request) CheckReachable() error {
	for _, p := range Unreachable(r.Network, r.Ports) {
		if !p.Addr.IsUnspecified() {
			return overlay.Errorf(overlay.Invalid,
				"cannot publish port %d on %s because network %s has no %s; specify another host address or omit it",
				p.Port, p.Addr, r.Network.Name, familyName(p.Addr))
		}
	}
	return nil
}

// Choose allocates the host ports: the requested ones, those that the workload had before, or else
// the first free ones.
func (r Request) Choose() (chosen []overlay.Publish, err error) {
	if err := r.checkNetwork(); err != nil {
		return nil, err
	}

	inUse := slices.Clip(r.InUse)
	for _, p := range overlay.Ranges(r.Ports) {
		if p.Port, err = r.hostPort(p, inUse); err != nil {
			return nil, err
		}
		chosen = append(chosen, p)
		inUse = append(inUse, Holder{Publish: r.Network.Opened(p)})
	}
	return chosen, nil
}

// checkNetwork returns an error if the request has ports and its network cannot publish any.
func (r Request) checkNetwork() error {
	if len(r.Ports) == 0 {
		return nil
	}

	n := r.Network
	if n.IsOnHostSegment() && n.Parent() != "" {
		return overlay.Errorf(overlay.Invalid,
			"cannot publish ports of %s: it is directly reachable on the segment of %s in network %s; omit --publish",
			r.Workload, n.Parent(), n.Name)
	}
	if n.Internal {
		return overlay.Errorf(overlay.Invalid,
			"network %s is internal and cannot be reached from outside; attach %s to another network to publish its ports",
			n.Name, r.Workload)
	}
	return nil
}

// hostPort returns the first host port for p: the one that p specifies, or else a free one.
func (r Request) hostPort(p overlay.Publish, inUse []Holder) (uint16, error) {
	holderAt := func(port uint16) *Holder {
		candidate := r.Network.Opened(p)
		candidate.Port = port
		blocks := func(h Holder) bool { return h.Clashes(candidate) && (!h.Idle || p.Port == 0) }
		if i := slices.IndexFunc(inUse, blocks); i >= 0 {
			return &inUse[i]
		}
		return nil
	}

	if p.Port != 0 {
		if h := holderAt(p.Port); h != nil {
			return 0, overlay.Errorf(overlay.InUse,
				"host port %d/%s is in use by %s; choose another port or free this one",
				max(h.Port, p.Port), p.Proto, r.describe(*h)) // the first port of the overlap
		}
		return p.Port, nil
	}

	port := freePort(p, r.Previous, holderAt)
	if port == 0 {
		return 0, overlay.Errorf(overlay.Exhausted,
			"not enough free host ports between %d and %d to publish %s/%s of %s; specify a host port",
			overlay.FirstDynamicPort, overlay.LastDynamicPort,
			overlay.PortRange(p.Target, p.Size()), p.Proto, r.Workload)
	}
	return port, nil
}

// describe describes the user of a port.
func (r Request) describe(h Holder) string {
	if h.Owner != "" {
		return h.Owner
	}
	if name := r.ProcessName(datapath.Port{Proto: h.Proto, Port: h.Port}); name != "" {
		return "process " + name
	}
	return "a host process"
}

// UnreachableWarning returns the warning for a port that Unreachable returned.
func UnreachableWarning(n overlay.Network, p overlay.Publish) string {
	return fmt.Sprintf(
		"published port %s is unreachable because network %s has no %s; omit the address to publish on the families that the network has",
		p, n.Name, familyName(p.Addr))
}

func familyName(a netip.Addr) string {
	if a.Is4() {
		return "IPv4"
	}
	return "IPv6"
}

// freePort returns a free host port, or the start of a free range, preferring one in previous. It
// returns 0 if there is none.
func freePort(p overlay.Publish, previous []overlay.Publish, holderAt func(port uint16) *Holder) uint16 {
	for _, old := range previous {
		sameMapping := old.Addr == p.Addr && old.Proto == p.Proto && old.Target == p.Target &&
			old.Size() == p.Size()
		isDynamic := old.Port >= overlay.FirstDynamicPort && old.Last() <= overlay.LastDynamicPort
		if sameMapping && isDynamic && holderAt(old.Port) == nil {
			return old.Port
		}
	}

	for port := overlay.FirstDynamicPort; port+p.Size()-1 <= overlay.LastDynamicPort; port++ {
		h := holderAt(uint16(port))
		if h == nil {
			return uint16(port)
		}
		port = int(h.Last())
	}
	return 0
}

// Same reports whether a repeated request matches the published ports. Older versions stored ranges
// as individual ports.
func Same(requested, published []overlay.Publish) bool {
	matches := func(want, have overlay.Publish) bool {
		if want.Port == 0 { // any host port
			want.Port = have.Port
		}
		return want == have
	}
	return slices.EqualFunc(overlay.Singly(overlay.Ranges(requested)), overlay.Singly(published), matches)
}

// Unreachable returns the ports whose host address is of a family that the network lacks.
func Unreachable(n overlay.Network, ports []overlay.Publish) (unreachable []overlay.Publish) {
	for _, p := range ports {
		sameFamily := func(s overlay.Subnet) bool { return s.Prefix.Addr().Is4() == p.Addr.Is4() }
		if p.Addr.IsValid() && !slices.ContainsFunc(n.Subnets, sameFamily) {
			unreachable = append(unreachable, p)
		}
	}
	return unreachable
}
