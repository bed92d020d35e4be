//go:build linux

package doctor

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/ipam"
)

// DuplicateAddress is a secondary address of the host that a workload also uses.
type DuplicateAddress struct {
	Addr     netip.Prefix
	Link     string
	Workload string // includes its node and network
}

// PrimaryConflict is a primary address of the host that a workload uses in a network that the host
// can reach.
type PrimaryConflict struct {
	DuplicateAddress
	Name string // the workload's name
}

// Overlap is a subnet on one of the host's interfaces that overlaps a network used on this node.
type Overlap struct {
	Addr     netip.Prefix // the host's address
	Link     string
	External bool // other hosts may be reachable through the interface
	Network  string
	Subnet   netip.Prefix
	Self     string       // the host's workload name in the network, or "" if it is not attached
	Next     netip.Prefix // a free subnet, or the zero value
}

// overlaps returns the host's subnets that overlap a network, which makes routing ambiguous.
func (l workloadReader) overlaps() (out []Overlap) {
	links, _ := net.Interfaces()
	outside, _ := l.kernel.GlobalAddrs()
	for _, link := range links {
		if slices.ContainsFunc(l.want.Addresses, func(w datapath.Address) bool {
			return w.NS == (datapath.NS{}) && w.Link == link.Name
		}) {
			continue // heddle manages this interface
		}
		addrs, _ := link.Addrs()
		for _, a := range addrs {
			p, err := netip.ParsePrefix(a.String())
			if err != nil || p.IsSingleIP() {
				continue
			}
			o := Overlap{Addr: p, Link: link.Name}
			o.External = slices.ContainsFunc(outside, func(h hostinfo.HostAddr) bool {
				return h.Addr == p.Addr() && !h.Virtual
			})
			out = append(out, l.overlapping(o)...)
		}
	}
	return out
}

// overlapping returns a copy of o for each network that overlaps o.Addr. Networks in which a
// workload has that exact address are left to duplicateAddresses.
func (l workloadReader) overlapping(o Overlap) (out []Overlap) {
	for id, z := range l.zones {
		i := slices.IndexFunc(z.Subnets, func(s overlay.Subnet) bool {
			return s.Prefix.Overlaps(o.Addr)
		})
		if i < 0 || z.IsOnHostSegment() || z.Holder(o.Addr.Addr()) != nil {
			continue
		}
		o.Network, o.Subnet, o.Self = z.Name, z.Subnets[i].Prefix, ""
		for _, e := range l.endpoints {
			if e.NetworkID == id && e.Namespace == "" {
				o.Self = e.Name
			}
		}
		if o.Self != "" || !z.Internal {
			o.Next = l.next(o.Addr.Addr().Is4())
			out = append(out, o)
		}
	}
	return out
}

func overlaps(w Workloads) (out findings) {
	const name = "subnets"
	for _, o := range w.Overlaps {
		switch {
		case o.Self == "":
			next := "CIDR"
			if o.Next.IsValid() {
				next = o.Next.String()
			}
			out.add(name, overlay.Warning, "heddle network create NAME --subnet "+next+
				"   # then attach the workloads to the new network",
				"the host's subnet %s on %s overlaps network %s (%s): its workloads cannot reach hosts behind that interface", o.Addr.Masked(), o.Link, o.Network, o.Subnet)
		case o.External:
			out.add(name, overlay.Problem, "heddle detach "+o.Self,
				"the host's subnet %[1]s on %[2]s overlaps network %[4]s (%[5]s), to which the host is attached as %[3]s: the host can reach only one of them", o.Addr.Masked(), o.Link, o.Self, o.Network, o.Subnet)
		default:
			out.add(name, overlay.Problem, fmt.Sprintf("ip addr del %s dev %s", o.Addr, o.Link),
				"the host's subnet %s on %s overlaps network %s (%s), to which the host is attached: its traffic to workloads leaves through the wrong interface", o.Addr.Masked(), o.Link, o.Network, o.Subnet)
		}
	}
	return out
}

// duplicateAddresses returns the host's addresses that a workload also uses, except those that
// heddle assigned to the host. The first address of an interface counts as its primary address.
func (l workloadReader) duplicateAddresses() (secondary []DuplicateAddress, primary []PrimaryConflict) {
	links, err := net.Interfaces()
	if err != nil {
		return nil, nil
	}
	for _, link := range links {
		addrs, _ := link.Addrs()
		for i, a := range addrs {
			p, err := netip.ParsePrefix(a.String())
			if err != nil || slices.ContainsFunc(l.want.Addresses, func(w datapath.Address) bool {
				return w.NS == (datapath.NS{}) && w.Link == link.Name && w.Prefix == p
			}) {
				continue
			}
			for _, z := range l.zones {
				r := z.Holder(p.Addr())
				if r == nil || r.Owner == l.self && l.onHost(r.Endpoint) {
					continue
				}
				t := DuplicateAddress{
					Addr: p, Link: link.Name,
					Workload: r.Workload + " on " + l.name(r.Owner) + " in network " + z.Name,
				}
				switch {
				case i > 0:
					secondary = append(secondary, t)
				// A network that the host cannot reach may reuse the site's subnet.
				case z.IsOnHostSegment() || l.hostIn(z.ID):
					primary = append(primary, PrimaryConflict{DuplicateAddress: t, Name: r.Workload})
				}
			}
		}
	}
	return secondary, primary
}

// onHost reports whether a local endpoint is the host itself.
func (l workloadReader) onHost(id overlay.EndpointID) bool {
	return slices.ContainsFunc(l.endpoints, func(e overlay.Endpoint) bool {
		return e.ID == id && e.Namespace == ""
	})
}

// hostIn reports whether the host itself is attached to a network.
func (l workloadReader) hostIn(id overlay.NetworkID) bool {
	return slices.ContainsFunc(l.endpoints, func(e overlay.Endpoint) bool {
		return e.NetworkID == id && e.Namespace == ""
	})
}

func duplicateAddresses(w Workloads) (out findings) {
	const name = "workloads' addresses"
	for _, t := range w.DuplicateAddresses {
		out.add(name, overlay.Problem, fmt.Sprintf("ip addr del %s dev %s", t.Addr, t.Link),
			"this host has %s on %s, which is also the address of %s: traffic from the host does not reach that workload", t.Addr.Addr(), t.Link, t.Workload)
	}
	for _, c := range w.Clashes { // removing the primary address could cut the host off
		out.add(name, overlay.Problem,
			fmt.Sprintf("heddle detach %s   # where it runs, and attach it again with another --ip",
				c.Name),
			"%s uses %s, which is this host's own address on %s", c.Workload, c.Addr.Addr(), c.Link)
	}
	return out.orGood(name, "no conflicts with the host's addresses")
}

// Network describes one address family of a network that local workloads are attached to.
type Network struct {
	Name    string
	Subnets []netip.Prefix
	Free    uint64
	Next    netip.Prefix // a free subnet that could be added, or the zero value
	Outside bool         // the subnets belong to the site, so none can be added
}

// networks returns the networks of local workloads, with one entry per address family.
func (l workloadReader) networks() (out []Network) {
	for id, z := range l.zones {
		if !slices.ContainsFunc(l.endpoints, func(e overlay.Endpoint) bool {
			return e.NetworkID == id
		}) {
			continue
		}
		for _, v4 := range []bool{true, false} {
			subnets := slices.DeleteFunc(slices.Clone(z.Subnets), func(s overlay.Subnet) bool {
				return s.Prefix.Addr().Is4() != v4
			})
			if len(subnets) == 0 || z.HasRemoteIPAM() {
				continue
			}
			n := Network{
				Name: z.Name, Free: freeIn(subnets, z.Taken()), Outside: z.IsOnHostSegment(),
			}
			for _, s := range subnets {
				n.Subnets = append(n.Subnets, s.Prefix)
			}
			if n.Free == 0 && !z.IsOnHostSegment() {
				n.Next = l.next(v4)
			}
			out = append(out, n)
		}
	}
	slices.SortFunc(out, func(a, b Network) int { return strings.Compare(a.Name, b.Name) })
	return out
}

// freeIn returns the largest number of addresses that any one of the subnets has left for
// workloads.
func freeIn(subnets []overlay.Subnet, taken []netip.Addr) uint64 {
	var free uint64
	for _, s := range subnets {
		used := ipam.Reserved(s)
		for _, a := range taken {
			used.Add(ipam.Range{First: a, Last: a})
		}
		free = max(free, used.Free(ipam.Leasable(s)))
	}
	return free
}

func subnets(w Workloads) (out findings) {
	const name = "subnets"
	for _, n := range w.Networks {
		if n.Free > 0 {
			continue
		}
		next := "CIDR"
		if n.Next.IsValid() {
			next = n.Next.String()
		}
		fix := fmt.Sprintf("heddle network update %s --subnet %s", n.Name, next)
		if n.Outside {
			fix = "heddle detach NAME   # of a workload that is no longer needed"
		}
		out.add(name, overlay.Problem, fix,
			"network %s has no free address in %s: no more workloads can be attached", n.Name,
			overlay.Several(texts(n.Subnets)))
	}
	if len(w.Networks) == 0 {
		return nil
	}
	return out.orGood(name, "all networks used on this node have free addresses")
}
