//go:build linux

package daemon

import (
	"context"
	"net/netip"
	"time"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent"
)

// managerControl implements agent.Control with requests to the managers.
type managerControl struct{ m *member }

// stateTimeout is how long an attach waits for the cluster state to catch up with a lease.
const stateTimeout = time.Second

func (c managerControl) Grant(
	ctx context.Context, network string, want int, addrs []netip.Addr, _ overlay.MAC,
) (agent.NetworkLeases, error) {
	return c.grant(ctx, rpc.GrantRequest{Network: network, Want: want, Addrs: addrs})
}

// Move asks the managers to transfer a virtual machine's addresses from another node.
func (c managerControl) Move(
	ctx context.Context, network overlay.NetworkID, vm string, addrs []netip.Addr,
) (agent.NetworkLeases, error) {
	return c.grant(ctx, rpc.GrantRequest{Network: string(network), Addrs: addrs, Move: vm})
}

func (c managerControl) Refill(ctx context.Context, network overlay.NetworkID) (agent.NetworkLeases, error) {
	return c.grant(ctx, rpc.GrantRequest{Network: string(network), Spare: true})
}

func (c managerControl) Enter(ctx context.Context, network overlay.NetworkID) (agent.NetworkLeases, error) {
	return c.grant(ctx, rpc.GrantRequest{Network: string(network), Bare: true})
}

func (c managerControl) grant(ctx context.Context, r rpc.GrantRequest) (agent.NetworkLeases, error) {
	reply, err := c.m.client.Grant(ctx, r)
	if err == nil {
		c.awaitStateFor(ctx, reply)
	}
	return agent.NetworkLeases(reply), err
}

// awaitStateFor waits briefly for the changes on which a manager's reply is based.
func (c managerControl) awaitStateFor(ctx context.Context, reply rpc.GrantReply) {
	ctx, cancel := context.WithTimeout(ctx, c.m.latency().Extend(stateTimeout, rpc.NodeTrips))
	defer cancel()

	lease, hasLease := reply.Leases[c.m.nodeID()]
	_ = c.m.watcher.Load().Await(ctx, func(state *overlay.ClusterState) bool {
		// A node that was offline during a signing key rotation receives the new key shortly after the grant.
		canVerify := !hasLease || overlay.Trust{Ring: state.Ring}.Signs(lease)
		// A wider policy must not take effect behind a port that the same change has closed.
		known, isKnown := state.Networks.Get(reply.Network.ID)
		hasOlderPolicy := isKnown && state.Revision < reply.Revision && known.PolicyVersion != reply.Network.PolicyVersion
		return canVerify && !hasOlderPolicy
	})
}

// AwaitNetwork waits for the cluster state of a network in which this node has just obtained a lease. That
// state includes the network's services, and a workload attached before it arrives would neither
// find them nor be recognized as a backend. The attach proceeds after a timeout, which can occur if the
// manager that streams the state lags behind the one that granted the lease.
func (c managerControl) AwaitNetwork(ctx context.Context, id overlay.NetworkID) {
	ctx, cancel := context.WithTimeout(ctx, c.m.latency().Extend(stateTimeout, rpc.NodeTrips))
	defer cancel()

	hasLease := func(state *overlay.ClusterState) bool { return state.Leases[id][c.m.nodeID()].Body != nil }
	if err := c.m.watcher.Load().Await(ctx, hasLease); err != nil {
		c.m.log.Debug("timed out waiting for the network's cluster state", "network", id)
	}
}

func (c managerControl) Release(ctx context.Context, release overlay.Signed) (agent.NetworkLeases, error) {
	reply, err := c.m.client.Release(ctx, release)
	if err == nil {
		c.awaitStateFor(ctx, reply)
	}
	return agent.NetworkLeases(reply), err
}
