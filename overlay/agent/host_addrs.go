package agent

import (
	"net/netip"
	"slices"
	"time"
)

// hostAddrsInterval is how often the host's addresses are read while a network has a policy.
const hostAddrsInterval = 5 * time.Second

// hostAddrs caches the host's own addresses, which a policy must not take for outside ones.
type hostAddrs struct {
	own     []netip.Addr
	current bool // own was read within hostAddrsInterval, and the next read is scheduled
}

// hostAddrs returns the value of plan.View.HostAddrs.
func (st *state) hostAddrs() []netip.Addr {
	if !st.hasPolicy() {
		return nil
	}
	if !st.planner.host.current {
		st.readHostAddrs()
	}
	all := slices.Clone(st.planner.host.own)
	for _, f := range st.Cluster.State().Floating {
		all = append(all, f.Address)
	}
	return all
}

func (st *state) hasPolicy() bool {
	for _, n := range st.networks {
		if n.def.Policy != nil {
			return true
		}
	}
	return false
}

// readHostAddrs updates the cache, reports whether it changed, and schedules the next read.
func (st *state) readHostAddrs() (changed bool) {
	if st.HostAddrs == nil {
		return false
	}
	h := &st.planner.host
	own, err := st.HostAddrs()
	if err != nil {
		st.Log.Debug("failed to list the host's addresses", "err", err)
		own = h.own
	}
	changed, h.own, h.current = !slices.Equal(own, h.own), own, true
	st.spawn(func(a *Agent) {
		select {
		case <-time.After(hostAddrsInterval):
			_ = a.do(a.runCtx, (*state).refreshHostAddrs)
		case <-a.runCtx.Done():
		}
	})
	return changed
}

func (st *state) refreshHostAddrs() {
	st.planner.host.current = false
	if st.hasPolicy() && st.readHostAddrs() {
		st.replan()
	}
}
