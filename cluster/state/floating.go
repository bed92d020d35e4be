package state

import (
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// CreateFloating adds a floating IP. Its active node is not part of the state. Apply returns a
// [FloatingResult].
type CreateFloating struct{ overlay.FloatingAddress }

func (c CreateFloating) apply(t *tables, _ uint64) (ref, error) {
	if err := c.Validate(); err != nil {
		return ref{}, err
	}
	at, ok := findFloating(t.Floating, c.Address)
	if ok {
		return ref{}, overlay.Errorf(overlay.Exists,
			"floating IP %s already exists; see `heddle address ls`", c.Address)
	}
	if len(t.Floating) >= overlay.MaxFloating {
		return ref{}, overlay.Errorf(overlay.Invalid, "the cluster already has the maximum of %d floating IPs; remove one with `heddle address rm`", overlay.MaxFloating)
	}
	for _, n := range t.nodes.m {
		if n.Control.Addr() == c.Address {
			return ref{}, overlay.Errorf(overlay.InUse,
				"%s is the address of a node; choose an unused address", c.Address)
		}
	}
	t.Floating = slices.Insert(slices.Clone(t.Floating), at, c.FloatingAddress)
	t.changed(key{table: tFloating})
	return ref{}, nil
}

// RemoveFloating removes a floating IP. Apply returns a [FloatingResult].
type RemoveFloating struct {
	Address netip.Addr `json:"address"`
}

func (c RemoveFloating) apply(t *tables, _ uint64) (ref, error) {
	at, ok := findFloating(t.Floating, c.Address)
	if !ok {
		return ref{}, overlay.Errorf(overlay.NotFound,
			"floating IP %s not found; see `heddle address ls`", c.Address)
	}
	if err := t.checkNotEgressIP(c.Address); err != nil {
		return ref{}, err
	}
	t.Floating = slices.Concat(t.Floating[:at], t.Floating[at+1:])
	t.changed(key{table: tFloating})
	return ref{}, nil
}

func findFloating(all []overlay.FloatingAddress, a netip.Addr) (at int, ok bool) {
	return slices.BinarySearchFunc(all, a,
		func(f overlay.FloatingAddress, a netip.Addr) int { return f.Address.Compare(a) })
}

// FloatingResult is the result of a change to the floating IPs.
type FloatingResult struct{ Revision uint64 }

func floatingResult(t *tables, _ ref) (any, error) { return FloatingResult{t.revision}, nil }

// Floating returns a cluster state that contains only the floating IPs, egress IPs and nodes.
// Unlike View, it does not force the next network or service change to copy a table, so it can be
// called often.
func (s *State) Floating() *overlay.ClusterState {
	s.mu.Lock()
	defer s.mu.Unlock()
	return &overlay.ClusterState{Floating: s.t.Floating, EgressIPs: s.t.EgressIPs, Nodes: s.t.nodes.share()}
}
