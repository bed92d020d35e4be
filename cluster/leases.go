package cluster

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/access"
	"github.com/heddle-net/heddle/overlay/ipam"
)

const (
	nodeTimeout        = time.Second // for one request to another node
	nodeConcurrency    = 16          // concurrent requests to other nodes
	maxLeaseAttempts   = 3           // another node may take the reclaimed addresses first
	forcedFenceTimeout = 10 * time.Minute
)

// leases allocates addresses to nodes and reclaims them.
type leases struct {
	*consensus
	nodeClient *rpc.NodeClient
}

// Grant leases addresses to the calling node. If none are left, or a requested one is leased to
// another node, it asks other nodes to release idle addresses.
func (ls *leases) Grant(
	ctx context.Context, r rpc.GrantRequest,
) (reply rpc.GrantReply, err error) {
	node := rpc.CallerOf(ctx).Node
	n, err := ls.findNetwork(r.Network)
	if err != nil {
		return reply, err
	}
	if err := access.CheckEncrypted(n, ls.state.View().Nodes[node]); err != nil {
		return reply, err
	}
	if err := cmp.Or(ls.checkSupported(ctx, node, n), ls.checkMove(ctx, n, r.Move)); err != nil {
		return reply, err
	}
	for attempt := range maxLeaseAttempts {
		g := state.GrantLease{
			Network: n.ID, Node: node, Want: r.Want, Addrs: r.Addrs, Spare: r.Spare, Bare: r.Bare,
			Now: ls.Now().Unix(),
		}
		res, err := propose[state.GrantResult](ctx, ls.consensus, fmt.Sprint("grant ", attempt), g)
		if err == nil {
			return rpc.GrantReply{
				Network: res.Network, Leases: res.Leases, Revision: res.Revision,
			}, nil
		}
		if kind := overlay.KindOf(err); attempt == maxLeaseAttempts-1 || r.Spare || r.Bare ||
			(kind != overlay.Exhausted && kind != overlay.Exists) {
			return reply, err
		}
		p := leaseReclaimer{leases: ls, network: n, attempt: attempt, cause: err}
		if err := p.reclaim(ctx, node, r); err != nil {
			return reply, err
		}
	}
	return reply, nil
}

// checkSupported returns an error if the node's version would misinterpret the network.
func (ls *leases) checkSupported(ctx context.Context, node overlay.NodeID, n overlay.Network) error {
	record, ok := ls.Observer.Record(node)
	// A version that ignored these settings would expose traffic, so it is worth a wait to learn it.
	if !ok && (usesEgressIPs(ls.state.FloatingAndEgressIPs(), n.ID) || usesAllowFrom(ls.state.View(), n.ID)) {
		ls.awaitRecords(ctx, []overlay.Node{{ID: node}})
		record, ok = ls.Observer.Record(node)
	}
	if !ok {
		return nil
	}
	unsupported := func(what string, args ...any) error {
		return overlay.Errorf(overlay.Unsupported,
			what+", which heddle %s on this node does not support; upgrade it",
			append(args, record.Hello.Version)...)
	}
	switch level := record.Hello.Level(); {
	case n.Encrypted && level < 3:
		return unsupported("network %s is encrypted", n.Name)
	case n.Shared && level < 5:
		return unsupported("network %s is a %s network for all nodes", n.Name, n.Driver)
	case n.HasMulticast() && level < overlay.MulticastLevel:
		return unsupported("network %s carries multicast", n.Name)
	// An older node would treat SCTP as TCP.
	case level < overlay.PortsLevel && usesSCTP(ls.state.View(), n.ID):
		return unsupported("a service in network %s has an SCTP port", n.Name)
	case level < overlay.EgressIPLevel && usesEgressIPs(ls.state.FloatingAndEgressIPs(), n.ID):
		return unsupported("network %s has an egress IP", n.Name)
	case level < overlay.IngressLevel && usesAllowFrom(ls.state.View(), n.ID):
		return unsupported("a service in network %s uses --allow-from", n.Name)
	}
	return nil
}

// Release takes back addresses that the calling node has released.
func (ls *leases) Release(
	ctx context.Context, s overlay.Signed,
) (reply rpc.GrantReply, err error) {
	node := rpc.CallerOf(ctx).Node
	res, err := propose[state.GrantResult](ctx, ls.consensus, "release", state.ReleaseAddresses{
		Release: s, Now: ls.Now().Unix(),
	})
	if err != nil {
		return reply, err
	}
	if _, own := res.Leases[node]; !own {
		return reply, overlay.Errorf(overlay.NotFound, "node %s has no lease in network %s",
			node.Short(), res.Network.Name)
	}
	return rpc.GrantReply{Network: res.Network, Leases: res.Leases, Revision: res.Revision}, nil
}

// leaseReclaimer asks a network's participants to release idle addresses.
type leaseReclaimer struct {
	leases  *leases
	network overlay.Network
	attempt int
	cause   error // the error that made reclaiming necessary

	mu          sync.Mutex
	freed       bool
	unreachable []string              // names of unreachable nodes
	used        map[netip.Addr]string // workloads that use the requested addresses
}

// reclaim returns nil once some addresses are freed, or an error that explains why none could be.
func (p *leaseReclaimer) reclaim(ctx context.Context, requester overlay.NodeID, r rpc.GrantRequest) error {
	p.used = map[netip.Addr]string{}
	for batch := range slices.Chunk(p.candidates(requester, r.Addrs), nodeConcurrency) {
		var g errgroup.Group
		for _, id := range batch {
			g.Go(func() error {
				p.reclaimFrom(ctx, id, overlay.ReleaseRequest{
					Network: p.network.ID, Addrs: r.Addrs, Want: max(1, r.Want), Move: r.Move,
				})
				return nil
			})
		}
		_ = g.Wait()
		if p.freed {
			return nil
		}
	}
	slices.Sort(p.unreachable)
	holder := strings.Join(p.unreachable, ", ")
	for _, a := range r.Addrs {
		if by := p.used[a]; by != "" {
			return overlay.Errorf(overlay.Exists,
				"address %s of network %s is in use by %s; detach that workload or use another address",
				a, p.network.Name, by)
		}
	}
	switch {
	case len(p.unreachable) == 0:
		return p.cause
	case len(r.Addrs) > 0:
		return overlay.Errorf(overlay.Exists,
			"%w; node %s is unreachable: wait for it, or run `heddle node rm %s` if it is gone",
			p.cause, holder, p.unreachable[0])
	}
	return overlay.Errorf(overlay.Exhausted,
		"network %s has no free addresses, and node %s, which holds some, is unreachable; wait for it, run `heddle node rm %s` if it is gone, or add a subnet with `heddle network update %s --subnet CIDR`",
		p.network.Name, holder, p.unreachable[0], p.network.Name)
}

// candidates returns the other nodes that hold any of addrs, or any addresses if addrs is empty.
// Nodes with the most idle addresses come first.
func (p *leaseReclaimer) candidates(requester overlay.NodeID, addrs []netip.Addr) []overlay.NodeID {
	v := p.leases.state.View()
	idle := map[overlay.NodeID]int{}
	for id, s := range v.Leases(p.network.ID) {
		if r, known := p.leases.Observer.Record(id); known &&
			!r.Hello.Reads[string(overlay.DomainRelease)].Has(1) {
			continue // its version cannot release addresses
		}
		var l overlay.Lease
		if id == requester || s.Decode(overlay.DomainLease, &l) != nil || len(l.Grants) == 0 {
			continue
		}
		named := slices.ContainsFunc(addrs, func(a netip.Addr) bool {
			_, ok := l.Granted(a)
			return ok
		})
		if named || len(addrs) == 0 {
			idle[id] = leaseSize(l)
		}
	}
	for _, c := range p.leases.Observer.Claims(p.network.ID) {
		if _, holds := idle[c.Record.Owner]; holds {
			idle[c.Record.Owner]--
		}
	}
	return slices.SortedFunc(maps.Keys(idle), func(a, b overlay.NodeID) int {
		return cmp.Or(idle[b]-idle[a], cmp.Compare(a, b))
	})
}

// leaseSize returns the number of addresses in a lease's first address family.
func leaseSize(l overlay.Lease) (n int) {
	for _, g := range l.Grants {
		if g.First.BitLen() == l.Grants[0].First.BitLen() {
			n += int(min(ipam.Range{First: g.First, Last: g.Last}.Len(), math.MaxInt32))
		}
	}
	return n
}

// reclaimFrom asks one node to release addresses and commits the release.
func (p *leaseReclaimer) reclaimFrom(ctx context.Context, id overlay.NodeID, r overlay.ReleaseRequest) {
	ls, name := p.leases, p.leases.state.View().Nodes[id].Name
	nodeCtx, cancel := context.WithTimeout(ctx, nodeTimeout)
	defer cancel()
	reply, err := ls.nodeClient.Of(id).Release(nodeCtx, r)
	if err == nil && reply.Release != nil {
		_, err = propose[state.GrantResult](ctx, ls.consensus,
			fmt.Sprint("release ", id.Short(), p.attempt), state.ReleaseAddresses{
				Release: *reply.Release, Now: ls.Now().Unix(),
			})
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if err != nil {
		ls.Log.Warn("failed to reclaim addresses from a node", "node", name, "network", p.network.Name,
			"err", err)
		p.unreachable = append(p.unreachable, name)
		return
	}
	p.freed = p.freed || reply.Release != nil
	for a, workload := range reply.InUse {
		p.used[a] = workload + " on node " + name
	}
}
