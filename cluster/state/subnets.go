package state

import (
	"iter"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/ipam"
)

// subnets indexes the subnets of all networks. Several networks may share a subnet. An overlap
// search is linear in the number of subnets with longer prefixes. The zero value is empty.
type subnets struct {
	taken  ipam.Set // union of all subnets
	owners map[length]map[netip.Prefix]map[overlay.NetworkID]bool
}

// length is a prefix length in one address family.
type length struct {
	v4   bool
	bits int
}

func lengthOf(p netip.Prefix) length { return length{p.Addr().Is4(), p.Bits()} }

func (s *subnets) add(p netip.Prefix, owner overlay.NetworkID) {
	s.taken.Add(ipam.PrefixRange(p))
	l := lengthOf(p)
	if s.owners == nil {
		s.owners = map[length]map[netip.Prefix]map[overlay.NetworkID]bool{}
	}
	if s.owners[l] == nil {
		s.owners[l] = map[netip.Prefix]map[overlay.NetworkID]bool{}
	}
	if s.owners[l][p] == nil {
		s.owners[l][p] = map[overlay.NetworkID]bool{}
	}
	s.owners[l][p][owner] = true
}

func (s *subnets) remove(p netip.Prefix, owner overlay.NetworkID) {
	l := lengthOf(p)
	if delete(s.owners[l][p], owner); len(s.owners[l][p]) == 0 {
		delete(s.owners[l], p)
	}
	s.taken.Remove(ipam.PrefixRange(p))
	for other := range s.overlapping(p) {
		s.taken.Add(ipam.PrefixRange(other))
	}
}

// overlapping yields the subnets that overlap p, with their networks.
func (s *subnets) overlapping(p netip.Prefix) iter.Seq2[netip.Prefix, map[overlay.NetworkID]bool] {
	return func(yield func(netip.Prefix, map[overlay.NetworkID]bool) bool) {
		for l, all := range s.owners {
			if l.v4 != p.Addr().Is4() {
				continue
			}
			if l.bits <= p.Bits() { // at most one of this length contains p
				around, _ := p.Addr().Prefix(l.bits)
				if owners, ok := all[around]; ok && !yield(around, owners) {
					return
				}
				continue
			}
			for inside, owners := range all {
				if p.Contains(inside.Addr()) && !yield(inside, owners) {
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
		for _, owners := range s.t.subnets.overlapping(own.Prefix) {
			for id := range owners {
				if !found[id] {
					found[id] = true
					others = append(others, s.t.networks.m[id].def)
				}
			}
		}
	}
	slices.SortFunc(others, func(a, b overlay.Network) int {
		return strings.Compare(a.Name, b.Name)
	})
	return others
}
