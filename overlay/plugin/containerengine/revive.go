package containerengine

import (
	"context"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// revive starts the containers that the engine was to start with itself, and could not since heddle
// was away: it does not try again.
func (f *Follower) revive(ctx context.Context) {
	call, cancel := context.WithTimeout(ctx, callTime)
	defer cancel()
	// an error is told by the other sides, which ask the same
	before, _ := f.workloads.Endpoints(call)
	networks, _ := f.Client.Networks(call)
	containers, _ := f.Containers(call)
	for _, c := range containers {
		if c.Running || !slices.ContainsFunc(networks, func(n Network) bool {
			return n.Driver == Driver && holds([]Container{c}, n)
		}) {
			continue
		}
		c, err := f.look(ctx, c.ID)
		if err != nil || !strings.Contains(c.Failure, Driver+".sock") &&
			!strings.Contains(c.Failure, `plugin "`+Driver+`"`) {
			continue
		}
		if err = f.release(ctx, c, before); err == nil {
			err = f.Start(ctx, c.ID)
		}
		if err != nil {
			f.log.Warn("start a container that the engine could not start while heddle was away; it is left to you", "container", c.Name, "err", err)
			continue
		}
		f.log.Info("started a container that the engine could not start while heddle was away",
			"container", c.Name)
	}
}

// release takes off what a container had in its last life: its ports and addresses are in the
// way of the next.
func (f *Follower) release(ctx context.Context, c Container, before []overlay.Endpoint) error {
	for _, e := range before {
		if e.Name != workload(c) || e.Labels[docker.LabelEndpoint] == "" {
			continue
		}
		if err := f.workloads.Release(ctx, e); err != nil {
			return err
		}
	}
	return nil
}
