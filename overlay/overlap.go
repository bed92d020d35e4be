package overlay

import "net/netip"

// Overlap returns a pair of overlapping subnets of s and o, if there is one. A workload in both
// networks could not tell their addresses apart. Networks on the same parent interface never count
// as overlapping, because an address there identifies one machine whichever network allocated it.
func (s NetworkSpec) Overlap(o NetworkSpec) (own, other netip.Prefix, found bool) {
	if s.SharedLink(o) != "" {
		return own, other, false
	}

	for _, a := range s.Subnets {
		for _, b := range o.Subnets {
			if a.Prefix.Overlaps(b.Prefix) {
				return a.Prefix, b.Prefix, true
			}
		}
	}
	return own, other, false
}
