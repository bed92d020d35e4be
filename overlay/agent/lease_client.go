package agent

import (
	"context"
	"errors"
	"net/netip"
	"sync"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/leases"
)

const (
	// addresses that one attach tries on a segment where others have some
	claimedTries = 20
	enterMost    = 10 * time.Second // between two requests to enter a network
)

// leaseClient asks the managers for addresses, and gives back what idles.
//
// Where a plugin's IPAM driver lends a network its addresses, the lease has those that are in
// use, or kept for a name. An address is asked for when a workload needs it, and given back
// when none has it.
type leaseClient struct {
	*loop
	releasing sync.Mutex // one change of what is given back at a time
}

// enter finds the network of a request. The first time, it takes a lease and fetches what
// the participants know; later it asks nobody.
func (l *leaseClient) enter(
	ctx context.Context, r overlay.AttachRequest,
) (overlay.NetworkID, error) {
	var id overlay.NetworkID
	if err := l.do(ctx, func(st *state) {
		if n := st.findNetwork(r.Network); n != nil {
			id = n.def.ID
		}
	}); err != nil {
		return "", err
	}
	if id == "" {
		g, err := l.Control.Grant(ctx, r.Network, 0, named(r), r.MAC)
		if err != nil {
			return "", err
		}
		// what it is behind says how its health is found out
		if r.Service != "" || len(r.Labels) > 0 {
			l.Control.Hear(ctx, g.Network.ID)
		}
		if err := l.do(ctx, func(st *state) {
			id = st.updateNetwork(g).def.ID
			st.applyFacts()
		}); err != nil {
			return "", err
		}
	}
	return id, nil
}

// with repeats a step in the loop while the lease has no address for it, and asks for more
// between.
func (l *leaseClient) with(
	ctx context.Context, id overlay.NetworkID, r overlay.AttachRequest, step func(*state) error,
) error {
	if err := l.awaitDeadEndpoints(ctx, id); err != nil {
		return err
	}
	defer l.lock(id)()
	for range 3 {
		var refill chan struct{}
		var err error
		if e := l.do(ctx, func(st *state) {
			err = step(st)
			refill = st.network(id).refill
		}); e != nil {
			return e
		}
		switch {
		case errors.Is(err, leases.ErrNotLeased):
			err = l.request(ctx, id, 0, named(r), r.MAC)
		case errors.Is(err, leases.ErrFull) && refill != nil:
			err = await(ctx, refill, "a manager") // it may bring what this request needs
		case errors.Is(err, leases.ErrFull):
			err = l.request(ctx, id, 1, nil, r.MAC)
		default:
			return err
		}
		if err != nil {
			return err
		}
	}
	return overlay.Errorf(overlay.Exhausted, "network %s has no address left for this node; add a subnet with `heddle network update %s --subnet CIDR`, or detach something",
		r.Network, r.Network)
}

// request asks for further addresses of a network, or for the ones named.
func (l *leaseClient) request(
	ctx context.Context, id overlay.NetworkID, want int, addrs []netip.Addr, mac overlay.MAC,
) error {
	g, err := l.Control.Grant(ctx, string(id), want, addrs, mac)
	if err != nil {
		return err
	}
	return l.do(ctx, func(st *state) { st.updateNetwork(g) })
}

// release gives back what choose picks, in the loop, and signs the release of all that was
// given back. Nil when that is nothing.
func (l *leaseClient) release(
	ctx context.Context, id overlay.NetworkID, choose func(*state, *network) []overlay.GrantedRange,
) (*overlay.Signed, error) {
	l.releasing.Lock()
	defer l.releasing.Unlock()
	var before, released []overlay.GrantedRange
	var statement overlay.Release
	var c Change
	err := l.do(ctx, func(st *state) {
		n, known := st.networks[id]
		if !known {
			return
		}
		before = n.held.Released()
		n.held.Release(choose(st, n))
		released = n.held.Released()
		c = n.change()
		c.Released = &released
		statement = overlay.Release{
			V: 1, Place: st.Facts.Facts().Place, Network: id, Node: st.Self,
			Grants: released,
		}
	})
	if err != nil || len(released) == 0 {
		return nil, err
	}
	s, err := overlay.Sign(overlay.DomainRelease, l.Key, statement)
	if err == nil {
		err = l.save(c)
	}
	if err != nil { // nobody has seen it: the addresses stay
		_ = l.do(context.Background(), func(st *state) { st.network(id).held.SetReleased(before) })
		return nil, err
	}
	return &s, nil
}

// shrink brings a lease back to what is in use and a reserve.
func (l *leaseClient) shrink(ctx context.Context, id overlay.NetworkID) error {
	defer l.lock(id)()
	if err := l.forgetReleased(ctx, id); err != nil {
		return err
	}
	if l.Facts.Facts().Level < 2 && l.lent(id) == nil {
		return nil // managers that take nothing back
	}
	s, err := l.release(ctx, id, func(st *state, n *network) []overlay.GrantedRange {
		return n.held.Surplus(n.def, st.endpoints.used(id))
	})
	if err != nil || s == nil {
		return err
	}
	g, err := l.Control.Release(ctx, *s)
	if err != nil {
		return err
	}
	if err := l.do(ctx, func(st *state) { st.updateNetwork(g) }); err != nil {
		return err
	}
	return l.forgetReleased(ctx, id)
}

// forgetReleased forgets what was given back once the lease does not have it any more: on the disk,
// both change at once.
func (l *leaseClient) forgetReleased(ctx context.Context, id overlay.NetworkID) error {
	l.releasing.Lock()
	defer l.releasing.Unlock()
	var c Change
	if err := l.do(ctx, func(st *state) {
		n, known := st.networks[id]
		if !known {
			return
		}
		if left, less := n.held.Unheard(); less {
			c = n.change()
			c.Grant, c.Released = &NetworkLeases{n.def, n.leases, n.revision}, &left
		}
	}); err != nil || c.Grant == nil {
		return err
	}
	if err := l.save(c); err != nil {
		return err
	}
	return l.do(ctx, func(st *state) {
		n := st.network(id)
		n.held.SetReleased(*c.Released)
		n.saved = max(n.saved, c.Grant.Revision)
	})
}

// lock keeps others from asking for such a network's addresses and from giving them back,
// until the answer is called: what an attach has asked for idles until it is placed.
func (l *leaseClient) lock(id overlay.NetworkID) (done func()) {
	if n := l.lent(id); n != nil {
		n.remoteIPAM.Lock()
		return n.remoteIPAM.Unlock
	}
	return func() {}
}

// lent is the network, if another lends its addresses.
func (l *leaseClient) lent(id overlay.NetworkID) (lent *network) {
	_ = l.do(context.Background(), func(st *state) {
		if n := st.networks[id]; n != nil && n.def.HasRemoteIPAM() {
			lent = n
		}
	})
	return lent
}

// returnIdle gives such a network's idle addresses back at once. What fails is tried
// again by tidy.
func (l *leaseClient) returnIdle(ctx context.Context, id overlay.NetworkID) {
	if l.lent(id) == nil {
		return
	}
	if err := l.shrink(context.WithoutCancel(ctx), id); err != nil {
		l.Log.Warn("give idle addresses back; trying again", "network", id, "err", err)
	}
}

// chooseMAC is the MAC that a workload gets in such a network, which its driver may want to know
// with the first request for an address; zero where that is open.
func (l *leaseClient) chooseMAC(id overlay.NetworkID, r overlay.AttachRequest) (mac overlay.MAC) {
	if !r.MAC.IsZero() {
		return r.MAC
	}
	_ = l.do(context.Background(), func(st *state) {
		if n := st.networks[id]; n == nil || !n.def.HasRemoteIPAM() || n.def.HasNoMACs() {
			return
		}
		mac = overlay.MACFrom(random[[6]byte](st.Random))
		for _, e := range st.endpoints {
			if e.Network == id && e.Workload == r.Name {
				mac = e.MAC
			}
		}
	})
	return mac
}

// noteForeign notes addresses of a network that were refused because a machine on the
// segment has one of them, and says whether they were.
func (l *leaseClient) noteForeign(
	ctx context.Context, id overlay.NetworkID, ips []netip.Addr, err error,
) bool {
	return datapath.FaultOf(err) == datapath.Claimed && l.do(ctx, func(st *state) {
		st.network(id).held.NoteForeign(ips, time.Now())
	}) == nil
}

// reclaiming takes a step that needs an address. While none is left, what is kept for a lost
// workload's name goes to who needs it now.
func (st *state) reclaiming(n *network, step func(leases.Used) error) error {
	for {
		used := st.endpoints.used(n.def.ID)
		st.addSegmentAddresses(n, used)
		err := step(used)
		if !errors.Is(err, leases.ErrFull) || n.def.HasRemoteIPAM() ||
			!st.reclaimLostAddresses(n, 1, nil) {
			return err
		}
	}
}

// enterIngress asks until this node takes part in a network, or need not any more.
func (l *leaseClient) enterIngress(
	ctx context.Context, id overlay.NetworkID, name string, n *network,
) {
	wait, told := syncFirst, false
	for {
		g, err := l.Control.Enter(ctx, id)
		if err != nil && ctx.Err() == nil && !told {
			told = true
			l.Log.Warn("enter the network of a service that is published on every node; trying again", "network", name, "err", err)
		}
		over := false
		if l.do(ctx, func(st *state) {
			if st.networks[id] != n {
				over = true
				return
			}
			if err == nil {
				st.updateNetwork(g)
			}
			if over = err == nil || !hasIngressService(st.Facts.Facts(), id); over {
				n.entering = false
				st.applyFacts()
				st.replan()
			}
		}) != nil || over {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(wait):
		}
		wait = min(2*wait, enterMost)
	}
}

// addSegmentAddresses adds to the addresses in use those that this node's workloads have by other
// networks on the same link: on a segment an address is one machine's, and a link does not hear
// what stands on it.
func (st *state) addSegmentAddresses(n *network, used leases.Used) {
	if !n.def.IsOnHostSegment() || n.def.Parent() == "" {
		return
	}
	for _, e := range st.endpoints {
		o := st.network(e.Network)
		if o == n || !o.def.IsOnHostSegment() || o.def.Parent() != n.def.Parent() {
			continue
		}
		for _, ip := range e.IPs {
			used[ip] = e.Workload + " in network " + o.def.Name
		}
	}
}
