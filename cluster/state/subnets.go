package state

import (
	"iter"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/ipam"
)

// subnetIndex indexes the subnets of all networks. Several networks may share a subnet. An overlap
// search is linear in the number of subnets with longer prefixes. The zero value is empty.
type subnetIndex struct {
	taken  ipam.Set // union of all subnets
	owners map[prefixLength]map[netip.Prefix]map[overlay.NetworkID]bool
}

// prefixLength is a prefix length in one address family.
type prefixLength struct {
	v4   bool
	bits int
}

func lengthOf(p netip.Prefix) prefixLength { return prefixLength{v4: p.Addr().Is4(), bits: p.Bits()} }

func (s *subnetIndex) add(p netip.Prefix, owner overlay.NetworkID) {
	s.taken.Add(ipam.PrefixRange(p))

	length := lengthOf(p)
	if s.owners == nil {
		s.owners = map[prefixLength]map[netip.Prefix]map[overlay.NetworkID]bool{}
	}
	if s.owners[length] == nil {
		s.owners[length] = map[netip.Prefix]map[overlay.NetworkID]bool{}
	}
	if s.owners[length][p] == nil {
		s.owners[length][p] = map[overlay.NetworkID]bool{}
	}
	s.owners[length][p][owner] = true
}

func (s *subnetIndex) remove(p netip.Prefix, owner overlay.NetworkID) {
	length := lengthOf(p)
	delete(s.owners[length][p], owner)
	if len(s.owners[length][p]) == 0 {
		delete(s.owners[length], p)
	}

	// Other subnets may still cover some or all of the range.
	s.taken.Remove(ipam.PrefixRange(p))
	for other := range s.overlapping(p) {
		s.taken.Add(ipam.PrefixRange(other))
	}
}

// overlapping yields the subnets that overlap p, with their networks.
func (s *subnetIndex) overlapping(p netip.Prefix) iter.Seq2[netip.Prefix, map[overlay.NetworkID]bool] {
	return func(yield func(netip.Prefix, map[overlay.NetworkID]bool) bool) {
		for length, subnets := range s.owners {
			if length.v4 != p.Addr().Is4() {
				continue
			}

			if length.bits <= p.Bits() { // at most one of this length contains p
				outer, _ := p.Addr().Prefix(length.bits)
				if owners, ok := subnets[outer]; ok && !yield(outer, owners) {
					return
				}
				continue
			}

			for inner, owners := range subnets {
				if p.Contains(inner.Addr()) && !yield(inner, owners) {
					return
				}
			}
		}
	}
}

// Overlapping returns the other networks whose subnets overlap those of n, sorted by name.
func (s *State) Overlapping(n overlay.Network) (others []overlay.Network) {
	s.mu.Lock()
	defer s.mu.Unlock()

	found := map[overlay.NetworkID]bool{n.ID: true}
	for _, own := range n.Subnets {
		for _, owners := range s.tables.subnets.overlapping(own.Prefix) {
			for id := range owners {
				if !found[id] {
					found[id] = true
					others = append(others, s.tables.networks.rows[id].def)
				}
			}
		}
	}

	slices.SortFunc(others, func(a, b overlay.Network) int {
		return strings.Compare(a.Name, b.Name)
	})
	return others
}
