package cluster

import (
	"cmp"
	"context"
	"fmt"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/access"
	"github.com/heddle-net/heddle/overlay/ipam"
)

// maxLeaseAttempts limits the retries after reclaiming addresses, which another node may take first.
const maxLeaseAttempts = 3

// leases allocates addresses to nodes and reclaims them.
type leases struct {
	*consensus
	nodeClient *rpc.NodeClient
}

// Grant leases addresses to the calling node. If none are left, or a requested one is leased to
// another node, it asks other nodes to release idle addresses.
func (ls *leases) Grant(ctx context.Context, r rpc.GrantRequest) (rpc.GrantReply, error) {
	node := rpc.CallerOf(ctx).Node
	n, err := ls.findNetwork(r.Network)
	if err != nil {
		return rpc.GrantReply{}, err
	}
	if err := access.CheckEncrypted(n, ls.state.View().Nodes[node]); err != nil {
		return rpc.GrantReply{}, err
	}
	if err := cmp.Or(ls.checkSupported(ctx, node, n), ls.checkMove(ctx, n, r.Move)); err != nil {
		return rpc.GrantReply{}, err
	}

	var reclaimErr error
	for attempt := 0; ; attempt++ {
		step := fmt.Sprint("grant ", attempt)
		result, err := propose[state.GrantResult](ctx, ls.consensus, step, state.GrantLease{
			Network: n.ID,
			Node:    node,
			Want:    r.Want,
			Addrs:   r.Addrs,
			Spare:   r.Spare,
			Bare:    r.Bare,
			Now:     ls.Now().Unix(),
		})
		if err == nil {
			return ls.grantReply(result), nil
		}
		err = ls.explainFullRange(n, err)
		if reclaimErr != nil || attempt == maxLeaseAttempts-1 || !shouldReclaim(r, err) {
			return rpc.GrantReply{}, cmp.Or(reclaimErr, err)
		}

		// One attempt follows even a failure: a slow request is sent twice, and the other copy may have freed the addresses.
		reclaimer := leaseReclaimer{leases: ls, network: n, attempt: attempt, cause: err}
		reclaimErr = reclaimer.reclaim(ctx, node, r)
	}
}

// explainFullRange replaces the error for a network without free addresses if the cause is its IP
// range. The state's own error cannot say so, because every version must record the same text.
func (ls *leases) explainFullRange(n overlay.Network, err error) error {
	if overlay.KindOf(err) != overlay.Exhausted {
		return err
	}
	subnet, ok := ls.state.FullRange(n.ID)
	if !ok {
		return err
	}

	if isSplitWithDocker(n, subnet) {
		return overlay.Errorf(overlay.Exhausted,
			"network %s has no address left in its IP range %s: unless a network uses heddle's IPAM driver, Docker keeps the rest of subnet %s for the host that created it; recreate the network with `ipam: {driver: heddle}` in Compose or `--ipam-driver heddle`, or add a subnet with `heddle network update %s --subnet CIDR`",
			n.Name, subnet.Range, subnet.Prefix, n.Name)
	}
	return overlay.Errorf(overlay.Exhausted,
		"network %s has no address left in its IP range %s, and the rest of subnet %s is assigned only with --ip; recreate the network with a larger --ip-range, or add a subnet with `heddle network update %s --subnet CIDR`",
		n.Name, subnet.Range, subnet.Prefix, n.Name)
}

// isSplitWithDocker reports whether Docker's own IPAM driver assigns a subnet's lower half. Other hosts
// cannot borrow from it: that driver would offer the same address to every container that starts.
func isSplitWithDocker(n overlay.Network, subnet overlay.Subnet) bool {
	return n.Labels[overlay.LabelDockerNetwork] != "" && subnet.Range == ipam.UpperHalf(subnet.Prefix)
}

// shouldReclaim reports whether a grant that an endpoint is waiting for has failed because the
// addresses are taken.
func shouldReclaim(r rpc.GrantRequest, err error) bool {
	if r.Spare || r.Bare {
		return false
	}
	kind := overlay.KindOf(err)
	return kind == overlay.Exhausted || kind == overlay.Exists
}

func (ls *leases) grantReply(result state.GrantResult) rpc.GrantReply {
	_, digest := ls.state.DigestAt(result.Revision)
	return rpc.GrantReply{Network: result.Network, Leases: result.Leases, Revision: result.Revision, Digest: digest}
}

// checkSupported returns an error if the node's version would misinterpret the network.
func (ls *leases) checkSupported(ctx context.Context, node overlay.NodeID, n overlay.Network) error {
	record, ok := ls.Observer.Record(node)
	// A version that ignored these settings would expose traffic, so it is worth a wait to learn it.
	if v := ls.state.View(); !ok && (usesEgressIPs(ls.state.FloatingAndEgressIPs(), n.ID) || usesAllowFrom(v, n.ID) || usesIngressNodes(v, n.ID)) {
		ls.awaitRecords(ctx, []overlay.Node{{ID: node}})
		record, ok = ls.Observer.Record(node)
	}
	if !ok {
		return nil
	}

	if feature := ls.featureAbove(record.Hello.Level(), n); feature != "" {
		return overlay.Errorf(overlay.Unsupported,
			"%s, which heddle %s on this node does not support; upgrade it", feature, record.Hello.Version)
	}
	return nil
}

// featureAbove describes a feature of the network that needs a higher feature level, or returns "".
func (ls *leases) featureAbove(level int, n overlay.Network) string {
	switch {
	case level < overlay.EncryptionLevel && n.Encrypted:
		return fmt.Sprintf("network %s is encrypted", n.Name)
	case level < overlay.SharedNetworkLevel && n.Shared:
		return fmt.Sprintf("network %s is a %s network for all nodes", n.Name, n.Driver)
	case level < overlay.MulticastLevel && n.HasMulticast():
		return fmt.Sprintf("network %s carries multicast", n.Name)
	case level < overlay.PortsLevel && usesSCTP(ls.state.View(), n.ID): // it would treat SCTP as TCP
		return fmt.Sprintf("a service in network %s has an SCTP port", n.Name)
	case level < overlay.EgressIPLevel && usesEgressIPs(ls.state.FloatingAndEgressIPs(), n.ID):
		return fmt.Sprintf("network %s has an egress IP", n.Name)
	case level < overlay.IngressLevel && usesAllowFrom(ls.state.View(), n.ID):
		return fmt.Sprintf("a service in network %s uses --allow-from", n.Name)
	case level < overlay.CloseAfterLevel && usesCloseAfter(ls.state.View(), n.ID):
		return fmt.Sprintf("a service in network %s uses --close-after", n.Name)
	case level < overlay.ServiceNamesLevel && usesServiceNames(ls.state.View(), n.ID):
		return fmt.Sprintf("a service in network %s uses --alias or --external", n.Name)
	case level < overlay.IngressNodesLevel && usesIngressNodes(ls.state.View(), n.ID):
		return fmt.Sprintf("a service in network %s uses --ingress-node", n.Name)
	}
	return ""
}

// Release takes back addresses that the calling node has released.
func (ls *leases) Release(ctx context.Context, release overlay.Signed) (rpc.GrantReply, error) {
	cmd := state.ReleaseAddresses{Release: release, Now: ls.Now().Unix()}
	result, err := propose[state.GrantResult](ctx, ls.consensus, "release", cmd)
	if err != nil {
		return rpc.GrantReply{}, err
	}

	node := rpc.CallerOf(ctx).Node
	if _, hasLease := result.Leases[node]; !hasLease {
		return rpc.GrantReply{}, overlay.Errorf(overlay.NotFound,
			"node %s has no lease in network %s", node.Short(), result.Network.Name)
	}
	return ls.grantReply(result), nil
}
