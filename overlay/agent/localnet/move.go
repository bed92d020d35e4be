package localnet

import (
	"context"
	"net/netip"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent"
)

// Move is the cluster's affair: no other node is in the node's own networks.
func (c Control) Move(
	ctx context.Context, id overlay.NetworkID, vm string, addrs []netip.Addr,
) (agent.NetworkLeases, error) {
	if c.elsewhere(string(id)) {
		return c.Cluster.Move(ctx, id, vm, addrs)
	}
	return c.Grant(ctx, string(id), 0, addrs, overlay.MAC{})
}
