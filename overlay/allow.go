package overlay

import (
	"net/netip"
	"slices"
)

// Allowance lists the addresses that a workload may use in addition to its own. A network's
// allowance is the upper bound, and an attach request grants part of it to one workload.
type Allowance struct {
	// Addresses are in the network's subnets and are never leased. Several workloads may be allowed
	// the same address. Its traffic goes to the last one to announce it, for example with a
	// gratuitous ARP.
	Addresses []netip.Addr `json:"addresses,omitempty"`
	// Sources are the prefixes that a workload routes for. They never cover the network's own
	// subnets.
	Sources []netip.Prefix `json:"sources,omitempty"`
}

// MaxAllowed is the maximum number of addresses, and of sources, in an Allowance.
const MaxAllowed = 32

// IsZero reports whether a allows nothing.
func (a Allowance) IsZero() bool { return len(a.Addresses)+len(a.Sources) == 0 }

// Equal reports whether a and b have the same entries in the same order.
func (a Allowance) Equal(b Allowance) bool {
	return slices.Equal(a.Addresses, b.Addresses) && slices.Equal(a.Sources, b.Sources)
}

// With returns the union of a and b, without duplicates.
func (a Allowance) With(b Allowance) Allowance {
	return Allowance{Addresses: union(a.Addresses, b.Addresses), Sources: union(a.Sources, b.Sources)}
}

func union[T comparable](lists ...[]T) (out []T) {
	for _, v := range slices.Concat(lists...) {
		if !slices.Contains(out, v) {
			out = append(out, v)
		}
	}
	return out
}

// Without returns a without the entries of b.
func (a Allowance) Without(b Allowance) Allowance {
	return Allowance{Addresses: subtract(a.Addresses, b.Addresses), Sources: subtract(a.Sources, b.Sources)}
}

// subtract returns a copy of list without the elements of drop.
func subtract[T comparable](list, drop []T) []T {
	return slices.DeleteFunc(slices.Clone(list), func(v T) bool { return slices.Contains(drop, v) })
}

// Within returns the part of a that a network's allowance permits: the addresses that it lists, and
// the sources contained in one of its own.
func (a Allowance) Within(network Allowance) (out Allowance) {
	for _, ip := range a.Addresses {
		if slices.Contains(network.Addresses, ip) {
			out.Addresses = append(out.Addresses, ip)
		}
	}

	for _, source := range a.Sources {
		covers := func(p netip.Prefix) bool { return p.Bits() <= source.Bits() && p.Overlaps(source) }
		if slices.ContainsFunc(network.Sources, covers) {
			out.Sources = append(out.Sources, source)
		}
	}
	return out
}

// Validate runs the checks that do not depend on the network.
func (a Allowance) Validate() error {
	if len(a.Addresses) > MaxAllowed || len(a.Sources) > MaxAllowed {
		return Errorf(Invalid,
			"too many allowed addresses (%d) or sources (%d); use at most %d of each, or merge sources into larger prefixes",
			len(a.Addresses), len(a.Sources), MaxAllowed)
	}

	for _, ip := range a.Addresses {
		if !isUnicastAddr(ip) {
			return Errorf(Invalid,
				"invalid --allow-address %s; use a unicast address in one of the network's subnets",
				ip)
		}
	}

	for _, p := range a.Sources {
		if !p.IsValid() || p.Addr().Is4In6() || p.Masked() != p {
			return Errorf(Invalid, "invalid --allow-source %s; use a subnet such as 192.168.50.0/24", p)
		}
	}
	return nil
}

// In validates a network's allowance against the network's subnets.
func (a Allowance) In(subnets []Subnet) error {
	for _, ip := range a.Addresses {
		i := slices.IndexFunc(subnets, func(s Subnet) bool { return isUsableAddr(s.Prefix, ip) })
		if i < 0 {
			return Errorf(Invalid,
				"--allow-address %s is not a usable address in the network's subnets", ip)
		}
		if subnets[i].Gateway == ip {
			return Errorf(Invalid, "--allow-address %s is the network's gateway; choose another address", ip)
		}
	}
	return a.Validate()
}

// Taken records that a workload has announced one of its allowed addresses, for example with a
// gratuitous ARP after a VRRP failover. If several workloads have announced the address, its traffic
// goes to the one with the highest Turn.
type Taken struct {
	IP netip.Addr `json:"ip"`
	// Turn orders the announcements. It is higher than every Turn that the node knew at the time, and
	// for an unsolicited one at least the Unix time in milliseconds. The later takeover therefore wins
	// even if the two nodes were not in contact.
	Turn uint64 `json:"turn"`
	// Quiet is set if the workload no longer responds at the address. It still receives the traffic
	// until another workload responds.
	Quiet bool `json:"quiet,omitempty"`
}
