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
}

// HostListeners converts the ports that host processes listen on to Holders.
func HostListeners(bound []datapath.Port) (out []Holder) {
	for _, b := range bound {
		out = append(out, Holder{Publish: overlay.Publish{
			Proto: b.Proto, Port: b.Port,
			Addr: b.At,
		}})
	}
	return out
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
				p.Port, p.Addr, r.Network.Name, family(p.Addr))
		}
	}
	return nil
}

// Choose allocates the host ports: the requested ones, those that the workload had before, or else
// the first free ones.
func (r Request) Choose() (out []overlay.Publish, err error) {
	n := r.Network
	if len(r.Ports) > 0 && n.IsOnHostSegment() && n.Parent() != "" {
		return nil, overlay.Errorf(overlay.Invalid,
			"cannot publish ports of %s: it is directly reachable on the segment of %s in network %s; omit --publish",
			r.Workload, n.Parent(), n.Name)
	}
	if len(r.Ports) > 0 && n.Internal {
		return nil, overlay.Errorf(overlay.Invalid,
			"network %s is internal and cannot be reached from outside; attach %s to another network to publish its ports",
			n.Name, r.Workload)
	}
	held := slices.Clip(r.InUse)
	for _, p := range overlay.Ranges(r.Ports) {
		holder := func(port uint16) *Holder {
			at := n.Opened(p)
			at.Port = port
			if i := slices.IndexFunc(held, func(h Holder) bool { return h.Clashes(at) }); i >= 0 {
				return &held[i]
			}
			return nil
		}
		if p.Port == 0 {
			if p.Port = freePort(p, r.Previous, holder); p.Port == 0 {
				return nil, overlay.Errorf(overlay.Exhausted,
					"not enough free host ports between %d and %d to publish %s/%s of %s; specify a host port",
					overlay.FirstDynamicPort, overlay.LastDynamicPort, overlay.PortRange(p.Target, p.Size()), p.Proto, r.Workload)
			}
		} else if h := holder(p.Port); h != nil {
			return nil, overlay.Errorf(overlay.InUse,
				"host port %d/%s is in use by %s; choose another port or free this one",
				max(h.Port, p.Port), p.Proto, r.describe(*h)) // the first port of the overlap
		}
		out = append(out, p)
		held = append(held, Holder{Publish: n.Opened(p)})
	}
	return out, nil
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
		p, n.Name, family(p.Addr))
}

func family(a netip.Addr) string {
	if a.Is4() {
		return "IPv4"
	}
	return "IPv6"
}

// freePort returns a free host port, or the start of a free range, preferring one in previous. It
// returns 0 if there is none.
func freePort(p overlay.Publish, previous []overlay.Publish, holder func(port uint16) *Holder) uint16 {
	for _, k := range previous {
		if k.Addr == p.Addr && k.Proto == p.Proto && k.Target == p.Target && k.Size() == p.Size() &&
			k.Port >= overlay.FirstDynamicPort && k.Last() <= overlay.LastDynamicPort &&
			holder(k.Port) == nil {
			return k.Port
		}
	}
	for port := overlay.FirstDynamicPort; port+p.Size()-1 <= overlay.LastDynamicPort; port++ {
		h := holder(uint16(port))
		if h == nil {
			return uint16(port)
		}
		port = int(h.Last())
	}
	return 0
}

// Same reports whether a repeated request matches the published ports. Older versions stored ranges
// as individual ports.
func Same(requested, have []overlay.Publish) bool {
	return slices.EqualFunc(overlay.Singly(overlay.Ranges(requested)), overlay.Singly(have),
		func(a, h overlay.Publish) bool {
			if a.Port == 0 {
				a.Port = h.Port
			}
			return a == h
		})
}

// Unreachable returns the ports whose host address is of a family that the network lacks.
func Unreachable(n overlay.Network, ports []overlay.Publish) (out []overlay.Publish) {
	for _, p := range ports {
		if p.Addr.IsValid() && !slices.ContainsFunc(n.Subnets, func(s overlay.Subnet) bool {
			return s.Prefix.Addr().Is4() == p.Addr.Is4()
		}) {
			out = append(out, p)
		}
	}
	return out
}
