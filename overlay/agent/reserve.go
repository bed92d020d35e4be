package agent

import (
	"context"
	"net/netip"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/admission"
	"github.com/heddle-net/heddle/overlay/agent/leases"
)

// Reserve sets aside an address for a workload that will be attached later: requested if it is
// valid, or else any address of the family. Reservations do not survive a daemon restart.
func (a *Agent) Reserve(
	ctx context.Context, id overlay.NetworkID, v4 bool, requested netip.Addr,
) (ip netip.Addr, err error) {
	for tries := 1; ; tries++ {
		ip, segment, err := a.reserve(ctx, id, v4, requested)
		if err != nil || requested.IsValid() || segment == "" || tries == maxAddressTries {
			return ip, err // a requested address is checked when it is used
		}

		err = a.Datapath.CheckAddressConflict(segment, ip)
		if conflict := a.leases.noteAddressConflict(ctx, id, []netip.Addr{ip}, err); !conflict {
			return ip, nil
		}
		if err := a.Unreserve(ctx, id, ip); err != nil {
			return ip, err
		}
	}
}

// reserve is like Reserve but does not probe the segment for other users of the address. It returns
// the parent interface to probe, if any.
func (a *Agent) reserve(
	ctx context.Context, id overlay.NetworkID, v4 bool, requested netip.Addr,
) (ip netip.Addr, segment string, err error) {
	r := overlay.AttachRequest{Network: string(id)}
	if requested.IsValid() && v4 {
		r.IP = requested
	} else if requested.IsValid() {
		r.IP6 = requested
	}
	if _, err := a.leases.enter(ctx, r); err != nil {
		return ip, "", err
	}

	err = a.leases.withAddresses(ctx, id, r, func(st *state) error {
		n := st.network(id)
		if n.def.ID == "" {
			return overlay.Errorf(overlay.NotFound, "network %s has been removed", id.Short())
		}
		if err := admission.CheckAvailability(st.self(), n.def); err != nil {
			return err
		}

		if requested.IsValid() { // an explicit request takes precedence over a lost endpoint
			st.reclaimRequested(n, "", []netip.Addr{requested})
		}
		err := st.withReclaim(n, func(used leases.Used) (err error) {
			ip, err = n.addrs.Reserve(n.def, v4, requested, used, time.Now())
			return err
		})
		if err != nil {
			return err
		}

		if n.def.IsOnHostSegment() && !n.def.IsReachedByRoutes() {
			segment = n.def.Parent()
		}
		st.refillLease(n)
		return nil
	})
	return ip, segment, err
}

// Reuse reserves an address that a workload had before, and reports whether it was still free. Unlike
// Reserve, it takes nothing from a lost endpoint or another node, and does not wait for a manager
// when the lease can supply another address.
func (a *Agent) Reuse(ctx context.Context, id overlay.NetworkID, ip netip.Addr) (bool, error) {
	var mayBeFree bool
	err := a.do(ctx, func(st *state) {
		n := st.networks[id]
		hasNoSpares := n == nil || n.def.ID == "" || n.def.HasRemoteIPAM()
		mayBeFree = hasNoSpares || n.addrs.IsIdle(ip, st.endpoints.usedAddrs(id), time.Now())
	})
	if err != nil || !mayBeFree {
		return false, err
	}

	_, segment, err := a.reserve(ctx, id, ip.Is4(), ip)
	if kind := overlay.KindOf(err); kind == overlay.Denied || kind == overlay.Unavailable {
		return false, err // any other address would fail too
	}
	if err != nil {
		return false, ctx.Err()
	}

	if segment != "" {
		err := a.Datapath.CheckAddressConflict(segment, ip)
		if conflict := a.leases.noteAddressConflict(ctx, id, []netip.Addr{ip}, err); conflict {
			return false, a.Unreserve(ctx, id, ip)
		}
	}
	return true, nil
}

// Unreserve cancels a reservation. It has no effect on an endpoint that uses the address. The address
// stays in the lease for a while, because a stopped container may start again.
func (a *Agent) Unreserve(ctx context.Context, id overlay.NetworkID, ip netip.Addr) error {
	return a.do(ctx, func(st *state) {
		n := st.networks[id]
		if n == nil {
			return
		}
		if n.addrs.Unreserve(ip) {
			n.addrs.MarkReleased([]netip.Addr{ip})
		}
		n.addrs.Retain(ip, time.Now())
	})
}
