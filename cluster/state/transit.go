package state

import (
	"net/netip"

	"github.com/heddle-net/heddle/overlay"
)

// checkTransit checks the transit subnet, if one is set, against the address pools.
func checkTransit(params overlay.Params) error {
	transit := params.TransitSubnet
	if transit == (netip.Prefix{}) {
		return nil
	}

	for _, pool := range params.Pools {
		if pool.Overlaps(transit) {
			return overlay.Errorf(overlay.Invalid,
				"transit subnet %s overlaps the address pool %s; use separate ranges", transit, pool)
		}
	}
	return overlay.ValidateTransitSubnet(transit)
}

// checkNewTransit checks a transit subnet against the nodes and networks that exist.
func (t *tables) checkNewTransit(transit netip.Prefix) error {
	for _, n := range sortedValues(t.nodes.rows) {
		if _, fits := overlay.TransitAddr(transit, n.Number); !fits {
			return overlay.Errorf(overlay.Invalid,
				"transit subnet %s is too small for node %s, which has number %d; use a larger subnet",
				transit, n.Name, n.Number)
		}
		if transit.Contains(n.Control.Addr()) {
			return overlay.Errorf(overlay.Invalid,
				"transit subnet %s contains %s, the address of node %s; use an unused range",
				transit, n.Control.Addr(), n.Name)
		}
	}

	for _, n := range sortedValues(t.networks.rows) {
		for _, s := range n.def.Subnets {
			if s.Prefix.Overlaps(transit) {
				return overlay.Errorf(overlay.Invalid,
					"transit subnet %s overlaps %s of network %s; use an unused range", transit, s.Prefix, n.def.Name)
			}
		}
	}
	return nil
}

// checkTransitRoom returns an error if the next node to join would have no transit address.
func (t *tables) checkTransitRoom() error {
	transit := t.Params.TransitSubnet
	if !transit.IsValid() {
		return nil
	}

	if _, fits := overlay.TransitAddr(transit, t.NextNumber); !fits {
		return overlay.Errorf(overlay.Exhausted,
			"transit subnet %s has no address left for another node; set a larger one with `heddle update --transit-subnet CIDR`",
			transit)
	}
	return nil
}
