package local

import (
	"context"
	"net/url"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
)

// Maintainer is a [Node] that supports the maintenance and removal of hosts.
type Maintainer interface {
	// SetAvailability drains or activates a node, and does not wait for the effect.
	SetAvailability(context.Context, overlay.AvailabilityRequest) (overlay.NodeRow, error)
	// MaintenanceOf asks a node for its progress. An empty ref means this node.
	MaintenanceOf(ctx context.Context, ref string) (overlay.Maintenance, error)
	CleanUpDocker(context.Context, overlay.DockerCleanupRequest) (overlay.DockerCleanup, error)
}

var (
	availabilityCall = calls.On(calls.User, calls.Here, "POST /v1/maintenance",
		"Drain or activate a node. A worker can drain only itself, and undo only its own drain.",
		handleAvailability)
	maintenanceCall = calls.On(calls.User, calls.Here, "GET /v1/maintenance?node",
		"Get the progress of this node's drain or activation or, on a manager, that of any node.",
		handleMaintenance)
	dockerCleanupCall = calls.On(calls.User, calls.Here, "POST /v1/docker/cleanup",
		"Remove heddle's networks from this host's Docker engine, after a leave or before an uninstall.",
		handleDockerCleanup)
)

var errNoMaintenance = overlay.Errorf(overlay.Unsupported, "this daemon does not support host maintenance; upgrade it")

func handleAvailability(
	ctx context.Context, n Node, _ calls.To, r overlay.AvailabilityRequest,
) (overlay.NodeRow, error) {
	m, ok := n.(Maintainer)
	if !ok {
		return overlay.NodeRow{}, errNoMaintenance
	}
	return m.SetAvailability(ctx, r)
}

func handleMaintenance(ctx context.Context, n Node, to calls.To, _ calls.None) (overlay.Maintenance, error) {
	m, ok := n.(Maintainer)
	if !ok {
		return overlay.Maintenance{}, errNoMaintenance
	}
	return m.MaintenanceOf(ctx, to.Query.Get("node"))
}

func handleDockerCleanup(
	ctx context.Context, n Node, _ calls.To, r overlay.DockerCleanupRequest,
) (overlay.DockerCleanup, error) {
	m, ok := n.(Maintainer)
	if !ok {
		return overlay.DockerCleanup{}, errNoMaintenance
	}
	return m.CleanUpDocker(ctx, r)
}

// SetAvailability drains or activates a node. Poll [Client.Maintenance] to wait for the effect.
func (c *Client) SetAvailability(ctx context.Context, r overlay.AvailabilityRequest) (overlay.NodeRow, error) {
	return availabilityCall.Ask(ctx, c.Client, calls.To{}, r)
}

// Maintenance returns the progress of a node's drain or activation. An empty ref means this node.
func (c *Client) Maintenance(ctx context.Context, ref string) (overlay.Maintenance, error) {
	return maintenanceCall.Ask(ctx, c.Client, calls.To{Query: url.Values{"node": {ref}}}, calls.None{})
}

// CleanUpDocker removes heddle's networks from this host's Docker engine. Call it after
// [Client.Leave]: once the daemon is gone, Docker blocks on every command that involves them.
func (c *Client) CleanUpDocker(ctx context.Context, r overlay.DockerCleanupRequest) (overlay.DockerCleanup, error) {
	return dockerCleanupCall.Ask(ctx, c.Client, calls.To{}, r)
}
