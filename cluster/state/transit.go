package state

import (
	"net/netip"

	"github.com/heddle-net/heddle/overlay"
)

// checkTransit checks the transit subnet, if one is set, against the address pools.
func checkTransit(params overlay.Params) error {
	p := params.TransitSubnet
	if p == (netip.Prefix{}) {
		return nil
	}
	for _, pool := range params.Pools {
		if pool.Overlaps(p) {
			return overlay.Errorf(overlay.Invalid, "transit subnet %s overlaps the address pool %s; use separate ranges", p, pool)
		}
	}
	return overlay.ValidateTransitSubnet(p)
}

// checkNewTransit checks a transit subnet against the nodes and networks that exist.
func (t *tables) checkNewTransit(p netip.Prefix) error {
	for _, n := range sortedValues(t.nodes.m) {
		if _, fits := overlay.TransitAddr(p, n.Number); !fits {
			return overlay.Errorf(overlay.Invalid, "transit subnet %s is too small for node %s, which has number %d; use a larger subnet", p, n.Name, n.Number)
		}
		if p.Contains(n.Control.Addr()) {
			return overlay.Errorf(overlay.Invalid, "transit subnet %s contains %s, the address of node %s; use an unused range", p, n.Control.Addr(), n.Name)
		}
	}
	for _, n := range sortedValues(t.networks.m) {
		for _, s := range n.def.Subnets {
			if s.Prefix.Overlaps(p) {
				return overlay.Errorf(overlay.Invalid, "transit subnet %s overlaps %s of network %s; use an unused range", p, s.Prefix, n.def.Name)
			}
		}
	}
	return nil
}

// checkTransitRoom returns an error if the next node to join would have no transit address.
func (t *tables) checkTransitRoom() error {
	p := t.Params.TransitSubnet
	if !p.IsValid() {
		return nil
	}
	if _, fits := overlay.TransitAddr(p, t.NextNumber); !fits {
		return overlay.Errorf(overlay.Exhausted, "transit subnet %s has no address left for another node; set a larger one with `heddle update --transit-subnet CIDR`", p)
	}
	return nil
}
