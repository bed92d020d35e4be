package agent

import (
	"context"
	"time"

	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/access"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/plan"
	"github.com/heddle-net/heddle/overlay/plugin"
	"github.com/heddle-net/heddle/overlay/services"
)

// Resolver is the DNS server for workloads.
type Resolver interface {
	// SetTable sets the table to answer queries from. It does not block.
	SetTable(*zone.Table)
	// SyncSockets opens and closes DNS sockets to match the latest table. When it returns, every network
	// that exists in the kernel is served. It reports whether it must be called again
	// periodically, to check the sockets or to retry a failure.
	SyncSockets() (again bool)
}

// resolverSyncInterval bounds how long a missing DNS socket goes unnoticed.
const resolverSyncInterval = time.Second

// updateNames rebuilds the DNS table from a view.
func (st *state) updateNames(v plan.View) {
	input := st.nameInput()
	for i := range input.Local {
		e := &input.Local[i]
		e.NIC.MTU = v.Networks[e.Network].MTU
	}

	input.Networks = make([]zone.Network, 0, len(v.Networks))
	for _, n := range v.Networks {
		if n.HasNoLinks() || n.HasPluginDriver() {
			continue // these networks have no DNS server
		}
		input.Networks = append(input.Networks, zone.Network{
			Network:   n.Network,
			Claims:    n.Remote,
			Services:  n.Services,
			Fetching:  n.Missing.Fetching,
			Unreached: st.unreachedIn(n.Network),
			Impaired:  services.ImpairedIn(n.Network, st.dataPaths()),
		})
	}

	st.planner.table = st.planner.table.Next(input)
	st.Resolver.SetTable(st.planner.table)
	st.tableChanged.Send()
	st.tableSet.send()
}

// nameInput returns the local endpoints, and the nodes whose endpoints DNS avoids.
func (st *state) nameInput() zone.Input {
	input := zone.Input{
		Self:      st.Self,
		Excluded:  st.nodes().drained,
		Suspended: map[overlay.NodeID]bool{},
	}
	for id := range st.Peers.Suspended() {
		input.Suspended[id] = true
	}

	input.Local = make([]zone.Endpoint, 0, len(st.endpoints))
	for _, e := range st.endpoints.sorted() { // so that the resolver can compare tables
		if st.isPlanned(e) {
			entry := e.nameEntry()
			entry.Observed = st.observed[e.Namespace]
			entry.Tags = st.effectiveTags(e, st.network(e.Network))
			entry.IgnoredTags = access.IgnoredTags(e.Tags, entry.Tags)
			if e.start != nil {
				entry.Start, entry.AwaitsPeers = e.start, st.hasReachablePeer(e, input.Suspended)
			}
			input.Local = append(input.Local, entry)
		}
	}
	return input
}

// nameEntry returns the endpoint's DNS entry. Its names resolve from when it is ready until it
// starts draining.
func (e *endpoint) nameEntry() zone.Endpoint {
	entry := zone.Endpoint{
		ID:          e.ID,
		Network:     e.Network,
		Workload:    e.Workload,
		IPs:         e.IPs,
		Aliases:     e.allAliases(),
		Namespace:   e.Namespace,
		ManagedNS:   e.ManagedNS,
		EngineOwned: e.AddressesNotKept,
		Podman:      plugin.IsNetavark(e.Labels),
		Host:        e.Host,
		Labels:      e.Labels,
		Health:      e.Health,
		Device:      e.isDevice(),
		Priority:    e.Priority,
		Published:   e.state == overlay.EndpointReady && !overlay.IsDetaching(e.Health),
		NIC:         zone.NIC{Tap: e.Tap.Name, MAC: e.MAC},
	}
	entry.DNSServers = e.DNSServers.Effective()
	if e.dnsReport != nil {
		entry.DNSReport = e.dnsReport
	}
	if e.DNS {
		entry.HostDNSLink = e.IfName
	}
	return entry
}

// syncResolver keeps the resolver's sockets in sync with the networks.
func (a *Agent) syncResolver(ctx context.Context) {
	var tick <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-a.tableChanged:
		case <-tick:
		}

		tick = nil
		if again := a.Resolver.SyncSockets(); again {
			tick = wake.Tick(resolverSyncInterval)
		}
	}
}
