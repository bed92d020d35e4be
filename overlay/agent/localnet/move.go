package localnet

import (
	"context"
	"net/netip"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent"
)

// Move forwards the request to the cluster. In a node-local network it is the same as Grant,
// because no other node can have the VM.
func (c Control) Move(
	ctx context.Context, id overlay.NetworkID, vm string, addrs []netip.Addr,
) (agent.NetworkLeases, error) {
	if c.inCluster(string(id)) {
		return c.Cluster.Move(ctx, id, vm, addrs)
	}
	return c.Grant(ctx, string(id), 0, addrs, overlay.MAC{})
}
