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

// listenPoints returns the networks and shared addresses for which the node must watch ARP and
// neighbor discovery.
func (st *state) listenPoints() sharedip.ListenPoints {
	out := sharedip.ListenPoints{}
	for _, e := range st.endpoints {
		n := st.network(e.Network)
		allowed := e.Allow.Within(n.def.Allow).Addresses
		if len(allowed) == 0 || n.def.Driver != overlay.DriverOverlay ||
			e.state == overlay.EndpointLost || st.isTornDown(n) {
			continue
		}
		point, known := out[e.Network]
		if !known {
			point = datapath.ListenPoint{
				NS:   datapath.Namespace{Name: n.def.NamespaceName()}.NS(),
				Link: plan.BridgeName, MAC: plan.GatewayMAC,
			}
			for _, s := range n.def.Subnets {
				point.From = append(point.From, s.Gateway)
			}
		}
		for _, ip := range allowed {
			if !slices.Contains(point.Addrs, ip) {
				point.Addrs = append(point.Addrs, ip)
			}
		}
		slices.SortFunc(point.Addrs, netip.Addr.Compare)
		out[e.Network] = point
	}
	return out
}

// takeOver applies announcements of shared addresses, waiting for endpoints that are busy.
func (a *Agent) takeOver(ctx context.Context, id overlay.NetworkID, announcements sharedip.Announcements) {
	for {
		var busy chan struct{}
		if a.do(ctx, func(st *state) { busy = st.takeOver(id, announcements) }) != nil || busy == nil {
			return
		}
		if await(ctx, busy, "a pending operation on a workload") != nil {
			return
		}
	}
}

// takeOver republishes the local endpoints whose shared addresses change because of the
// announcements. If one of them is busy, it does nothing and returns the channel to wait on.
func (st *state) takeOver(id overlay.NetworkID, announcements sharedip.Announcements) (busy chan struct{}) {
	n := st.network(id)
	var local []plan.Endpoint
	for _, e := range st.endpoints {
		if e.Network == id && e.state != overlay.EndpointLost {
			local = append(local, e.planned())
		}
	}
	taken := announcements.Taken(n.def, local, st.remoteClaims(n), time.Now())
	for id := range taken {
		if busy := st.endpoints[id].changing; busy != nil {
			return busy
		}
	}
	for id, addrs := range taken {
		e := st.endpoints[id]
		e.SharedIPs = addrs
		st.republishEndpoint(e)
	}
	return nil
}
