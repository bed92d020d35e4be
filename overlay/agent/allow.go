package agent

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/sharedip"
	"github.com/heddle-net/heddle/overlay/plan"
)

// allow replaces what an endpoint that stands is allowed, where a repeated attach names something,
// and says whether that is news.
func (e *endpoint) allow(to overlay.Allowance) bool {
	if to.IsZero() || e.Allow.Equal(to) || e.changing != nil {
		return false
	}
	e.Allow = to
	e.Taken = slices.DeleteFunc(slices.Clone(e.Taken), func(t overlay.Taken) bool {
		return !slices.Contains(to.Addresses, t.IP)
	})
	return true
}

// listenAt is where to listen for who has addresses that workloads here are allowed.
func (st *state) listenAt() sharedip.Wanted {
	out := sharedip.Wanted{}
	for _, e := range st.endpoints {
		n := st.network(e.Network)
		mine := e.Allow.Within(n.def.Allow).Addresses
		if len(mine) == 0 || n.def.Driver != overlay.DriverOverlay ||
			e.state == overlay.EndpointLost || st.isTornDown(n) {
			continue
		}
		at, known := out[e.Network]
		if !known {
			at = datapath.ListenPoint{
				NS:   datapath.Namespace{Name: n.def.NamespaceName()}.NS(),
				Link: plan.BridgeName, MAC: plan.GatewayMAC,
			}
			for _, s := range n.def.Subnets {
				at.From = append(at.From, s.Gateway)
			}
		}
		for _, ip := range mine {
			if !slices.Contains(at.Addrs, ip) {
				at.Addrs = append(at.Addrs, ip)
			}
		}
		slices.SortFunc(at.Addrs, netip.Addr.Compare)
		out[e.Network] = at
	}
	return out
}

// takeOver takes in what workloads of a network have said of addresses that they are allowed.
func (a *Agent) takeOver(ctx context.Context, id overlay.NetworkID, said sharedip.Said) {
	for {
		var busy chan struct{}
		if a.do(ctx, func(st *state) { busy = st.takeOver(id, said) }) != nil || busy == nil {
			return
		}
		if await(ctx, busy, "what is under way with a workload") != nil {
			return
		}
	}
}

// takeOver states those of this node's endpoints anew whose addresses change by what was said. It
// returns the end of what is under way with one of them, and has done nothing then.
func (st *state) takeOver(id overlay.NetworkID, said sharedip.Said) (busy chan struct{}) {
	n := st.network(id)
	var local []plan.Endpoint
	for _, e := range st.endpoints {
		if e.Network == id && e.state != overlay.EndpointLost {
			local = append(local, e.planned())
		}
	}
	taken := said.Taken(n.def, local, remoteClaims(st.Peers, n), time.Now())
	for id := range taken {
		if busy := st.endpoints[id].changing; busy != nil {
			return busy
		}
	}
	for id, now := range taken {
		e := st.endpoints[id]
		e.Taken = now
		st.restateEndpoint(e)
	}
	return nil
}
