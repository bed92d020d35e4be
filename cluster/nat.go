package cluster

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/overlay"
)

const (
	// recordTimeout is how long a NATed node's join waits for the records of nodes that have just
	// joined, which tell their versions.
	recordTimeout      = 2 * time.Second
	recordPollInterval = 20 * time.Millisecond
)

func isRelayed(control, gossip netip.AddrPort) bool {
	return overlay.IsRelayedAddr(control.Addr()) || overlay.IsRelayedAddr(gossip.Addr())
}

// checkNATedJoin returns an error if a node may not join as a NATed node.
func (ts *tokens) checkNATedJoin(ctx context.Context, r rpc.JoinRequest) error {
	if own := overlay.RelayedAddr(r.Node); r.Control.Addr() != own || r.Gossip.Addr() != own {
		return overlay.Errorf(overlay.Invalid, "invalid addresses %s and %s: a NATed node must use %s for both", r.Control, r.Gossip, own)
	}
	var token pki.Token
	copy(token.Secret[:], r.Secret)
	if ts.roleOf(token) == overlay.Manager {
		return overlay.Errorf(overlay.Denied,
			"a manager must be reachable by the other nodes; make this host reachable, or join it with a worker token, which lets it use a relay")
	}
	ctx, cancel := context.WithTimeout(ctx, recordTimeout)
	defer cancel()
	for {
		behind, unknown := ts.withoutNATSupport()
		if len(behind) == 0 {
			return nil
		}
		if !unknown || ctx.Err() != nil {
			return overlay.Waits("joining through a relay", overlay.NATLevel, behind)
		}
		time.Sleep(recordPollInterval)
	}
}

// withoutNATSupport describes the nodes that are not known to support NATed nodes. unknown reports
// whether the record of any of them is missing.
func (c *consensus) withoutNATSupport() (behind []string, unknown bool) {
	var reachable []overlay.Node
	for _, n := range c.state.View().Nodes {
		if !n.NATed() {
			reachable = append(reachable, n)
		}
	}
	behind = overlay.Behind(overlay.NATLevel, reachable, func(id overlay.NodeID) (overlay.NodeRecord, bool) {
		r, ok := c.Observer.Record(id)
		unknown = unknown || !ok
		return r, ok
	})
	slices.Sort(behind)
	return behind, unknown
}

// guardNAT calls join, unless that would put a NATed node into one cluster with a node whose version
// cannot reach it.
func (ns *nodes) guardNAT(ctx context.Context, r rpc.JoinRequest, join func() error) error {
	nated := isRelayed(r.Control, r.Gossip)
	if !nated && r.Hello.Level() >= overlay.NATLevel {
		return join()
	}
	// The lock keeps the two kinds of join from passing their checks at the same time.
	if nated {
		ns.natJoins.Lock()
		defer ns.natJoins.Unlock()
		if err := ns.tokens.checkNATedJoin(ctx, r); err != nil {
			return err
		}
		return join()
	}
	ns.natJoins.RLock()
	defer ns.natJoins.RUnlock()
	var names []string
	for _, n := range ns.state.View().Nodes {
		if n.NATed() {
			names = append(names, n.Name)
		}
	}
	if len(names) > 0 {
		slices.Sort(names)
		return overlay.Errorf(overlay.Unsupported,
			"cannot join: heddle %s on this host cannot reach the cluster's NATed nodes (%s); upgrade it to a version with feature level %d",
			r.Hello.Version, overlay.Several(names), overlay.NATLevel)
	}
	return join()
}

// checkAddressUpdate returns an error if new addresses would turn a node into a NATed one, or the
// reverse. Only a join checks that either is possible.
func checkAddressUpdate(row overlay.Node, a rpc.Addresses) error {
	for _, at := range []netip.AddrPort{a.Control, a.Gossip} {
		if at.IsValid() && (row.NATed() || overlay.IsRelayedAddr(at.Addr())) && at.Addr() != row.Control.Addr() {
			return overlay.Errorf(overlay.Denied,
				"node %s cannot switch between a reachable address and relays; run `heddle leave` on it and join again", row.Name)
		}
	}
	return nil
}

// checkPromotable returns an error for a NATed node.
func checkPromotable(row overlay.Node) error {
	if !row.NATed() {
		return nil
	}
	return overlay.Errorf(overlay.Denied,
		"cannot promote node %s: it is behind NAT or a firewall, and a manager must be reachable; promote another node, or make this one reachable and then run `heddle leave` on it and join again", row.Name)
}

// checkEncrypted returns an error if a NATed node would join an unencrypted overlay network. VXLAN
// cannot cross NAT, and trusts source addresses.
func checkEncrypted(row overlay.Node, n overlay.Network) error {
	if !row.NATed() || n.Driver != overlay.DriverOverlay || n.Encrypted {
		return nil
	}
	return overlay.Errorf(overlay.Denied,
		"cannot use network %s on node %s: the node is behind NAT or a firewall, and the network is not encrypted; use a network created with `heddle network create --encrypted NAME`",
		n.Name, row.Name)
}
