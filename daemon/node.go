//go:build linux

package daemon

import (
	"context"
	"net/netip"

	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent"
	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/local"
	"github.com/heddle-net/heddle/overlay/local/unixhttp"
)

var _ local.Node = (*Daemon)(nil)

// Init creates a cluster with this node as its first manager.
func (d *Daemon) Init(ctx context.Context, r overlay.InitRequest) (overlay.MemberReply, error) {
	return d.membership.Init(ctx, r)
}

// Join adds this node to an existing cluster.
func (d *Daemon) Join(ctx context.Context, r overlay.JoinRequest) (overlay.MemberReply, error) {
	reply, err := awaitPredecessor(ctx, func() (overlay.MemberReply, error) { return d.membership.Join(ctx, r) })
	if err == nil {
		d.engines.AwaitAllNetworks(ctx)
	}
	return reply, err
}

// Leave removes this node from its cluster.
func (d *Daemon) Leave(ctx context.Context, force bool) error { return d.membership.Leave(ctx, force) }

// Recover forces a new single-manager cluster after quorum loss.
func (d *Daemon) Recover(ctx context.Context, r overlay.RecoverRequest) (overlay.Recovery, error) {
	return d.membership.Recover(ctx, r)
}

// Restore recreates a cluster from a backup.
func (d *Daemon) Restore(ctx context.Context, r overlay.RestoreRequest) (overlay.Recovery, error) {
	return d.membership.Restore(ctx, r)
}

// Attach connects a workload to a network.
func (d *Daemon) Attach(ctx context.Context, r overlay.AttachRequest) (reply overlay.AttachReply, err error) {
	if r.Health.Kind == overlay.HealthCmd && !unixhttp.ByRoot(ctx) {
		return reply, overlay.Errorf(overlay.Denied,
			"only root may set a health command for %s, because it runs as root; attach as root, or use a tcp or http health check",
			r.Name)
	}
	if r.IsDevice() {
		return d.addDevice(ctx, r)
	}

	if err := d.ensurePredefined(ctx, r.Network); err != nil {
		return reply, err
	}

	reply, err = d.engines.Attach(ctx, r)
	if reply.Endpoint.VM && !hostinfo.CanBalanceForVMs() {
		reply.Warnings = append(reply.Warnings,
			"a virtual machine in an unprivileged container cannot connect to virtual IPs; connect to the backends by name")
	}
	if def, ok := (dockerNode{d}).Network(reply.Endpoint.NetworkID); ok {
		reply.Settings = settingsOf(def, reply.Endpoint)
		reply.Notes = d.ipv4OnlyNote(def.NetworkSpec, reply.Endpoint.Publish)
	}
	if err == nil {
		reply.Warnings = append(reply.Warnings, d.bypassWarnings(ctx, reply.Endpoint.ID)...)
		reply.Warnings = append(reply.Warnings, unguardedWarnings(reply.Endpoint)...)
	}
	if err == nil && reply.Endpoint.Host {
		reply.Warnings = append(reply.Warnings, d.syncHostDNS(ctx, reply.Endpoint)...)
	}
	return reply, err
}

// settingsOf returns an endpoint's gateways and DNS settings. They are empty for third-party
// drivers, which choose their own.
func settingsOf(network overlay.Network, e overlay.Endpoint) (s overlay.Settings) {
	if network.HasNoLinks() || network.HasPluginDriver() {
		return s
	}

	for _, p := range e.Addresses() {
		if subnet, ok := network.SubnetOf(p.Addr()); ok && !network.IsReachedByRoutes() {
			s.Gateways = append(s.Gateways, subnet.Gateway)
		}
	}

	s.DefaultRoute = !network.Internal && !e.Routing.NoDefault && e.Namespace != "" // the host keeps its default route
	s.Search = []string{zone.Domain}
	s.Nameservers = s.Gateways
	if network.IsOnHostSegment() {
		s.Nameservers = []netip.Addr{zone.Loopback}
	}
	return s
}

// Detach disconnects a workload. For a device, that revokes a key, so it fails unless it is saved.
func (d *Daemon) Detach(ctx context.Context, r overlay.DetachRequest) (reply overlay.DetachReply, err error) {
	isDevice := false
	err = d.membership.acrossMove(ctx, func(a *agent.Agent) (err error) {
		isDevice = isDevice || a.HasDevice(ctx, r.Name)
		reply, err = a.Detach(ctx, r)
		return err
	})

	unsaved := d.core.store.Unsaved()
	switch {
	case err != nil || unsaved == "":
		return reply, err
	case isDevice:
		return reply, overlay.Errorf(overlay.Unavailable, "device %s is disconnected, but not yet for good: %s", r.Name, unsaved)
	}
	reply.Warnings = append(reply.Warnings, unsaved)
	return reply, nil
}

// Resolve looks up a DNS name in this node's local state.
func (d *Daemon) Resolve(
	ctx context.Context, r overlay.ResolveRequest,
) (reply overlay.ResolveReply, err error) {
	a, err := d.membership.agent()
	if err != nil {
		return reply, err
	}
	return a.Resolve(ctx, r)
}

// RotateKeys rotates this node's WireGuard keys.
func (d *Daemon) RotateKeys(ctx context.Context) error {
	m, err := d.membership.joined()
	if err != nil {
		return err
	}
	return m.tunnels.Rotate(ctx)
}

// Cluster returns the API for cluster objects and node-local networks.
func (d *Daemon) Cluster() calls.Cluster { return d.router() }
