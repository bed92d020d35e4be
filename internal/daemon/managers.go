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

// controlOf lets the agent ask the managers.
type controlOf struct{ m *member }

// factsTime is how long an attach waits for what the managers tell of a network besides its lease.
const factsTime = time.Second

func (c controlOf) Grant(
	ctx context.Context, network string, want int, addrs []netip.Addr, _ overlay.MAC,
) (agent.NetworkLeases, error) {
	return c.granted(ctx)(
		c.m.client.Grant(ctx, rpc.GrantRequest{Network: network, Want: want, Addrs: addrs}))
}

// granted passes on what the managers grant when this node can check it. One that was away while
// they replaced the key that signs leases hears of the new one a moment later.
func (c controlOf) granted(
	ctx context.Context,
) func(rpc.GrantReply, error) (agent.NetworkLeases, error) {
	return func(g rpc.GrantReply, err error) (agent.NetworkLeases, error) {
		ctx, cancel := context.WithTimeout(ctx, factsTime)
		defer cancel()
		_ = c.m.watcher.Await(ctx, func(f *overlay.Facts) bool {
			return err != nil ||
				overlay.Trust{Ring: f.Ring}.Signs(g.Leases[c.m.cred.Identity().Node])
		})
		return agent.NetworkLeases(g), err
	}
}

// Hear waits for the facts of a network that this node has just got a lease in: its services come
// with them, and what is attached before them is not known to stand behind any. An attach goes on
// without them where the manager that grants is not the one that tells, and this one is late.
func (c controlOf) Hear(ctx context.Context, id overlay.NetworkID) {
	ctx, cancel := context.WithTimeout(ctx, factsTime)
	defer cancel()
	err := c.m.watcher.Await(ctx,
		func(f *overlay.Facts) bool { return f.Leases[id][c.m.cred.Identity().Node].Body != nil })
	if err != nil {
		c.m.log.Debug("the managers tell nothing of a network yet", "network", id)
	}
}

func (c controlOf) Refill(
	ctx context.Context, network overlay.NetworkID,
) (agent.NetworkLeases, error) {
	return c.granted(ctx)(c.m.client.Grant(ctx,
		rpc.GrantRequest{Network: string(network), Spare: c.m.facts().Level >= 2}))
}

func (c controlOf) Enter(
	ctx context.Context, network overlay.NetworkID,
) (agent.NetworkLeases, error) {
	return c.granted(ctx)(
		c.m.client.Grant(ctx, rpc.GrantRequest{Network: string(network), Bare: true}))
}

func (c controlOf) Release(ctx context.Context, s overlay.Signed) (agent.NetworkLeases, error) {
	g, err := c.m.client.Release(ctx, s)
	return agent.NetworkLeases(g), err
}

// holderOf answers what managers ask of this node's leases, keys and ports, once there is an agent,
// and what other nodes read of it.
type holderOf struct {
	rpc.Readable
	m *member
}

// The rpc handler discovers these interfaces with type assertions, so a missing method would
// silently disable its routes.
var (
	_ rpc.Witness  = holderOf{}
	_ rpc.Readable = holderOf{}
	_ rpc.Journals = holderOf{}
	_ interface {
		Led() bool
		Meet(rpc.Manager)
	} = holderOf{}
)

func (h holderOf) Release(
	ctx context.Context, r overlay.ReleaseRequest,
) (overlay.ReleaseReply, error) {
	a := h.m.holder.Load()
	if a == nil {
		return overlay.ReleaseReply{}, errStarting
	}
	return a.Release(ctx, r)
}

func (h holderOf) Forgot(ctx context.Context, n overlay.NodeID) error {
	a := h.m.holder.Load()
	if a == nil {
		return errStarting
	}
	return a.Forgot(ctx, n)
}

func (h holderOf) TakeKeys(ctx context.Context, revision uint64) error {
	if h.m.holder.Load() == nil {
		return errStarting
	}
	if err := h.m.watcher.Await(ctx, func(f *overlay.Facts) bool {
		return f.Revision >= revision
	}); err != nil {
		return overlay.Errorf(overlay.Unavailable, "the keys have not come here yet: %w", err)
	}
	return h.m.takeKeys(ctx)
}

func (h holderOf) Keeps(_ context.Context, ports []overlay.Publish) ([]overlay.KeptPort, error) {
	a := h.m.holder.Load()
	if a == nil {
		return nil, errStarting
	}
	return a.Keeps(ports)
}

func (h holderOf) Held(_ context.Context, since uint64) (overlay.Held, error) {
	a := h.m.holder.Load()
	if a == nil {
		return overlay.Held{}, errStarting
	}
	held := h.m.facts().HeldSince(since)
	// One without a vote does not help the others to agree.
	manager := h.m.role.running()
	held.Manager = manager != nil && manager.Voter()
	for _, n := range a.Granted() { // which may be newer
		if n.Network.Scope() == overlay.ScopeNode {
			continue
		}
		if n.Network.Created > since {
			held.Networks[n.Network.ID] = n.Network
		}
		held.Revision = max(held.Revision, n.Revision)
		held.AddLeases(n.Leases, since)
	}
	return held, nil
}

func (h holderOf) Removal(n overlay.NodeID) (s overlay.Signed, out bool) {
	if f := h.m.facts(); f != nil {
		s, out = f.Removals[n]
	}
	return s, out
}

var errStarting = overlay.Errorf(overlay.Unavailable,
	"the daemon is starting; try again when it is up")

// observer tells a manager what gossip on this node sees.
type observer struct{ m *member }

// Peer is a node's status and version.
func (o observer) Peer(id overlay.NodeID) (status, version string) {
	g := o.m.gossip.Load()
	if g == nil {
		return "unknown", ""
	}
	version = g.Nodes()[id].Hello.Version
	if id == o.m.cred.Identity().Node {
		return "ready", version
	}
	for _, p := range g.Peers() {
		if p.Node == id {
			switch p.State {
			case "alive", "suspect":
				return "ready", version
			case "dead":
				return "down", version
			}
		}
	}
	return "unknown", version
}

// Record is what a node says of itself.
func (o observer) Record(id overlay.NodeID) (r overlay.NodeRecord, ok bool) {
	if g := o.m.gossip.Load(); g != nil {
		return g.Record(id)
	}
	return r, false
}

// Claims are a network's endpoint records.
func (o observer) Claims(id overlay.NetworkID) []*overlay.Claim {
	if g := o.m.gossip.Load(); g != nil {
		return g.Claims(id)
	}
	return nil
}

// Suspended are the nodes that gossip takes for dead.
func (o observer) Suspended() map[overlay.NodeID]time.Time {
	if g := o.m.gossip.Load(); g != nil {
		return g.Suspended()
	}
	return nil
}

// Refresh makes sure that what living nodes host is among the claims.
func (o observer) Refresh(ctx context.Context, nodes []overlay.NodeID) error {
	if g := o.m.gossip.Load(); g != nil {
		return g.Refresh(ctx, nodes)
	}
	return errStarting
}
