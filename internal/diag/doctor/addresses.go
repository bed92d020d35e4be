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

// DuplicateAddress is an address that the host was given besides its own, and a workload has.
type DuplicateAddress struct {
	Addr     netip.Prefix
	Link     string
	Workload string // with its node and network
}

// Clash is the host's own address, that a workload has in a network which the host reaches.
type Clash struct {
	DuplicateAddress
	Name string // of the workload alone
}

// Overlap is a subnet that the host has on a link of others, and a network of workloads here, too.
type Overlap struct {
	Addr     netip.Prefix // of the host
	Link     string
	LeadsOut bool // other hosts may be behind the link
	Network  string
	Subnet   netip.Prefix
	Self     string       // as which the host is in the network, or ""
	Next     netip.Prefix // a subnet that is free, or the zero value
}

// overlaps finds what routing can't tell apart.
func (l workloadReader) overlaps() (out []Overlap) {
	links, _ := net.Interfaces()
	outside, _ := l.kernel.GlobalAddrs()
	for _, link := range links {
		if slices.ContainsFunc(l.want.Addresses, func(w datapath.Address) bool {
			return w.NS == (datapath.NS{}) && w.Link == link.Name
		}) {
			continue // it is heddle's
		}
		addrs, _ := link.Addrs()
		for _, a := range addrs {
			p, err := netip.ParsePrefix(a.String())
			if err != nil || p.IsSingleIP() {
				continue
			}
			o := Overlap{Addr: p, Link: link.Name}
			o.LeadsOut = slices.ContainsFunc(outside, func(h hostinfo.HostAddr) bool {
				return h.Addr == p.Addr()
			})
			out = append(out, l.overlapping(o)...)
		}
	}
	return out
}

// overlapping are the networks that have some of an address's subnet, too. What has the address
// itself is said by duplicateAddresses.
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
				"   # and attach the workloads there",
				"this host has %s on %s, and network %s has %s: its workloads don't reach what is behind that link", o.Addr.Masked(), o.Link, o.Network, o.Subnet)
		case o.LeadsOut:
			out.add(name, overlay.Problem, "heddle detach "+o.Self,
				"this host has %s on %s, and as %s it is in network %s, which has %s: it reaches only one of them", o.Addr.Masked(), o.Link, o.Self, o.Network, o.Subnet)
		default:
			out.add(name, overlay.Problem, fmt.Sprintf("ip addr del %s dev %s", o.Addr, o.Link),
				"this host has %s on %s, and network %s, in which it is, has %s: what it sends to workloads goes out there", o.Addr.Masked(), o.Link, o.Network, o.Subnet)
		}
	}
	return out
}

// duplicateAddresses are addresses of workloads that the host has, too, but for those that heddle
// has given to it. A link's first address is the host's own.
func (l workloadReader) duplicateAddresses() (more []DuplicateAddress, own []Clash) {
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
					more = append(more, t)
				// else a network may have the site's subnet
				case z.IsOnHostSegment() || l.hostIn(z.ID):
					own = append(own, Clash{DuplicateAddress: t, Name: r.Workload})
				}
			}
		}
	}
	return more, own
}

// onHost says whether an endpoint of this node is the host itself.
func (l workloadReader) onHost(id overlay.EndpointID) bool {
	return slices.ContainsFunc(l.endpoints, func(e overlay.Endpoint) bool {
		return e.ID == id && e.Namespace == ""
	})
}

// hostIn says whether the host itself is a workload of a network.
func (l workloadReader) hostIn(id overlay.NetworkID) bool {
	return slices.ContainsFunc(l.endpoints, func(e overlay.Endpoint) bool {
		return e.NetworkID == id && e.Namespace == ""
	})
}

func duplicateAddresses(w Workloads) (out findings) {
	const name = "workloads' addresses"
	for _, t := range w.DuplicateAddresses {
		out.add(name, overlay.Problem, fmt.Sprintf("ip addr del %s dev %s", t.Addr, t.Link),
			"this host has %s on %s, which is the address of %s: what programs here send there stays here", t.Addr.Addr(), t.Link, t.Workload)
	}
	for _, c := range w.Clashes { // without its own address the host may be out of reach
		out.add(name, overlay.Problem,
			fmt.Sprintf("heddle detach %s   # where it runs, and attach it again with another --ip",
				c.Name),
			"%s has %s, which is this host's own address on %s", c.Workload, c.Addr.Addr(), c.Link)
	}
	return out.orGood(name, "the host has none of them")
}

// Network is a network that workloads here are in, by the subnets of one family.
type Network struct {
	Name    string
	Subnets []netip.Prefix
	Free    uint64
	Next    netip.Prefix // a subnet that it could have besides; the zero value where none is free
	Outside bool         // the subnets are the site's, so that it can have no other
}

// networks are those of workloads here, once for each family.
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

// freeIn is how many addresses the emptiest of some subnets has left for workloads.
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
		mend := fmt.Sprintf("heddle network update %s --subnet %s", n.Name, next)
		if n.Outside {
			mend = "heddle detach NAME   # of a workload that is not needed"
		}
		out.add(name, overlay.Problem, mend,
			"network %s has no address left in %s, so that nothing more can be attached", n.Name,
			overlay.Several(texts(n.Subnets)))
	}
	if len(w.Networks) == 0 {
		return nil
	}
	return out.orGood(name, "each network of workloads here has free addresses")
}
