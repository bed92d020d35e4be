package overlay

import (
	"net/netip"
	"slices"
)

// Allowance is what a workload may use beside its own addresses. A network says what its workloads
// can be allowed, and an attach what one of them is.
type Allowance struct {
	// Addresses are of the network's subnets, and never leased. Several workloads may be allowed
	// one; who says last that it has it, as by a gratuitous ARP, gets what is sent there.
	Addresses []netip.Addr `json:"addresses,omitempty"`
	// Sources are those for whom a workload routes. What lies in the network's own subnets is
	// not among them.
	Sources []netip.Prefix `json:"sources,omitempty"`
}

// MaxAllowed bounds the addresses and the sources of an allowance.
const MaxAllowed = 32

// IsZero says that it allows nothing.
func (a Allowance) IsZero() bool { return len(a.Addresses)+len(a.Sources) == 0 }

// Equal says whether two allow the same, in the same order.
func (a Allowance) Equal(b Allowance) bool {
	return slices.Equal(a.Addresses, b.Addresses) && slices.Equal(a.Sources, b.Sources)
}

// With is the allowance with another's, each once.
func (a Allowance) With(b Allowance) Allowance {
	return Allowance{each(a.Addresses, b.Addresses), each(a.Sources, b.Sources)}
}

func each[T comparable](lists ...[]T) (out []T) {
	for _, v := range slices.Concat(lists...) {
		if !slices.Contains(out, v) {
			out = append(out, v)
		}
	}
	return out
}

// Without is the allowance less another's.
func (a Allowance) Without(b Allowance) Allowance {
	return Allowance{
		slices.DeleteFunc(slices.Clone(a.Addresses),
			func(ip netip.Addr) bool { return slices.Contains(b.Addresses, ip) }),
		slices.DeleteFunc(slices.Clone(a.Sources),
			func(p netip.Prefix) bool { return slices.Contains(b.Sources, p) }),
	}
}

// Within is what of the allowance a network allows: whole addresses, and sources that lie in one
// of the network's.
func (a Allowance) Within(n Allowance) (out Allowance) {
	for _, ip := range a.Addresses {
		if slices.Contains(n.Addresses, ip) {
			out.Addresses = append(out.Addresses, ip)
		}
	}
	for _, p := range a.Sources {
		if slices.ContainsFunc(n.Sources, func(o netip.Prefix) bool {
			return o.Bits() <= p.Bits() && o.Overlaps(p)
		}) {
			out.Sources = append(out.Sources, p)
		}
	}
	return out
}

// Validate checks what can be checked without the network.
func (a Allowance) Validate() error {
	if len(a.Addresses) > MaxAllowed || len(a.Sources) > MaxAllowed {
		return Errorf(Invalid,
			"%d addresses and %d sources are allowed, and at most %d of each can be; join sources to wider ones", len(a.Addresses), len(a.Sources), MaxAllowed)
	}
	for _, ip := range a.Addresses {
		if !ip.IsValid() || ip.Is4In6() || ip.Zone() != "" || !ip.IsGlobalUnicast() {
			return Errorf(Invalid,
				"--allow-address %s is no address of a workload; name one of the network's subnets",
				ip)
		}
	}
	for _, p := range a.Sources {
		if !p.IsValid() || p.Addr().Is4In6() || p.Masked() != p {
			return Errorf(Invalid, "--allow-source %s is malformed; write it as 192.168.50.0/24", p)
		}
	}
	return nil
}

// In checks an allowance of a network against its subnets.
func (a Allowance) In(subnets []Subnet) error {
	for _, ip := range a.Addresses {
		i := slices.IndexFunc(subnets, func(s Subnet) bool { return usable(s.Prefix, ip) })
		if i < 0 {
			return Errorf(Invalid,
				"--allow-address %s is no usable address of the network's subnets", ip)
		}
		if subnets[i].Gateway == ip {
			return Errorf(Invalid, "--allow-address %s is the network's gateway; name another", ip)
		}
	}
	return a.Validate()
}

// Taken is an address that a workload is allowed and has said it has. Of several workloads the one
// with the highest turn has it.
type Taken struct {
	IP netip.Addr `json:"ip"`
	// Turn is higher than all that its node knew of then, and at least the time in Unix
	// milliseconds: so the later one has it where two had not heard of each other.
	Turn uint64 `json:"turn"`
	// Quiet says that the workload answers for it no more. What is sent to it goes there until
	// another answers.
	Quiet bool `json:"quiet,omitempty"`
}
