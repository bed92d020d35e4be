package containerengine

import (
	"slices"
	"strconv"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
)

// A container keeps restarting after loopRestarts within loopWindow, until it has run for loopPause.
const (
	loopRestarts = 3
	loopWindow   = 5 * time.Minute
	loopPause    = time.Minute
)

// noteExit records the exit code of an event, which may lack one. An inspection would miss it, because the
// next start resets it.
func (inv *inventory) noteExit(id, code string) {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	if c, known := inv.containers[id]; known {
		if c.cleanExits++; code != "0" {
			c.cleanExits = 0
		}
		inv.containers[id] = c
	}
}

// countRestarts returns a new inspection with the restarts so far. A user's start resets the engine's count.
func countRestarts(before, after Container, now time.Time) Container {
	added := after.RestartCount - before.RestartCount
	if !before.isInspected || added < 0 {
		return after
	}
	extend := func(times []time.Time, count int) []time.Time {
		all := slices.Concat(times, slices.Repeat([]time.Time{now}, min(count, loopRestarts)))
		return all[max(0, len(all)-loopRestarts):]
	}

	clean := min(added, before.cleanExits)
	after.restarts, after.failures = extend(before.restarts, added), extend(before.failures, added-clean)
	after.cleanExits = min(before.cleanExits-clean, 1) // the engine may have yet to count the latest
	return after
}

func (c Container) keepsRestarting(now time.Time) bool { return c.isLoop(c.restarts, now) }

func (c Container) isLoop(restarts []time.Time, now time.Time) bool {
	if len(restarts) < loopRestarts || now.Sub(restarts[0]) > loopWindow {
		return false
	}
	isActive := c.Status == "running" && now.Sub(restarts[loopRestarts-1]) < loopPause
	return isActive || c.Status == "restarting"
}

// isServer reports whether a container is a backend or publishes a port. It has no endpoints between two
// runs, so its configuration counts too. services are those of its networks.
func (c Container) isServer(endpoints []overlay.Endpoint, services []overlay.ServiceSpec) bool {
	isBackend := func(service string, labels map[string]string) bool {
		selects := func(s overlay.ServiceSpec) bool { return s.Selects(&overlay.Record{Labels: labels}) }
		isRouted, _ := strconv.ParseBool(labels["traefik.enable"])
		return service != "" || isRouted || slices.ContainsFunc(services, selects)
	}
	return c.PublishesPorts || isBackend(c.Labels[LabelService], c.Labels) ||
		slices.ContainsFunc(c.Networks, func(a NetworkAttachment) bool { return a.DriverOpts[LabelService] != "" }) ||
		slices.ContainsFunc(endpoints, func(e overlay.Endpoint) bool { return len(e.Publish) > 0 || isBackend(e.Service, e.Labels) })
}

// RestartLoops reports the workloads that keep restarting, except for the workers that exit with 0 after each
// batch. services is by the name of their network.
func (f *Follower) RestartLoops(now time.Time, local []overlay.Endpoint, services map[string][]overlay.ServiceSpec) (all []problem.Problem) {
	containers, _ := f.inventory.known()
	attached := f.attachedNetworks(containers, local)
	for _, c := range containers {
		if !c.keepsRestarting(now) || len(attached[c.ID]) == 0 && !f.usesDriver(c) {
			continue
		}

		var nearby []overlay.ServiceSpec
		for _, network := range attached[c.ID] {
			nearby = append(nearby, services[network]...)
		}
		own := slices.DeleteFunc(slices.Clone(local), func(e overlay.Endpoint) bool { return f.containerOf(e, nil) != c.ID })
		if c.isLoop(c.failures, now) || c.isServer(own, nearby) {
			all = append(all, problem.New(problem.RestartLoop, problem.Workload(workloadName(c)), "container %s keeps exiting and restarting", c.Name).
				Fix("read its output with `%s logs %s`", f.command(), c.Name))
		}
	}
	return all
}
