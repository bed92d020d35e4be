package agent

import (
	"context"
	"errors"
	"net/netip"
	"sync"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/internal/lasting"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/leases"
)

const (
	// maxAddressTries limits how many addresses an attach tries when other machines on the segment
	// already use them.
	maxAddressTries = 20
	maxLeaseTries   = 3 // how often an attach requests addresses before it reports a full network
)

// leaseClient requests addresses from the managers and releases idle ones.
//
// If a network uses an IPAM plugin, the lease has no spare addresses. An address is requested when
// a workload needs it, and released when it is neither in use nor kept for a lost endpoint.
type leaseClient struct {
	*loop
	releasing sync.Mutex // serializes changes to the released addresses
}

// enter returns the ID of the request's network. On first use it obtains a lease and starts
// fetching the participants' records; afterwards it makes no remote calls.
func (l *leaseClient) enter(
	ctx context.Context, r overlay.AttachRequest,
) (overlay.NetworkID, error) {
	var id overlay.NetworkID
	err := l.do(ctx, func(st *state) {
		if n := st.findNetwork(r.Network); n != nil {
			id = n.def.ID
		}
	})
	if err != nil || id != "" {
		return id, err
	}

	grant, err := l.Control.Grant(ctx, r.Network, 0, requestedAddrs(r), r.MAC)
	if err != nil {
		return "", err
	}

	// Wait for the network's services, which the workload may look up at once and which determine its
	// health checks, and for the node labels on which the grant was based.
	l.Control.AwaitNetwork(ctx, grant.Network.ID)

	err = l.do(ctx, func(st *state) {
		id = st.updateNetwork(grant).def.ID
		st.applyClusterState()
	})
	return id, err
}

// withAddresses runs step in the loop. If step fails because the lease lacks an address, it requests
// more addresses and retries.
func (l *leaseClient) withAddresses(
	ctx context.Context, id overlay.NetworkID, r overlay.AttachRequest, step func(*state) error,
) error {
	if err := l.awaitDeadEndpoints(ctx, id); err != nil {
		return err
	}
	defer l.lockIPAM(id)()

	for range maxLeaseTries {
		var refill chan struct{}
		err := l.try(ctx, func(st *state) error {
			err := step(st)
			refill = st.network(id).refill
			return err
		})

		switch {
		case errors.Is(err, leases.ErrNotLeased):
			err = l.request(ctx, id, 0, requestedAddrs(r), r.MAC)
		case errors.Is(err, leases.ErrFull) && refill != nil:
			err = l.await(ctx, refill, "a manager") // the refill may provide an address
		case errors.Is(err, leases.ErrFull):
			err = l.request(ctx, id, 1, nil, r.MAC)
		default:
			return err
		}
		if err != nil {
			return err
		}
	}

	return overlay.Errorf(overlay.Exhausted,
		"network %s has no free address for this node; add a subnet with `heddle network update %s --subnet CIDR`, or detach a workload",
		r.Network, r.Network)
}

// request asks the managers for want more addresses, or for addrs.
func (l *leaseClient) request(
	ctx context.Context, id overlay.NetworkID, want int, addrs []netip.Addr, mac overlay.MAC,
) error {
	grant, err := l.Control.Grant(ctx, string(id), want, addrs, mac)
	if err != nil {
		return err
	}
	return l.do(ctx, func(st *state) { st.updateNetwork(grant) })
}

// release marks the addresses that choose selects as released; choose runs in the loop. It returns
// a signed statement of all released addresses, or nil if there are none.
func (l *leaseClient) release(
	ctx context.Context, id overlay.NetworkID, choose func(*state, *network) []overlay.GrantedRange,
) (*overlay.Signed, error) {
	l.releasing.Lock()
	defer l.releasing.Unlock()

	var before, released []overlay.GrantedRange
	var statement overlay.Release
	var change Change
	err := l.do(ctx, func(st *state) {
		n, ok := st.networks[id]
		if !ok {
			return
		}

		before = n.addrs.Released()
		n.addrs.Release(choose(st, n))
		released = n.addrs.Released()

		change = n.change()
		change.Released = &released
		change.Refusable = true
		statement = overlay.Release{
			V:       1,
			Place:   st.Cluster.State().Place,
			Network: id,
			Node:    st.Self,
			Grants:  released,
		}
	})
	if err != nil || len(released) == 0 {
		return nil, err
	}

	signed, err := overlay.Sign(overlay.DomainRelease, l.Key, statement)
	if err == nil {
		err = l.save(change)
	}
	if err != nil { // the release was never sent, so keep the addresses
		_ = l.do(context.Background(), func(st *state) { st.network(id).addrs.SetReleased(before) })
		return nil, err
	}
	return &signed, nil
}

// shrink reduces a lease to the addresses in use plus a reserve.
func (l *leaseClient) shrink(ctx context.Context, id overlay.NetworkID) error {
	defer l.lockIPAM(id)()
	if err := l.forgetReleased(ctx, id); err != nil {
		return err
	}

	signed, err := l.release(ctx, id, func(st *state, n *network) []overlay.GrantedRange {
		return n.addrs.Surplus(n.def, st.endpoints.usedAddrs(id), time.Now())
	})
	if err != nil || signed == nil {
		return err
	}

	grant, err := l.Control.Release(ctx, *signed)
	if err != nil {
		return err
	}
	if err := l.do(ctx, func(st *state) { st.updateNetwork(grant) }); err != nil {
		return err
	}
	return l.forgetReleased(ctx, id)
}

// forgetReleased forgets released addresses once they have left the lease. The lease and the list
// of released addresses are saved atomically.
func (l *leaseClient) forgetReleased(ctx context.Context, id overlay.NetworkID) error {
	l.releasing.Lock()
	defer l.releasing.Unlock()

	var change Change
	err := l.do(ctx, func(st *state) {
		n, ok := st.networks[id]
		if !ok {
			return
		}
		if pending, shrunk := n.addrs.PendingRelease(); shrunk {
			change = n.change()
			change.Grant = new(n.networkLeases())
			change.Released = &pending
			change.Refusable = true
		}
	})
	if err != nil || change.Grant == nil {
		return err
	}

	if err := l.save(change); err != nil {
		return err
	}
	return l.do(ctx, func(st *state) {
		n := st.network(id)
		n.addrs.SetReleased(*change.Released)
		n.savedRevision = max(n.savedRevision, change.Grant.Revision)
	})
}

// lockIPAM serializes address requests and releases in a network that uses an IPAM plugin, until
// unlock is called. Otherwise an address requested for an attach could be released as idle before it
// is assigned.
func (l *leaseClient) lockIPAM(id overlay.NetworkID) (unlock func()) {
	if n := l.pluginIPAMNetwork(id); n != nil {
		n.ipamMu.Lock()
		return n.ipamMu.Unlock
	}
	return func() {}
}

// pluginIPAMNetwork returns the network if it uses an IPAM plugin, or else nil.
func (l *leaseClient) pluginIPAMNetwork(id overlay.NetworkID) (found *network) {
	_ = l.do(context.Background(), func(st *state) {
		if n := st.networks[id]; n != nil && n.def.HasRemoteIPAM() {
			found = n
		}
	})
	return found
}

// releaseIdle immediately releases the idle addresses of a network that uses an IPAM plugin.
// maintainLeases retries on failure.
func (l *leaseClient) releaseIdle(ctx context.Context, id overlay.NetworkID) {
	if l.pluginIPAMNetwork(id) == nil {
		return
	}
	if err := l.shrink(context.WithoutCancel(ctx), id); err != nil {
		l.Log.Warn("failed to release idle addresses; retrying", "network", id, "err", err)
	}
}

// chooseMAC returns the requested MAC address. If there is none and the network uses an IPAM
// plugin, it picks one now, because the plugin may need it with the first address request.
// Otherwise it returns zero.
func (l *leaseClient) chooseMAC(id overlay.NetworkID, r overlay.AttachRequest) (mac overlay.MAC) {
	if !r.MAC.IsZero() {
		return r.MAC
	}

	_ = l.do(context.Background(), func(st *state) {
		if n := st.networks[id]; n == nil || !n.def.HasRemoteIPAM() || n.def.HasNoMACs() {
			return
		}

		mac = st.newMAC()
		for _, e := range st.endpoints {
			if e.Network == id && e.Workload == r.Name {
				mac = e.MAC
			}
		}
	})
	return mac
}

// noteAddressConflict reports whether err means that another machine on the segment uses one of ips.
// If so, it marks them to be avoided.
func (l *leaseClient) noteAddressConflict(
	ctx context.Context, id overlay.NetworkID, ips []netip.Addr, err error,
) bool {
	if datapath.FaultOf(err) != datapath.Claimed {
		return false
	}
	note := func(st *state) { st.network(id).addrs.NoteForeign(ips, time.Now()) }
	return l.do(ctx, note) == nil
}

// withReclaim runs a step that needs an address. While the lease is full, it drops lost endpoints
// one at a time to free theirs.
func (st *state) withReclaim(n *network, step func(leases.Used) error) error {
	for {
		used := st.endpoints.usedAddrs(n.def.ID)
		st.addSegmentAddresses(n, used)
		err := step(used)
		if !errors.Is(err, leases.ErrFull) || n.def.HasRemoteIPAM() {
			return err
		}

		if dropped := st.reclaimLostAddresses(n, 1, nil); !dropped {
			return err
		}
	}
}

// addSegmentAddresses adds to used the addresses that local workloads have in other networks on the
// same parent interface. Addresses must be unique on a segment, and probing from the parent does
// not detect its own subinterfaces.
func (st *state) addSegmentAddresses(n *network, used leases.Used) {
	if !n.def.IsOnHostSegment() || n.def.Parent() == "" {
		return
	}

	for _, e := range st.endpoints {
		other := st.network(e.Network)
		if other == n || !onSameSegment(n.def, other.def) {
			continue
		}
		for _, ip := range e.IPs {
			used[ip] = e.Workload + " in network " + other.def.Name
		}
	}
}

// refillLease requests more addresses in the background if the lease is low, and repeats as long as
// the lease grows. If no manager is reachable, maintainLeases retries.
func (st *state) refillLease(n *network) {
	if n.refill != nil || n.excluded || !n.addrs.IsLow(n.def, st.endpoints.usedAddrs(n.def.ID)) {
		return
	}

	done := make(chan struct{})
	n.refill = done
	id := n.def.ID
	oldSize := n.addrs.Size()
	warned := n.refillFailed

	st.spawn(func(a *Agent) {
		grant, err := a.Control.Refill(a.runCtx, id)
		if err == nil {
			err = a.do(a.runCtx, func(st *state) { st.updateNetwork(grant) })
		}
		failed := err != nil && a.runCtx.Err() == nil && overlay.KindOf(err) != overlay.Exhausted
		if failed {
			lasting.WarnIf(!warned, a.Log, maintenanceInterval, "failed to refill lease; retrying", "network", id, "err", err)
		}

		_ = a.do(context.Background(), func(st *state) {
			n.refill = nil
			n.refillFailed = overlay.KindOf(err) == overlay.Unavailable
			if n.addrs.Size() > oldSize {
				st.refillLease(n)
			}
		})
		close(done)
	})
}
