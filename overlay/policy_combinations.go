package overlay

import (
	"cmp"
	"net/netip"
	"slices"
)

// MaxPolicyCombinations limits the combinations of a source, a destination and a port in all rules
// of a policy, each of which takes an entry in the kernel.
const MaxPolicyCombinations = 500_000

// maxRangeWeight is the most ports that one port range counts as.
const maxRangeWeight = 100

// checkCombinations returns an error if the rules exceed MaxPolicyCombinations. A port range counts
// as up to maxRangeWeight ports, and a CIDR counts once for each of the policy's CIDRs that it contains.
// With an exclusion, outside and host count as a CIDR that contains all others.
func (p *NetworkPolicy) checkCombinations() error {
	weights := p.prefixWeights()
	weigh := func(selectors []Selector) (n int64) {
		for _, s := range selectors {
			n += max(1, weights[s.Prefix])
			if s.HasConditions() && (s.Kind == SelectOutside || s.Kind == SelectHost) {
				n += int64(len(weights))
			}
		}
		return min(n, MaxPolicyCombinations+1) // so that the product cannot overflow
	}

	var total int64
	for i, r := range p.Allow {
		total += weigh(r.From) * weigh(r.To) * weighPorts(r.Ports)
		if total > MaxPolicyCombinations {
			return Errorf(Invalid,
				"rule %d: the rules have more than %d combinations of source, destination and port, where a port range counts as up to 100 ports; use shared tags or wider CIDRs in place of long lists",
				i+1, MaxPolicyCombinations)
		}
	}
	return nil
}

// prefixWeights returns, for each CIDR in the rules, how many of the CIDRs it contains, including
// itself.
func (p *NetworkPolicy) prefixWeights() map[netip.Prefix]int64 {
	var prefixes []netip.Prefix
	for s := range p.Selectors() {
		if s.Kind == SelectCIDR {
			prefixes = append(prefixes, s.Prefix)
		}
		for c := range s.Conditions() {
			if c.Term.Kind == SelectCIDR {
				prefixes = append(prefixes, c.Term.Prefix)
			}
		}
	}
	slices.SortFunc(prefixes, func(a, b netip.Prefix) int { // each before those that it contains
		return cmp.Or(a.Addr().Compare(b.Addr()), a.Bits()-b.Bits())
	})

	weights := map[netip.Prefix]int64{}
	var enclosing []netip.Prefix // a stack, with the widest prefix at the bottom
	for _, prefix := range slices.Compact(prefixes) {
		for len(enclosing) > 0 && !enclosing[len(enclosing)-1].Contains(prefix.Addr()) {
			enclosing = enclosing[:len(enclosing)-1]
		}
		enclosing = append(enclosing, prefix)
		for _, outer := range enclosing {
			weights[outer]++
		}
	}
	return weights
}

// weighPorts returns how many ports a rule counts as, which is at least one.
func weighPorts(ports []PolicyPort) int64 {
	var n int64
	for _, port := range ports {
		if port.hasAllPorts() {
			n++
		} else {
			n += min(int64(port.Last-port.First)+1, maxRangeWeight)
		}
	}
	return max(1, n)
}
