package agent

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin"
	"github.com/heddle-net/heddle/overlay/services/health"
)

// dnsReportTimeout is how long after an attach a container's external queries wait for Podman to
// report its --dns. Stub resolvers wait five seconds.
const dnsReportTimeout = 3 * time.Second

// dnsReport is the engine's first report of a new container's DNS servers.
type dnsReport struct {
	deadline time.Time
	arrived  chan struct{} // closed once servers is set
	servers  []netip.Addr
}

// expectDNSReport returns the report to wait for after a request, or nil if none will come.
func expectDNSReport(r overlay.AttachRequest) *dnsReport {
	if !plugin.IsNetavark(r.Labels) || r.ContainerHealth != health.ContainerUnknown {
		return nil
	}
	return &dnsReport{deadline: time.Now().Add(dnsReportTimeout), arrived: make(chan struct{})}
}

// Await implements zone.DNSReport.
func (r *dnsReport) Await() (servers []netip.Addr, arrived bool) {
	select {
	case <-r.arrived:
		return r.servers, true
	case <-time.After(time.Until(r.deadline)):
		return nil, false
	}
}

// SetDNSServers replaces the DNS servers of an endpoint, if it is still attached.
func (a *Agent) SetDNSServers(ctx context.Context, id overlay.EndpointID, servers overlay.DNSServers) error {
	if err := servers.Validate(); err != nil {
		return err
	}

	return a.retryWhileBusy(ctx, "a pending operation on endpoint "+id.Short(), func(st *state) (chan struct{}, error) {
		e := st.endpoints[id]
		if e == nil || e.state != overlay.EndpointReady || e.drain != nil {
			return nil, nil
		}
		if e.changing != nil {
			return e.changing, nil
		}

		if report := e.dnsReport; report != nil {
			report.servers, e.dnsReport = servers.Effective(), nil
			close(report.arrived)
		}
		if !slices.Equal(e.DNSServers.Effective(), servers.Effective()) {
			e.DNSServers = servers
			st.republishEndpoint(e)
		}
		return nil, nil
	})
}

// movePorts publishes the ports of a removed endpoint through another network of its container.
// Podman's ports belong to the container, but only one of its endpoints has them.
func (a *Agent) movePorts(ctx context.Context, removed *endpoint) {
	var heir *endpoint
	var ports []overlay.Publish
	err := a.do(ctx, func(st *state) { heir, ports = st.heirOfPorts(removed), removed.Publish })
	if err != nil || heir == nil {
		return
	}

	// The process that listens on these ports is Podman's, which reserves them.
	if err := a.publishBeside(ctx, heir.ID, ports, nil); err != nil {
		a.Log.Warn("failed to move a container's ports to its remaining network; run `podman network reload`",
			"endpoint", heir.ID, "err", err)
	}
}

// heirOfPorts returns the endpoint that takes over the ports of a removed one, or nil.
func (st *state) heirOfPorts(removed *endpoint) *endpoint {
	if len(removed.Publish) == 0 || !plugin.IsNetavark(removed.Labels) || st.endpoints.contains(removed) {
		return nil
	}

	for _, e := range st.endpoints.sorted() {
		def := st.network(e.Network).def
		isSibling := e.Namespace == removed.Namespace && plugin.IsNetavark(e.Labels)
		canPublish := !def.Internal && !def.IsOnHostSegment() && !def.HasNoLinks() && !def.HasPluginDriver()
		if isSibling && canPublish && e.state == overlay.EndpointReady && len(e.Publish) == 0 {
			return e
		}
	}
	return nil
}
