//go:build linux

package daemon

import (
	"context"
	"net/netip"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent"
)

// Move asks the managers to transfer a virtual machine's addresses from another node.
func (c managerControl) Move(
	ctx context.Context, network overlay.NetworkID, vm string, addrs []netip.Addr,
) (agent.NetworkLeases, error) {
	return c.granted(ctx)(
		c.m.client.Grant(ctx, rpc.GrantRequest{Network: string(network), Addrs: addrs, Move: vm}))
}
