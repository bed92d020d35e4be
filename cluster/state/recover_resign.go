package state

import (
	"crypto/ed25519"
	"maps"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// resigned returns the nodes' state with statements re-signed by this state's key if they were
// signed by a newer key that the CA has certified.
//
// It is only safe if the other managers are gone. In a running cluster, an unknown key may be one
// that was rotated out.
func (m *merger) resigned(
	held map[overlay.NodeID]overlay.Held,
) map[overlay.NodeID]overlay.Held {
	out := maps.Clone(held)
	for id, h := range out {
		trust := overlay.Trust{Place: m.Place, CA: publicOf(m.CAKey)}
		for _, k := range h.Ring {
			one := trust
			one.Ring = []overlay.RingKey{k}
			known := func(own overlay.RingKey) bool { return own.ID == k.ID }
			if !slices.ContainsFunc(m.Ring, known) && one.CheckRing() == nil {
				trust.Ring = append(trust.Ring, k)
			}
		}
		if len(trust.Ring) > 0 {
			out[id] = resigned(h, trust, ed25519.NewKeyFromSeed(m.Signing[0]))
		}
	}
	return out
}

// resigned re-signs with key the statements that are valid under trust, and leaves the others
// unchanged.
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
