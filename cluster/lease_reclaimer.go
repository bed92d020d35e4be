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
	"sync/atomic"
	"time"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/ipam"
)

const (
	batchHeadStart = 200 * time.Millisecond // before more nodes are asked, because these may be dead
	grantReserve   = 500 * time.Millisecond // of a request's time, for the grant or the error
)

// leaseReclaimer asks a network's participants to release idle addresses.
type leaseReclaimer struct {
	leases  *leases
	network overlay.Network
	attempt int
	cause   error // the error that made reclaiming necessary

	freed atomic.Bool

	mu          sync.Mutex
	unreachable []string              // names of unreachable nodes
	usedBy      map[netip.Addr]string // workloads that use the requested addresses
}

// reclaim returns nil once some addresses are freed, or an error that explains why none could be.
func (lr *leaseReclaimer) reclaim(ctx context.Context, requester overlay.NodeID, r rpc.GrantRequest) error {
	lr.usedBy = map[netip.Addr]string{}
	request := overlay.ReleaseRequest{Network: lr.network.ID, Addrs: r.Addrs, Want: max(1, r.Want), Move: r.Move}

	// A request that runs out of time is reported as a lost quorum.
	askCtx := ctx
	if deadline, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		askCtx, cancel = context.WithDeadline(ctx, deadline.Add(-lr.leases.forNodes(grantReserve)))
		defer cancel()
	}

	var all sync.WaitGroup
	for _, batch := range lr.batches(lr.candidates(requester, r.Addrs)) {
		if lr.freed.Load() {
			break
		}

		var g sync.WaitGroup
		for _, id := range batch {
			g.Go(func() { lr.reclaimFrom(ctx, askCtx, id, request) })
		}
		headStart, done := context.WithTimeout(askCtx, lr.leases.forNodes(batchHeadStart))
		all.Go(func() {
			g.Wait()
			done()
		})
		<-headStart.Done()
	}
	all.Wait()

	if lr.freed.Load() {
		return nil
	}
	return lr.explainFailure(r.Addrs)
}

// batches groups the candidates that are asked together. Those that gossip misses come last, all at once.
func (lr *leaseReclaimer) batches(candidates []overlay.NodeID) [][]overlay.NodeID {
	var ready, missing []overlay.NodeID
	for _, id := range candidates {
		if lr.leases.isReady(id) {
			ready = append(ready, id)
		} else {
			missing = append(missing, id)
		}
	}
	return append(slices.Collect(slices.Chunk(ready, nodeConcurrency)), missing)
}

// explainFailure returns the error for a request for which no node has released anything.
func (lr *leaseReclaimer) explainFailure(requested []netip.Addr) error {
	for _, addr := range requested {
		if workload := lr.usedBy[addr]; workload != "" {
			return errAddressInUse(lr.network, addr, workload)
		}
	}
	if len(lr.unreachable)+len(requested) == 0 && lr.leases.state.View().HasFences(lr.network.ID) {
		return overlay.Errorf(overlay.Exhausted,
			"%w; the addresses of removed nodes are freed once every other node of the network has confirmed the removal", lr.cause)
	}
	if len(lr.unreachable) == 0 {
		return lr.cause
	}

	slices.Sort(lr.unreachable)
	names := strings.Join(lr.unreachable, ", ")
	if len(requested) > 0 {
		return overlay.Errorf(overlay.Exists,
			"%w; node %s is unreachable: wait for it, or run `heddle node rm %s` if it is gone",
			lr.cause, names, lr.unreachable[0])
	}
	if len(lr.unreachable) > 1 {
		return overlay.Errorf(overlay.Exhausted,
			"network %s has no free addresses, and %d nodes that hold some are unreachable (%s); list them with `heddle node ls --filter status!=ready` and remove all that are gone with `heddle node rm`, or add a subnet with `heddle network update %[1]s --subnet CIDR`",
			lr.network.Name, len(lr.unreachable), overlay.Several(lr.unreachable))
	}
	return overlay.Errorf(overlay.Exhausted,
		"network %s has no free addresses, and node %s, which holds some, is unreachable; wait for it, run `heddle node rm %s` if it is gone, or add a subnet with `heddle network update %s --subnet CIDR`",
		lr.network.Name, names, lr.unreachable[0], lr.network.Name)
}

func errAddressInUse(n overlay.Network, addr netip.Addr, workload string) error {
	err := overlay.Errorf(overlay.Exists,
		"address %s of network %s is in use by %s; detach that workload or use another address", addr, n.Name, workload)
	subnet, _ := n.SubnetOf(addr)
	if !subnet.Range.Contains(addr) || !isSplitWithDocker(n, subnet) {
		return err
	}
	return overlay.Errorf(overlay.Exists,
		"%w; if Docker chose the address, it has used up its half of subnet %s, so recreate the network with `ipam: {driver: heddle}` in Compose or `--ipam-driver heddle`",
		err, subnet.Prefix)
}

// candidates returns the other nodes that hold any of addrs, or any addresses if addrs is empty.
// Nodes with the most idle addresses come first.
func (lr *leaseReclaimer) candidates(requester overlay.NodeID, addrs []netip.Addr) []overlay.NodeID {
	idle := map[overlay.NodeID]int{}
	for id, signed := range lr.leases.state.View().Leases(lr.network.ID) {
		if id == requester || !lr.canRelease(id) {
			continue
		}
		var lease overlay.Lease
		if signed.Decode(overlay.DomainLease, &lease) != nil || len(lease.Grants) == 0 {
			continue
		}
		if len(addrs) == 0 || grantsAny(lease, addrs) {
			idle[id] = leaseSize(lease)
		}
	}

	for _, claim := range lr.leases.Observer.Claims(lr.network.ID) {
		if _, isCandidate := idle[claim.Record.Owner]; isCandidate {
			idle[claim.Record.Owner]--
		}
	}

	return slices.SortedFunc(maps.Keys(idle), func(a, b overlay.NodeID) int {
		return cmp.Or(cmp.Compare(idle[b], idle[a]), cmp.Compare(a, b))
	})
}

// canRelease reports whether a node's version can release addresses, or is not known.
func (lr *leaseReclaimer) canRelease(node overlay.NodeID) bool {
	record, ok := lr.leases.Observer.Record(node)
	return !ok || record.Hello.Reads[string(overlay.DomainRelease)].Has(1)
}

func grantsAny(lease overlay.Lease, addrs []netip.Addr) bool {
	return slices.ContainsFunc(addrs, func(a netip.Addr) bool {
		_, ok := lease.Granted(a)
		return ok
	})
}

// leaseSize returns the number of addresses in a lease's first address family.
func leaseSize(lease overlay.Lease) (size int) {
	for _, g := range lease.Grants {
		if g.First.BitLen() == lease.Grants[0].First.BitLen() {
			addrs := ipam.Range{First: g.First, Last: g.Last}
			size += int(min(addrs.Len(), math.MaxInt32))
		}
	}
	return size
}

// reclaimFrom asks one node to release addresses, within askCtx, and commits the release.
func (lr *leaseReclaimer) reclaimFrom(ctx, askCtx context.Context, id overlay.NodeID, request overlay.ReleaseRequest) {
	ls := lr.leases
	name := ls.state.View().Nodes[id].Name

	if askCtx.Err() != nil && ls.isReady(id) {
		return
	}

	nodeCtx, cancel := context.WithTimeout(askCtx, ls.forNodes(nodeTimeout))
	defer cancel()
	reply, err := ls.nodeClient.Of(id).Release(nodeCtx, request)
	if err == nil && reply.Release != nil {
		cmd := state.ReleaseAddresses{Release: *reply.Release, Now: ls.Now().Unix()}
		_, err = propose[state.GrantResult](ctx, ls.consensus, fmt.Sprint("release ", id.Short(), lr.attempt), cmd)
	}

	lr.mu.Lock()
	defer lr.mu.Unlock()
	if err != nil {
		ls.Log.Warn("failed to reclaim addresses from a node", "node", name, "network", lr.network.Name, "err", err)
		lr.unreachable = append(lr.unreachable, name)
		return
	}

	if reply.Release != nil {
		lr.freed.Store(true)
	}
	for addr, workload := range reply.InUse {
		lr.usedBy[addr] = workload + " on node " + name
	}
}
