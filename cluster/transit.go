package cluster

import (
	"context"

	"github.com/heddle-net/heddle/overlay"
)

// checkTransitSupported returns an error while any node, workers included, runs a version that
// would ignore a new transit subnet.
func (ns *networks) checkTransitSupported(ctx context.Context) error {
	return ns.requireOnAllNodes(ctx, overlay.CoexistenceLevel, overlay.ChangingTransit)
}

// checkTransitOverlap returns an error if a subnet overlaps the configured transit subnet.
func (ns *networks) checkTransitOverlap(subnets []overlay.Subnet) error {
	transit := ns.state.View().Params.TransitSubnet
	for _, s := range subnets {
		if s.Prefix.Overlaps(transit) {
			return overlay.Errorf(overlay.Invalid,
				"invalid subnet %s: it overlaps the cluster's transit subnet %s; use another, or run `heddle update --transit-subnet CIDR`",
				s.Prefix, transit)
		}
	}
	return nil
}
