package agent

import (
	"context"
	"net/netip"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

const tidyEvery = 20 * time.Second // between two looks at leases and records

// Release gives back addresses that idle, for managers that ask. They are out of use on the disk
// before the answer says so.
func (a *Agent) Release(
	ctx context.Context, r overlay.ReleaseRequest,
) (reply overlay.ReleaseReply, err error) {
	if r.Move != "" {
		if err := moveAway(ctx, a, r); err != nil {
			return reply, err
		}
	}
	if err := a.awaitDeadEndpoints(ctx, r.Network); err != nil {
		return reply, err
	}
	reply.InUse = map[netip.Addr]string{}
	reply.Release, err = a.leases.release(ctx, r.Network,
		func(st *state, n *network) (runs []overlay.GrantedRange) {
			lacking := n.held.Lacking(n.def, r.Want, st.endpoints.used(r.Network))
			st.reclaimLostAddresses(n, lacking, r.Addrs)
			runs, reply.InUse = n.held.Wanted(r, st.endpoints.used(r.Network))
			return runs
		})
	return reply, err
}

// tidyLeases gives back what idles in leases for long, and again what managers have not heard of,
// and asks for what could not be had while none answered. It drops tombstones.
func (a *Agent) tidyLeases(ctx context.Context) {
	every(ctx, tidyEvery, func() {
		var ids []overlay.NetworkID
		_ = a.do(ctx, func(st *state) {
			st.replan() // networks that linger no more
			for id, n := range st.networks {
				if n.def.ID != "" {
					for _, e := range st.endpoints.lost(id) {
						if time.Since(time.Unix(e.Lost, 0)) >= keepTime {
							st.dropLost(e)
						}
					}
					if n.unfilled {
						st.refillLease(n)
					}
					ids = append(ids, id)
				}
			}
		})
		for _, id := range ids {
			if err := a.leases.shrink(ctx, id); err != nil && ctx.Err() == nil {
				a.Log.Warn("give idle addresses back; trying again", "network", id, "err", err)
			}
			if err := a.records.compact(ctx, id); err != nil && ctx.Err() == nil {
				a.Log.Warn("drop what counts no more of this node's records; trying again",
					"network", id, "err", err)
			}
		}
	})
}

// Forgot returns without error when nothing in this node's kernel leads to a removed node any
// more. While it does not have what the others host, entries stay that nobody may want, among them
// such as lead there.
func (a *Agent) Forgot(ctx context.Context, node overlay.NodeID) error {
	var gen uint64
	knows, partial := false, ""
	if err := a.do(ctx, func(st *state) {
		if _, knows = st.Facts.Facts().Removals[node]; knows {
			v := st.planner.view(st)
			for _, n := range v.Networks {
				if n.Partial {
					partial = n.Name
				}
			}
			gen = st.replan()
		}
	}); err != nil {
		return err
	}
	switch {
	case !knows:
		return overlay.Errorf(overlay.Unavailable, "the removal of node %s has not come here yet",
			node.Short())
	case partial != "":
		return overlay.Errorf(overlay.Unavailable,
			"this node does not know yet what others host in network %s", partial)
	}
	return a.Datapath.Wait(ctx, gen)
}
