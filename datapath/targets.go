package datapath

import "net/netip"

// Target is a backend, as flows reach it through one frontend.
type Target struct {
	Frontend Frontend
	Backend  netip.AddrPort
}

// Targets holds the targets to which a namespace may have flows. Listing its flows walks a hash table of
// the whole host, so a balancer does that only when one of these is gone.
type Targets map[Target]bool

// AnyEndedBy reports whether a change ends the flows to one of the targets.
func (all Targets) AnyEndedBy(c VIPChange) bool {
	for t := range all {
		if c.Old.Has(t.Frontend.Addr) && !c.New.KeepsFlow(t.Frontend, t.Backend) {
			return true
		}
	}
	return false
}
