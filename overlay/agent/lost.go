package agent

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/probes"
	"github.com/heddle-net/heddle/overlay/event/journal"
)

const keepTime = 10 * time.Minute // for which a lost workload's addresses are kept for its name

// markLostAfterReboot finds out at a start what an earlier run of the kernel has taken with it. A
// namespace of that run may have left its number to another.
func (st *state) markLostAfterReboot() {
	for _, e := range st.endpoints {
		if e.state != overlay.EndpointLost && e.diedInReboot(st.Boot) && e.Leaving == 0 {
			st.markLost(e)
		}
	}
}

// watchNamespaces looks for endpoints whose namespace is gone or replaced.
func (a *Agent) watchNamespaces(ctx context.Context) {
	every(ctx, probes.NamespacesEvery, func() { a.noticeGone(ctx, "") })
}

// noticeGone looks once at the namespaces of a workload, or of all for "".
func (l *loop) noticeGone(ctx context.Context, workload string) {
	given := map[overlay.EndpointID]datapath.NS{}
	_ = l.do(ctx, func(st *state) {
		for id, e := range st.endpoints {
			if e.state == overlay.EndpointReady && e.hasGivenNamespace() && e.HostIfName == "" &&
				(workload == "" || e.Workload == workload) {
				given[id] = e.Namespace
			}
		}
	})
	if gone := probes.Missing(given, l.Datapath.Inode); len(gone) > 0 {
		_ = l.do(ctx, func(st *state) {
			for _, id := range gone {
				if e := st.endpoints[id]; e != nil && e.Namespace == given[id] {
					st.namespaceGone(e)
				}
			}
		})
	}
}

// namespaceGone takes in that the namespace of an endpoint is gone, unless something is under way
// with it.
func (st *state) namespaceGone(e *endpoint) {
	switch {
	case e.state != overlay.EndpointReady || e.changing != nil:
	case e.AddressesNotKept: // its engine could not tell, or has forgotten it
		st.Log.Info("the namespace of a container is gone; it is detached", "workload", e.Workload,
			"namespace", e.Namespace.Path, "addrs", e.IPs)
		st.later(func(a *Agent) { a.removeUntilDone(a.life, e) })
	default:
		st.markLost(e)
	}
}

// markLost takes an endpoint whose namespace is gone out of the others' tables and the kernel, and
// keeps its addresses for its name. Something else that the caller has begun with it is over.
func (st *state) markLost(e *endpoint) {
	st.Log.Warn("the namespace of a workload is gone; its addresses are kept for its name",
		"namespace", e.Namespace.Path, "for", keepTime, journal.Event(eventOf(st, e, "lost")))
	if e.changing == nil {
		e.beginChange()
	}
	e.state, e.Lost = overlay.EndpointLost, time.Now().Unix()
	e.Health, e.Since = "", 0
	st.health.Stop(e.ID)
	st.network(e.Network).linger = time.Now().Add(lingerTime)
	st.replan()
	s, err := st.sign(e, overlay.Record{Endpoint: e.ID, Workload: e.Workload, Deleted: true})
	if err != nil {
		st.Log.Error("state that a workload is gone", "endpoint", e.ID, "err", err)
		e.endChange()
		return
	}
	st.later(func(a *Agent) {
		if err := a.save(s.change); err != nil {
			a.Log.Error("keep a lost workload's row", "endpoint", s.Endpoint, "err", err)
		}
		if err := a.links.remove(a.life, e); err != nil {
			a.Log.Warn("a driver does not forget a workload that is gone", "workload", e.Workload,
				"err", err)
		}
		_ = a.do(context.Background(), func(st *state) { e.endChange() })
		if _, err := a.records.publish(a.life, s); err != nil {
			a.Log.Error("state that a workload is gone", "endpoint", s.Endpoint, "err", err)
		}
	})
}

// dropLost gives the addresses of a lost endpoint up. Its row goes off the disk with the next
// change of the network, whoever makes it: who takes the addresses is never there beside it.
func (st *state) dropLost(e *endpoint) {
	n := st.network(e.Network)
	delete(st.endpoints, e.ID)
	n.held.MarkReleased(e.IPs)
	n.undeleted = append(n.undeleted, e.ID)
	c := n.change()
	st.later(func(a *Agent) {
		if err := a.save(c); err != nil {
			a.Log.Error("forget a lost workload; it goes with the next change", "endpoint", e.ID,
				"err", err)
		}
	})
}

// reclaimLostAddresses forsakes lost endpoints whose addresses somebody needs: those named, or as
// many as want. It says whether there were any.
func (st *state) reclaimLostAddresses(n *network, want int, addrs []netip.Addr) (any bool) {
	for _, e := range st.endpoints.lost(n.def.ID) {
		named := slices.ContainsFunc(e.IPs, func(ip netip.Addr) bool {
			return slices.Contains(addrs, ip)
		})
		if named || want > 0 && len(addrs) == 0 {
			st.dropLost(e)
			want--
			any = true
		}
	}
	return any
}
