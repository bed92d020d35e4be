//go:build linux

package daemon

import (
	"context"
	"fmt"
	"net/netip"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/sockdiag"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/host"
	"github.com/heddle-net/heddle/overlay/local"
)

const (
	idleAfter            = time.Second
	maxListedConnections = 100
)

var _ local.Drainer = (*Daemon)(nil)

// DrainWorkload takes a local workload out of DNS and load balancing.
func (d *Daemon) DrainWorkload(ctx context.Context, w overlay.WorkloadRef) (overlay.WorkloadProgress, error) {
	return d.setDrained(ctx, w, true)
}

// DrainAtStart makes a Docker container start drained.
func (d *Daemon) DrainAtStart(ctx context.Context, containerID string) error {
	a, err := d.membership.agent()
	if err != nil {
		return err
	}
	return a.DrainAtStart(ctx, containerID)
}

// LeaseDrain drains a Docker container for a rollout, or renews that lease.
func (d *Daemon) LeaseDrain(ctx context.Context, containerID string) error {
	a, err := d.membership.agent()
	if err != nil {
		return err
	}
	running, err := d.engines.FindWorkload(ctx, overlay.WorkloadRef{Name: containerID})
	if err != nil && overlay.KindOf(err) != overlay.NotFound {
		return err
	}
	return a.LeaseDrain(ctx, containerID, endpointIDs(running))
}

// ActivateWorkload returns a local workload to service.
func (d *Daemon) ActivateWorkload(ctx context.Context, w overlay.WorkloadRef) (overlay.WorkloadProgress, error) {
	return d.setDrained(ctx, w, false)
}

func (d *Daemon) setDrained(ctx context.Context, w overlay.WorkloadRef, drained bool) (progress overlay.WorkloadProgress, err error) {
	endpoints, err := d.engines.FindWorkload(ctx, w)
	if err != nil {
		return progress, err
	}
	a, err := d.membership.agent()
	if err != nil {
		return progress, err
	}

	if drained && w.Network != "" {
		err = a.DrainInNetwork(ctx, endpoints[0].ID)
	} else {
		err = a.SetDrained(ctx, endpointIDs(endpoints), drained)
	}
	if err != nil {
		return progress, err
	}
	return d.progressOf(ctx, endpoints)
}

// WorkloadProgress returns the progress of a local workload into or out of service.
func (d *Daemon) WorkloadProgress(ctx context.Context, w overlay.WorkloadRef) (overlay.WorkloadProgress, error) {
	endpoints, err := d.engines.FindWorkload(ctx, w)
	if err != nil {
		return overlay.WorkloadProgress{}, err
	}
	return d.progressOf(ctx, endpoints)
}

func (d *Daemon) progressOf(ctx context.Context, endpoints []overlay.Endpoint) (progress overlay.WorkloadProgress, err error) {
	a, err := d.membership.agent()
	if err != nil {
		return progress, err
	}
	if progress, err = a.Progress(ctx, endpointIDs(endpoints)); err != nil {
		return progress, err
	}

	var busy, idle []overlay.InboundConnection
	for _, e := range endpoints {
		list := func() (openConnections, error) { return d.core.openConnectionsTo(e) }
		var found openConnections
		if progress.Drained {
			found, err = d.core.endpointListings.get(string(e.ID), progress.Settled, list)
		} else {
			found, err = list()
		}
		if err != nil {
			progress.Warnings = append(progress.Warnings, fmt.Sprintf("cannot see the connections of %s: %s", e.Name, oneLine(err)))
		}

		progress.Unobserved = progress.Unobserved || err != nil || !hasVisibleSockets(e)
		progress.Open, progress.Busy = progress.Open+found.open, progress.Busy+found.busy
		busy, idle = append(busy, found.firstBusy...), append(idle, found.firstIdle...)
	}

	progress.Connections = append(busy, idle...)[:min(progress.Open, maxListedConnections)]
	return progress, nil
}

// openConnections counts the connections to an endpoint, and has up to maxListedConnections of each kind.
type openConnections struct {
	open, busy           int
	firstBusy, firstIdle []overlay.InboundConnection
}

func (c openConnections) isEmpty() bool { return c.open == 0 }

func (c *core) openConnectionsTo(e overlay.Endpoint) (found openConnections, err error) {
	accepted, err := c.acceptedBy(e)
	found.open = len(accepted)
	for _, conn := range accepted {
		isIdle, first := !conn.Unfinished && conn.Quiet >= idleAfter, &found.firstIdle
		if !isIdle {
			found.busy, first = found.busy+1, &found.firstBusy
		}
		if len(*first) < maxListedConnections {
			*first = append(*first, overlay.InboundConnection{
				Client: c.clientName(e.NetworkID, conn.Peer.Addr()), From: conn.Peer, Port: conn.Local.Port(),
				Quiet: conn.Quiet, Idle: isIdle,
			})
		}
	}
	return found, err
}

func hasVisibleSockets(e overlay.Endpoint) bool { return !e.VM && e.Device == nil }

// acceptedBy returns the visible TCP connections that an endpoint has accepted. Those that it has
// opened, such as a database pool's, never end because of a drain.
func (c *core) acceptedBy(e overlay.Endpoint) ([]sockdiag.Accepted, error) {
	if !hasVisibleSockets(e) {
		return nil, nil
	}
	accepted, err := c.kernel.Accepted(datapath.NS{Path: e.Namespace}, []netip.Addr{e.IPv4.Addr(), e.IPv6.Addr()})
	if overlay.KindOf(host.WithKind(err)) == overlay.NotFound { // it has exited
		return nil, nil
	}
	return accepted, err
}

// clientName returns the name of the workload at an address of a network, or else the address.
func (c *core) clientName(network overlay.NetworkID, a netip.Addr) string {
	if table := c.resolver.Table(); table.Zones()[network] != nil {
		if r := table.MemberAt(network, a, overlay.MAC{}); r != nil {
			return r.Workload
		}
	}
	return a.String()
}

func endpointIDs(endpoints []overlay.Endpoint) (ids []overlay.EndpointID) {
	for _, e := range endpoints {
		ids = append(ids, e.ID)
	}
	return ids
}
