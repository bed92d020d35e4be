package agent

import (
	"context"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/sharedip"
	"github.com/heddle-net/heddle/overlay/plan"
)

// listenPoints returns the networks and shared addresses for which the node must watch ARP and
// neighbor discovery.
func (a *Agent) listenPoints(ctx context.Context) (points sharedip.ListenPoints, err error) {
	err = a.do(ctx, func(st *state) { points = st.listenPoints() })
	return points, err
}

func (st *state) listenPoints() sharedip.ListenPoints {
	points := sharedip.ListenPoints{}
	for _, e := range st.endpoints {
		n := st.network(e.Network)
		allowed := e.Allow.Within(n.def.Allow).Addresses
		if len(allowed) == 0 || n.def.Driver != overlay.DriverOverlay || !st.isPlanned(e) {
			continue
		}

		point, ok := points[e.Network]
		if !ok {
			point = newListenPoint(n.def)
		}
		for _, ip := range allowed {
			if !slices.Contains(point.Addrs, ip) {
				point.Addrs = append(point.Addrs, ip)
			}
		}
		slices.SortFunc(point.Addrs, netip.Addr.Compare)
		points[e.Network] = point
	}
	return points
}

// newListenPoint returns a listen point on the network's bridge, without any addresses to watch.
func newListenPoint(def overlay.Network) datapath.ListenPoint {
	point := datapath.ListenPoint{
		NS:   datapath.Namespace{Name: def.NamespaceName()}.NS(),
		Link: plan.BridgeName,
		MAC:  plan.GatewayMAC,
	}
	for _, subnet := range def.Subnets {
		point.From = append(point.From, subnet.Gateway)
	}
	return point
}

// applyAnnouncements applies announcements of shared addresses, waiting for endpoints that are busy. It
// returns the resulting owners.
func (a *Agent) applyAnnouncements(
	ctx context.Context, id overlay.NetworkID, announcements sharedip.Announcements,
) sharedip.Owners {
	var owners sharedip.Owners
	err := a.retryWhileBusy(ctx, "a pending operation on a workload", func(st *state) (chan struct{}, error) {
		busy := st.applyAnnouncements(id, announcements)
		n := st.network(id)
		owners = plan.AddressOwners(n.def, st.possibleOwners(id), st.remoteClaims(n))
		return busy, nil
	})
	if err != nil {
		return nil
	}
	return owners
}

// possibleOwners returns the local endpoints of a network that can own a shared address.
func (st *state) possibleOwners(id overlay.NetworkID) (local []plan.Endpoint) {
	for _, e := range st.endpoints {
		if e.Network == id && !e.isLost() {
			local = append(local, e.planned())
		}
	}
	return local
}

// applyAnnouncements republishes the local endpoints whose shared addresses change because of the
// announcements. If one of them is busy, it does nothing and returns the channel to wait on.
func (st *state) applyAnnouncements(
	id overlay.NetworkID, announcements sharedip.Announcements,
) (busy chan struct{}) {
	n := st.network(id)
	changes := announcements.Taken(n.def, st.possibleOwners(id), st.remoteClaims(n), &n.knownTurns)
	for endpointID := range changes {
		if busy := st.endpoints[endpointID].changing; busy != nil {
			return busy
		}
	}

	for endpointID, addrs := range changes {
		e := st.endpoints[endpointID]
		e.SharedIPs = addrs
		st.republishEndpoint(e)
	}
	return nil
}
