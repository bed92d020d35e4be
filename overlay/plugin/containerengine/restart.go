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
	callCtx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()

	// Errors are ignored here, because the reconcile loops make the same calls and report them.
	endpoints, _ := f.workloads.Endpoints(callCtx)
	networks, _ := f.Client.Networks(callCtx)
	containers, _ := f.Containers(callCtx)

	for _, c := range containers {
		if c.Running || !usesHeddle(c, networks) {
			continue
		}
		c, err := f.inspect(ctx, c.ID)
		if err != nil || !isDriverFailure(c.Failure) {
			continue
		}

		err = f.releasePreviousRun(ctx, c, endpoints)
		if err == nil {
			err = f.Start(ctx, c.ID)
		}
		if err != nil {
			f.log.Warn("failed to start a container that the engine could not start while heddle was down; start it manually",
				"container", c.Name, "err", err)
			continue
		}
		f.log.Info("started a container that the engine could not start while heddle was down",
			"container", c.Name)
	}
}

// usesHeddle reports whether a container is connected to any of the networks with heddle's driver.
func usesHeddle(c Container, networks []Network) bool {
	return slices.ContainsFunc(networks, func(n Network) bool {
		return n.Driver == Driver && isUsedBy([]Container{c}, n)
	})
}

// isDriverFailure reports whether the engine's error for a failed start mentions heddle's plugin.
func isDriverFailure(failure string) bool {
	return strings.Contains(failure, Driver+".sock") || strings.Contains(failure, `plugin "`+Driver+`"`)
}

// releasePreviousRun removes the endpoints of a container's previous run, whose ports and addresses
// would conflict with the next.
func (f *Follower) releasePreviousRun(ctx context.Context, c Container, endpoints []overlay.Endpoint) error {
	for _, e := range endpoints {
		if e.Name != workloadName(c) || e.Labels[docker.LabelEndpoint] == "" {
			continue
		}
		if err := f.workloads.Release(ctx, e); err != nil {
			return err
		}
	}
	return nil
}
