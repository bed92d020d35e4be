//go:build linux

package doctor

import (
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/internal/shell"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/ipam"
	"github.com/heddle-net/heddle/overlay/problem"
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
	Addr         netip.Prefix // the host's address
	Link         string
	External     bool // other hosts may be reachable through the interface
	Network      string
	Subnet       netip.Prefix
	HostWorkload string       // the host's workload name in the network, or "" if it is not attached
	FreeSubnet   netip.Prefix // a free subnet, or the zero value
}

// overlaps returns the host's subnets that overlap a network, which makes routing ambiguous.
func (wr workloadReader) overlaps() (all []Overlap) {
	links, _ := net.Interfaces()
	globalAddrs, _ := wr.kernel.GlobalAddrs()

	for _, link := range links {
		isOurs := slices.ContainsFunc(wr.desired.Addresses, func(a datapath.Address) bool {
			return a.NS == (datapath.NS{}) && a.Link == link.Name
		})
		if isOurs {
			continue
		}

		addrs, _ := link.Addrs()
		for _, addr := range addrs {
			prefix, err := netip.ParsePrefix(addr.String())
			if err != nil || prefix.IsSingleIP() {
				continue
			}
			isExternal := slices.ContainsFunc(globalAddrs, func(a hostinfo.HostAddr) bool {
				return a.Addr == prefix.Addr() && !a.Virtual
			})
			all = append(all, wr.overlapping(Overlap{Addr: prefix, Link: link.Name, External: isExternal})...)
		}
	}
	return all
}

// overlapping returns a copy of o for each network that overlaps o.Addr. Networks in which a
// workload has that exact address are left to duplicateAddresses.
func (wr workloadReader) overlapping(o Overlap) (all []Overlap) {
	for id, z := range wr.zones {
		i := slices.IndexFunc(z.Subnets, func(s overlay.Subnet) bool { return s.Prefix.Overlaps(o.Addr) })
		if i < 0 || z.IsOnHostSegment() || z.RecordAt(o.Addr.Addr()) != nil {
			continue
		}

		o.Network, o.Subnet = z.Name, z.Subnets[i].Prefix
		o.HostWorkload = ""
		for _, e := range wr.endpoints {
			if e.NetworkID == id && e.Namespace == "" {
				o.HostWorkload = e.Name
			}
		}

		if o.HostWorkload != "" || !z.Internal {
			o.FreeSubnet = wr.freeSubnet(o.Addr.Addr().Is4())
			all = append(all, o)
		}
	}
	return all
}

func overlaps(w Workloads) (out findings) {
	const name = "subnets"
	for _, o := range w.Overlaps {
		switch {
		case o.HostWorkload == "":
			out.add(name, overlay.Warning,
				fmt.Sprintf("heddle network create NAME --subnet %s   # then attach the workloads to the new network",
					subnetArgument(o.FreeSubnet)),
				"the host's subnet %s on %s overlaps network %s (%s): its workloads cannot reach hosts behind that interface",
				o.Addr.Masked(), o.Link, o.Network, o.Subnet)
		case o.External:
			out.add(name, overlay.Problem, "heddle detach "+shell.Quote(o.HostWorkload),
				"the host's subnet %s on %s overlaps network %s (%s), to which the host is attached as %s: the host can reach only one of them",
				o.Addr.Masked(), o.Link, o.Network, o.Subnet, o.HostWorkload)
		default:
			out.add(name, overlay.Problem, shell.Command("ip addr del %s dev %s", o.Addr, o.Link),
				"the host's subnet %s on %s overlaps network %s (%s), to which the host is attached: its traffic to workloads leaves through the wrong interface",
				o.Addr.Masked(), o.Link, o.Network, o.Subnet)
		}
	}
	return out
}

// subnetArgument returns a free subnet for a suggested command, or a placeholder if none was found.
func subnetArgument(free netip.Prefix) string {
	if !free.IsValid() {
		return "CIDR"
	}
	return free.String()
}

func prefixesOf(subnets []overlay.Subnet) (prefixes []netip.Prefix) {
	for _, s := range subnets {
		prefixes = append(prefixes, s.Prefix)
	}
	return prefixes
}

// duplicateAddresses returns the host's addresses that a workload also uses, except those that
// heddle assigned to the host. The first address of an interface counts as its primary address.
func (wr workloadReader) duplicateAddresses() (secondary []DuplicateAddress, primary []PrimaryConflict) {
	links, err := net.Interfaces()
	if err != nil {
		return nil, nil
	}

	for _, link := range links {
		addrs, _ := link.Addrs()
		for i, addr := range addrs {
			prefix, err := netip.ParsePrefix(addr.String())
			if err != nil || wr.isAssignedToHost(link.Name, prefix) {
				continue
			}

			for _, z := range wr.zones {
				holder := z.RecordAt(prefix.Addr())
				if holder == nil || holder.Owner == wr.self && wr.isHostEndpoint(holder.Endpoint) {
					continue
				}

				duplicate := DuplicateAddress{
					Addr:     prefix,
					Link:     link.Name,
					Workload: holder.Workload + " on " + wr.nodeName(holder.Owner) + " in network " + z.Name,
				}
				switch {
				case i > 0:
					secondary = append(secondary, duplicate)
				// A network that the host cannot reach may reuse the site's subnet.
				case z.IsOnHostSegment() || wr.isHostAttached(z.ID):
					primary = append(primary, PrimaryConflict{DuplicateAddress: duplicate, Name: holder.Workload})
				}
			}
		}
	}
	return secondary, primary
}

// isAssignedToHost reports whether heddle gives an address to one of the host's interfaces.
func (kr kernelReader) isAssignedToHost(link string, prefix netip.Prefix) bool {
	return slices.ContainsFunc(kr.desired.Addresses, func(a datapath.Address) bool {
		return a.NS == (datapath.NS{}) && a.Link == link && a.Prefix == prefix
	})
}

// isHostEndpoint reports whether a local endpoint is the host itself.
func (wr workloadReader) isHostEndpoint(id overlay.EndpointID) bool {
	return slices.ContainsFunc(wr.endpoints, func(e overlay.Endpoint) bool {
		return e.ID == id && e.Namespace == ""
	})
}

// isHostAttached reports whether the host itself is attached to a network.
func (wr workloadReader) isHostAttached(id overlay.NetworkID) bool {
	return slices.ContainsFunc(wr.endpoints, func(e overlay.Endpoint) bool {
		return e.NetworkID == id && e.Namespace == ""
	})
}

func duplicateAddresses(w Workloads) (out findings) {
	const name = "workloads' addresses"
	for _, d := range w.DuplicateAddresses {
		out.add(name, overlay.Problem, shell.Command("ip addr del %s dev %s", d.Addr, d.Link),
			"this host has %s on %s, which is also the address of %s: traffic from the host does not reach that workload",
			d.Addr.Addr(), d.Link, d.Workload)
	}
	for _, c := range w.PrimaryConflicts { // removing the primary address could cut the host off
		out.add(name, overlay.Problem,
			shell.Command("heddle detach %s   # where it runs, and attach it again with another --ip", c.Name),
			"%s uses %s, which is this host's own address on %s", c.Workload, c.Addr.Addr(), c.Link)
	}
	return out.orGood(name, "no conflicts with the host's addresses")
}

// Network describes one address family of a network that local workloads are attached to.
type Network struct {
	Name          string
	Subnets       []netip.Prefix // or their IP ranges
	Free          uint64
	FreeSubnet    netip.Prefix // a free subnet that could be added, or the zero value
	OnHostSegment bool         // the subnets belong to the site, so none can be added
}

// networks returns the networks of local workloads, with one entry per address family.
func (wr workloadReader) networks() (all []Network) {
	for id, z := range wr.zones {
		isUsed := slices.ContainsFunc(wr.endpoints, func(e overlay.Endpoint) bool { return e.NetworkID == id })
		if !isUsed || z.HasRemoteIPAM() {
			continue
		}

		for _, v4 := range []bool{true, false} {
			subnets := slices.DeleteFunc(slices.Clone(z.Subnets), func(s overlay.Subnet) bool {
				return s.Prefix.Addr().Is4() != v4
			})
			if len(subnets) == 0 {
				continue
			}

			n := Network{
				Name:          z.Name,
				Subnets:       rangesOf(subnets),
				Free:          freeIn(subnets, z.UsedAddrs()),
				OnHostSegment: z.IsOnHostSegment(),
			}
			if n.Free == 0 && !n.OnHostSegment {
				n.FreeSubnet = wr.freeSubnet(v4)
			}
			all = append(all, n)
		}
	}

	slices.SortFunc(all, func(a, b Network) int { return strings.Compare(a.Name, b.Name) })
	return all
}

// rangesOf returns the part of each subnet from which heddle assigns addresses.
func rangesOf(subnets []overlay.Subnet) (ranges []netip.Prefix) {
	for _, s := range subnets {
		ranges = append(ranges, cmp.Or(s.Range, s.Prefix))
	}
	return ranges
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
	if len(w.Networks) == 0 {
		return nil
	}

	for _, n := range w.Networks {
		if n.Free > 0 {
			continue
		}
		fix := shell.Command("heddle network update %s --subnet %s", n.Name, subnetArgument(n.FreeSubnet))
		if n.OnHostSegment {
			fix = "heddle detach NAME   # of a workload that is no longer needed"
		}
		out.add(name, overlay.Problem, fix, "network %s has no free address in %s: no more workloads can be attached",
			n.Name, overlay.Several(texts(n.Subnets)))
		out.lastIs(problem.NetworkFull, problem.Network(n.Name))
	}
	return out.orGood(name, "all networks used on this node have free addresses")
}
