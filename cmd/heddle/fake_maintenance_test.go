package main

import (
	"cmp"
	"context"

	"github.com/heddle-net/heddle/overlay"
)

func (d *fakeDaemon) SetAvailability(ctx context.Context, r overlay.AvailabilityRequest) (overlay.NodeRow, error) {
	row, err := overlay.Find("node", cmp.Or(r.Node, "alpha"), d.nodes, nodeKey)
	row.Availability = r.Availability
	return row, err
}

// MaintenanceOf reports alpha as active, and gamma as drained with a connection that never closes.
func (d *fakeDaemon) MaintenanceOf(_ context.Context, ref string) (overlay.Maintenance, error) {
	switch node, _ := overlay.Find("node", ref, d.nodes, nodeKey); node.Name {
	case "beta":
		return overlay.Maintenance{}, overlay.Errorf(overlay.Unsupported, "node b2 runs an older version of heddle")
	case "gamma":
		return overlay.Maintenance{
			Availability: overlay.Drain,
			Pending:      []string{"1 connection to web"},
			Warnings:     []string{"gamma has the last backend of service shop"},
		}, nil
	}
	return overlay.Maintenance{Availability: overlay.Active}, nil
}

func (d *fakeDaemon) CleanUpDocker(_ context.Context, r overlay.DockerCleanupRequest) (overlay.DockerCleanup, error) {
	if !r.Force {
		return overlay.DockerCleanup{}, overlay.Errorf(overlay.InUse, "running containers use heddle networks (web)")
	}
	return overlay.DockerCleanup{
		Removed:  []string{"blue", "red"},
		Warnings: []string{"network blue was removed from Docker, and from these containers: web"},
	}, nil
}

func (d *fakeDaemon) DrainWorkload(ctx context.Context, w overlay.WorkloadRef) (overlay.WorkloadProgress, error) {
	return d.WorkloadProgress(ctx, w)
}

func (d *fakeDaemon) ActivateWorkload(ctx context.Context, w overlay.WorkloadRef) (overlay.WorkloadProgress, error) {
	return d.WorkloadProgress(ctx, w)
}

// WorkloadProgress reports web as drained with a connection that never closes, vm as drained, and
// canary as cut off.
func (d *fakeDaemon) WorkloadProgress(_ context.Context, w overlay.WorkloadRef) (overlay.WorkloadProgress, error) {
	p := overlay.WorkloadProgress{Name: w.Name, Drained: true, Readiness: overlay.ReadinessReady, Applied: true, Settled: true}
	switch w.Name {
	case "web":
		p.Open, p.Connections = 1, []overlay.InboundConnection{{Client: "proxy"}}
	case "vm":
		p.Unobserved = true
	case "canary":
		p.Drained, p.Readiness, p.Reason = false, overlay.ReadinessFailed, "canary is cut off"
	default:
		return p, overlay.Errorf(overlay.NotFound, "workload %q is not running on this node", w.Name)
	}
	return p, nil
}
