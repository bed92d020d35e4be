// Package ports decides at which ports of this host workloads are published.
//
// It is pure.
package ports

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// Holder is a port of the host and whose it is; "" is a program's.
type Holder struct {
	overlay.Publish
	By string
}

// Programs are the ports that programs of the host listen at.
func Programs(bound []datapath.Port) (out []Holder) {
	for _, b := range bound {
		out = append(out, Holder{Publish: overlay.Publish{
			Proto: b.Proto, Port: b.Port,
			Addr: b.At,
		}})
	}
	return out
}

// Ask is what a workload of a network is to publish.
type Ask struct {
	Network  overlay.Network
	Workload string
	Ports    []overlay.Publish
	Kept     []overlay.Publish          // that it had before
	Held     []Holder                   // by others
	Program  func(datapath.Port) string // names who has a port, "" where that can't be told
}

// Reachable refuses an address that can't lead to the workload, unless it stands for all of a
// family: it was a mistake.
func (a Ask) Reachable() error {
	for _, p := range Unreached(a.Network, a.Ports) {
		if !p.Addr.IsUnspecified() {
			return overlay.Errorf(overlay.Invalid,
				"port %d can't be published at %s, since network %s has no %s; name another address of this host, or none", p.Port, p.Addr, a.Network.Name,
				family(p.Addr))
		}
	}
	return nil
}

// Choose decides at which ports of this host those of a workload are: the ones asked for, else
// those that the workload had before, else the first that are free.
func (a Ask) Choose() (out []overlay.Publish, err error) {
	n := a.Network
	if len(a.Ports) > 0 && n.IsOnHostSegment() && n.Parent() != "" {
		return nil, overlay.Errorf(overlay.Invalid,
			"%s is on the segment of %s itself in network %s, where others reach all its ports at its own address; leave out --publish",
			a.Workload,
			n.Parent(), n.Name)
	}
	if len(a.Ports) > 0 && n.Internal {
		return nil, overlay.Errorf(overlay.Invalid,
			"network %s is internal, so that nothing from outside reaches it; attach %s to another network to publish its ports", n.Name, a.Workload)
	}
	held := slices.Clip(a.Held)
	for _, p := range overlay.Ranges(a.Ports) {
		holder := func(port uint16) *Holder {
			at := n.Opened(p)
			at.Port = port
			if i := slices.IndexFunc(held, func(h Holder) bool { return h.Clashes(at) }); i >= 0 {
				return &held[i]
			}
			return nil
		}
		if p.Port == 0 {
			if p.Port = freePort(p, a.Kept, holder); p.Port == 0 {
				return nil, overlay.Errorf(overlay.Exhausted,
					"the ports %d to %d of this host have no room to publish %s/%s of %s at; name another", overlay.FirstDynamicPort, overlay.LastDynamicPort,
					overlay.PortRange(p.Target, p.Size()), p.Proto, a.Workload)
			}
		} else if h := holder(p.Port); h != nil {
			return nil, overlay.Errorf(overlay.InUse,
				"port %d/%s of this host is taken by %s; choose another one, or end that",
				max(h.Port, p.Port), p.Proto, a.name(*h)) // the first that both want
		}
		out = append(out, p)
		held = append(held, Holder{Publish: n.Opened(p)})
	}
	return out, nil
}

// name names who has a port.
func (a Ask) name(h Holder) string {
	if h.By != "" {
		return h.By
	}
	if name := a.Program(datapath.Port{Proto: h.Proto, Port: h.Port}); name != "" {
		return "the program " + name
	}
	return "a program of this host"
}

// Nowhere tells of a port that is unreached.
func Nowhere(n overlay.Network, p overlay.Publish) string {
	return fmt.Sprintf("published port %s leads nowhere, since network %s has no %s; leave out its address for all that the network has",
		p, n.Name, family(p.Addr))
}

func family(a netip.Addr) string {
	if a.Is4() {
		return "IPv4"
	}
	return "IPv6"
}

// freePort is a port that nobody has, or the first of a range, 0 where there is none: that of
// before if it is free.
func freePort(p overlay.Publish, kept []overlay.Publish, holder func(port uint16) *Holder) uint16 {
	for _, k := range kept {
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

// Same says whether a repeated request asks for the ports that there are. Earlier builds
// kept ranges one by one.
func Same(asked, have []overlay.Publish) bool {
	return slices.EqualFunc(overlay.Singly(overlay.Ranges(asked)), overlay.Singly(have),
		func(a, h overlay.Publish) bool {
			if a.Port == 0 {
				a.Port = h.Port
			}
			return a == h
		})
}

// Unreached are the ports of a workload at addresses of a family that its network lacks.
func Unreached(n overlay.Network, ports []overlay.Publish) (out []overlay.Publish) {
	for _, p := range ports {
		if p.Addr.IsValid() && !slices.ContainsFunc(n.Subnets, func(s overlay.Subnet) bool {
			return s.Prefix.Addr().Is4() == p.Addr.Is4()
		}) {
			out = append(out, p)
		}
	}
	return out
}
