package cluster

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/overlay"
)

// Docker asks for a subnet before it creates the network. Meanwhile, the leader keeps other hosts from
// choosing the same. A claim is only in its memory, because overlapping networks are valid.

const (
	subnetClaimTTL  = time.Minute
	maxSubnetClaims = 4096
)

type subnetClaim struct {
	node overlay.NodeID
	made time.Time
}

type subnetClaims struct {
	mu       sync.Mutex
	bySubnet map[netip.Prefix]subnetClaim
}

// ClaimSubnet claims a subnet for a network that the caller is about to create. If that is not free, it
// returns subnets to avoid instead.
func (ns *networks) ClaimSubnet(ctx context.Context, r rpc.SubnetClaim) (taken []netip.Prefix, _ error) {
	subnet := overlay.Subnet{Prefix: r.Subnet}
	if !r.Subnet.IsValid() || r.Subnet != r.Subnet.Masked() {
		return nil, overlay.Errorf(overlay.Invalid, "invalid subnet %s; use CIDR notation without host bits", r.Subnet)
	}

	c, node := &ns.claims, rpc.CallerOf(ctx).Node
	c.mu.Lock()
	defer c.mu.Unlock()

	taken = c.ofOthers(node)
	for _, n := range ns.state.Overlapping(overlay.Network{NetworkSpec: overlay.NetworkSpec{Subnets: []overlay.Subnet{subnet}}}) {
		for _, s := range n.Subnets { // the caller has not heard of this network yet
			taken = append(taken, s.Prefix)
		}
	}
	if slices.ContainsFunc(taken, r.Subnet.Overlaps) {
		return taken, nil
	}

	if c.bySubnet == nil {
		c.bySubnet = map[netip.Prefix]subnetClaim{}
	}
	if len(c.bySubnet) < maxSubnetClaims {
		c.bySubnet[r.Subnet] = subnetClaim{node: node, made: time.Now()}
	}
	return nil, nil
}

// ofOthers returns the subnets that other nodes claim. The caller must hold mu.
func (c *subnetClaims) ofOthers(node overlay.NodeID) (subnets []netip.Prefix) {
	maps.DeleteFunc(c.bySubnet, func(_ netip.Prefix, claim subnetClaim) bool { return time.Since(claim.made) > subnetClaimTTL })
	for subnet, claim := range c.bySubnet {
		if claim.node != node {
			subnets = append(subnets, subnet)
		}
	}
	return subnets
}

// release ends the claims for the subnets of a network that has been created or refused.
func (c *subnetClaims) release(subnets []overlay.Subnet) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, s := range subnets {
		delete(c.bySubnet, s.Prefix)
	}
}
