package containerengine

import (
	"context"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// restartFailed starts the containers that the engine failed to start at boot because heddle was
// down. The engine does not retry them.
func (f *Follower) restartFailed(ctx context.Context) {
	call, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	// Errors are ignored here, because the reconcile loops make the same calls and report them.
	before, _ := f.workloads.Endpoints(call)
	networks, _ := f.Client.Networks(call)
	containers, _ := f.Containers(call)
	for _, c := range containers {
		if c.Running || !slices.ContainsFunc(networks, func(n Network) bool {
			return n.Driver == Driver && isUsedBy([]Container{c}, n)
		}) {
			continue
		}
		c, err := f.inspect(ctx, c.ID)
		if err != nil || !strings.Contains(c.Failure, Driver+".sock") &&
			!strings.Contains(c.Failure, `plugin "`+Driver+`"`) {
			continue
		}
		if err = f.release(ctx, c, before); err == nil {
			err = f.Start(ctx, c.ID)
		}
		if err != nil {
			f.log.Warn("failed to start a container that the engine could not start while heddle was down; start it manually", "container", c.Name, "err", err)
			continue
		}
		f.log.Info("started a container that the engine could not start while heddle was down",
			"container", c.Name)
	}
}

// release removes the endpoints of a container's previous run, whose ports and addresses would
// conflict with the next.
func (f *Follower) release(ctx context.Context, c Container, before []overlay.Endpoint) error {
	for _, e := range before {
		if e.Name != workloadName(c) || e.Labels[docker.LabelEndpoint] == "" {
			continue
		}
		if err := f.workloads.Release(ctx, e); err != nil {
			return err
		}
	}
	return nil
}
