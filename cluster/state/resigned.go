package state

import (
	"crypto/ed25519"
	"maps"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// resigned is what nodes hold, signed by the cluster's own key here where a later one has signed
// it: the CA has certified that, and the state does not know it. It is for a state whose managers
// are gone. Where they go on, a key that they don't know may be one that they have replaced.
func (l *learning) resigned(
	held map[overlay.NodeID]overlay.Held,
) map[overlay.NodeID]overlay.Held {
	out := maps.Clone(held)
	for id, h := range out {
		trust := overlay.Trust{Place: l.Place, CA: publicOf(l.CAKey)}
		for _, k := range h.Ring {
			one := trust
			one.Ring = []overlay.RingKey{k}
			known := func(own overlay.RingKey) bool { return own.ID == k.ID }
			if !slices.ContainsFunc(l.Ring, known) && one.CheckRing() == nil {
				trust.Ring = append(trust.Ring, k)
			}
		}
		if len(trust.Ring) > 0 {
			out[id] = resigned(h, trust, ed25519.NewKeyFromSeed(l.Signing[0]))
		}
	}
	return out
}

// resigned signs by a key what counts by a trust, and leaves the rest.
func resigned(h overlay.Held, trust overlay.Trust, key ed25519.PrivateKey) overlay.Held {
	h.Nodes, h.Removals = maps.Clone(h.Nodes), maps.Clone(h.Removals)
	h.Leases = slices.Clone(h.Leases)
	for id, n := range h.Nodes {
		if _, err := trust.CheckIdentity(n.Identity); err == nil {
			n.Identity = n.Identity.Resigned(overlay.DomainIdentity, key)
			h.Nodes[id] = n
		}
	}
	for id, s := range h.Removals {
		if _, err := trust.CheckRemoval(s); err == nil {
			h.Removals[id] = s.Resigned(overlay.DomainRemoval, key)
		}
	}
	for i, s := range h.Leases {
		if _, err := trust.CheckLease(s); err == nil {
			h.Leases[i] = s.Resigned(overlay.DomainLease, key)
		}
	}
	if _, err := trust.CheckCheckpoint(h.Checkpoint); err == nil {
		h.Checkpoint = h.Checkpoint.Resigned(overlay.DomainCheckpoint, key)
	}
	return h
}
