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
	addrs   []netip.Addr
	current bool // addrs was read within hostAddrsInterval, and the next read is scheduled
}

// hostAddrs returns the value of plan.View.HostAddrs.
func (st *state) hostAddrs() []netip.Addr {
	if !st.hasPolicy() {
		return nil
	}
	if !st.planner.host.current {
		st.readHostAddrs()
	}

	all := slices.Concat(st.planner.host.addrs, st.planner.nodes.unheardAddrs)
	for _, floating := range st.Cluster.State().Floating {
		all = append(all, floating.Address)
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

	cache := &st.planner.host
	addrs, err := st.HostAddrs()
	if err != nil {
		st.Log.Debug("failed to list the host's addresses", "err", err)
		addrs = cache.addrs
	}
	changed = !slices.Equal(addrs, cache.addrs)
	cache.addrs = addrs
	cache.current = true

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
