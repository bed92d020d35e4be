package overlay

import (
	"cmp"
	"net/netip"
	"slices"
)

// MaxPolicyCombinations limits the combinations of a source, a destination and a port in all rules
// of a policy, each of which takes an entry in the kernel.
const MaxPolicyCombinations = 500_000

// checkCombinations returns an error if the rules exceed MaxPolicyCombinations. A port range counts
// as up to 100 ports, and a CIDR counts once for each of the policy's CIDRs that it contains.
func (p *NetworkPolicy) checkCombinations() error {
	var prefixes []netip.Prefix
	for _, r := range p.Allow {
		for _, s := range slices.Concat(r.From, r.To) {
			if s.Kind == SelectCIDR {
				prefixes = append(prefixes, s.Prefix)
			}
		}
	}
	slices.SortFunc(prefixes, func(a, b netip.Prefix) int { // each before those that it contains
		return cmp.Or(a.Addr().Compare(b.Addr()), a.Bits()-b.Bits())
	})
	weights := map[netip.Prefix]int64{}
	var outer []netip.Prefix
	for _, prefix := range slices.Compact(prefixes) {
		for len(outer) > 0 && !outer[len(outer)-1].Contains(prefix.Addr()) {
			outer = outer[:len(outer)-1]
		}
		outer = append(outer, prefix)
		for _, o := range outer {
			weights[o]++
		}
	}
	weigh := func(list []Selector) (n int64) {
		for _, s := range list {
			n += max(1, weights[s.Prefix])
		}
		return min(n, MaxPolicyCombinations+1) // so that the product cannot overflow
	}
	var total int64
	for i, r := range p.Allow {
		var ports int64
		for _, port := range r.Ports {
			if ports++; port.First != 1 || port.Last != 65535 {
				ports += min(int64(port.Last-port.First), 99)
			}
		}
		if total += weigh(r.From) * weigh(r.To) * max(1, ports); total > MaxPolicyCombinations {
			return Errorf(Invalid, "rule %d: the rules have more than %d combinations of source, destination and port, where a port range counts as up to 100 ports; use shared tags or wider CIDRs in place of long lists", i+1, MaxPolicyCombinations)
		}
	}
	return nil
}
