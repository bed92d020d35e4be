//go:build linux

package daemon

import (
	"context"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/sockdiag"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/host"
	"github.com/heddle-net/heddle/overlay/local"
	"github.com/heddle-net/heddle/overlay/naming"
	"github.com/heddle-net/heddle/overlay/plugin/containerengine"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

const (
	idleAfter            = time.Second
	maxListedConnections = 100
	findContainerTimeout = 10 * time.Second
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
	running, err := d.findWorkload(ctx, overlay.WorkloadRef{Name: containerID})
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
	endpoints, err := d.findWorkload(ctx, w)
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
	endpoints, err := d.findWorkload(ctx, w)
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

// findWorkload returns the endpoints of a running local workload.
func (d *Daemon) findWorkload(ctx context.Context, ref overlay.WorkloadRef) ([]overlay.Endpoint, error) {
	all, err := d.endpoints(ctx)
	if err != nil {
		return nil, err
	}
	all = slices.DeleteFunc(all, func(e overlay.Endpoint) bool { return e.State == overlay.EndpointLost })

	w, err := naming.Find(all, ref.Name)
	if overlay.KindOf(err) == overlay.NotFound {
		w.Endpoints, err = d.containerEndpoints(ctx, all, ref.Name)
	}
	if err != nil {
		return nil, err
	}
	if len(w.Endpoints) == 0 {
		return nil, overlay.Errorf(overlay.NotFound,
			"workload %.80q is not running on this node; run the command on its node, which `heddle endpoint ls` shows", ref.Name)
	}
	w.Endpoints = withUnnamed(w.Endpoints, all)
	if ref.Network == "" {
		return w.Endpoints, nil
	}

	network := d.requestedNetwork(ref.Network)
	i := slices.IndexFunc(w.Endpoints, func(e overlay.Endpoint) bool { return network.Is(networkOf(e)) })
	if i < 0 {
		return nil, overlay.Errorf(overlay.NotFound,
			"workload %.80q is not running in network %.80q on this node; `heddle endpoint ls` shows its networks", ref.Name, ref.Network)
	}
	return w.Endpoints[i : i+1], nil
}

// withUnnamed adds the endpoints that Docker has just connected to a container, which lack its name.
func withUnnamed(found, all []overlay.Endpoint) []overlay.Endpoint {
	for _, e := range all {
		isUnnamed := e.Name == fmt.Sprintf("docker-%.12s", e.Labels[docker.LabelEndpoint])
		if isUnnamed && e.Namespace == found[0].Namespace && !slices.Contains(endpointIDs(found), e.ID) {
			found = slices.Insert(found, 0, e) // progress has the name of the last one
		}
	}
	return found
}

var containerIDPrefix = regexp.MustCompile(`^[0-9a-f]{12,64}$`)

// containerEndpoints returns the endpoints of the container with an ID, or with a name that its workload
// does not have yet. Only Docker knows which container has an endpoint of its driver.
func (d *Daemon) containerEndpoints(ctx context.Context, all []overlay.Endpoint, ref string) (found []overlay.Endpoint, err error) {
	isID := containerIDPrefix.MatchString(ref)
	hasID := func(id string) bool { return id != "" && (id == ref || isID && strings.HasPrefix(id, ref)) }
	isDockers := func(e overlay.Endpoint) bool { return e.Labels[docker.LabelEndpoint] != "" }
	ctx, cancel := context.WithTimeout(ctx, findContainerTimeout)
	defer cancel()

	var attachments []containerengine.NetworkAttachment
	for _, engine := range d.engines {
		if engine.Socket != d.core.cfg.DockerSocket || !slices.ContainsFunc(all, isDockers) {
			continue
		}
		var c containerengine.Container
		if c, err = engine.Container(ctx, ref); overlay.KindOf(err) == overlay.NotFound {
			err = nil
		}
		if hasID(c.ID) || c.Name == ref {
			attachments = c.Networks
		}
	}

	for _, e := range all {
		isEndpoint := func(a containerengine.NetworkAttachment) bool { return a.EndpointID == e.Labels[docker.LabelEndpoint] }
		if hasID(containerOf(e)) || isDockers(e) && slices.ContainsFunc(attachments, isEndpoint) {
			found = append(found, e)
		}
	}
	if len(found) == 0 && isID && err != nil {
		return nil, overlay.Errorf(overlay.Unavailable, "failed to look up container %.12s: %w; use the workload's name", ref, err)
	}
	return found, nil
}
