package containerengine

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
	"github.com/heddle-net/heddle/overlay/services/health"
)

// This file keeps the inventory current, and wakes the loops that its changes concern.

// relistInterval is the base of wake.ResyncDelay between listings. They find what has no event, or what
// the engine has dropped for a slow reader.
const relistInterval = 3 * time.Minute

// handleEvent refreshes the container that an event names.
func (f *Follower) handleEvent(ctx context.Context, event Event) {
	if needsRefresh := f.handleLifecycleEvent(ctx, event); !needsRefresh {
		return
	}

	id := event.container()
	if id == "" { // Compose reconnects stopped containers when it recreates a network
		if event.Action == "destroy" {
			f.lastDestroy.Store(new(time.Now()))
		}
		f.wakeAll()
		return
	}

	f.inventory.invalidate(id, event.Action == "die")
	switch {
	case event.Action == "rename":
		f.renames.Add(1)
		f.workloadLoop.changed.Send()
	case event.Action == "connect" && f.hasDriver(event.Actor.ID): // its workload is named before the start ends
		f.workloadLoop.changed.Send()
	case event.Action == "unpause", event.Action == "kill", f.followsPodman.Load(): // a change without an event follows
		f.inventoryLoop.changed.Send()
	}
}

func (f *Follower) wakeAll() {
	for _, loop := range f.loops() {
		loop.changed.Send()
	}
}

// containerChanged wakes the loops that depend on a container's record.
func (f *Follower) containerChanged(ctx context.Context, before, after Container) {
	f.handleSignals(ctx, after.ID)
	if after.inspectErr != "" && before.inspectErr == "" || after.Status == "restarting" && after.Error != "" {
		f.inventoryLoop.changed.Send()
	}
	if after.Failure != before.Failure {
		f.restartLoop.changed.Send()
	}
	if !f.mayUseDriver(before) && !f.mayUseDriver(after) {
		if f.followsPodman.Load() || f.hasOverride(before.ID) || len(f.endpointsOf(ctx, before, after)) > 0 {
			f.workloadLoop.changed.Send()
		}
		return
	}

	f.workloadLoop.changed.Send()
	f.recordLoop.changed.Send()
	sameNetwork := func(a, b NetworkAttachment) bool { return a.Network == b.Network }
	hasOtherNetworks := !slices.EqualFunc(before.Networks, after.Networks, sameNetwork)
	if hasOtherNetworks {
		f.usageLoop.changed.Send()
	}
	if before.ID != "" && (hasOtherNetworks || !after.Running) { // it may have kept a network from being replaced
		f.networkLoop.changed.Send()
	}
}

// hasDriver reports whether an engine network has heddle's driver, or had it until its removal.
func (f *Follower) hasDriver(engineID string) bool {
	if f.networks == nil {
		return false
	}
	_, isMapped := f.networks.NetworkOf(engineID)
	return isMapped || f.networks.IsFormerNetwork(engineID)
}

// usesDriver reports whether a container is known to be, or to have been, in a network with heddle's driver.
func (f *Follower) usesDriver(c Container) bool {
	if f.networks == nil {
		return false
	}
	_, isMember := f.networks.Memberships()[c.ID]
	hasSettings := slices.ContainsFunc(f.networks.Connections(), func(s docker.Connection) bool { return s.Container == c.ID })
	return isMember || hasSettings || slices.ContainsFunc(c.Networks, func(a NetworkAttachment) bool { return f.hasDriver(a.NetworkID) })
}

// mayUseDriver also includes a container that has not started yet, and so has only the names of its networks.
func (f *Follower) mayUseDriver(c Container) bool {
	return f.usesDriver(c) || slices.ContainsFunc(c.Networks, func(a NetworkAttachment) bool {
		return a.NetworkID == "" && !slices.Contains([]string{"bridge", "host", "none"}, a.Network)
	})
}

// pollInventory looks for the changes that have no event: a failed start, a stopped container's networks,
// and some changes of health.
func (f *Follower) pollInventory(ctx context.Context, report func(error)) {
	isPodman := f.followsPodman.Load()
	if _, isFilled := f.inventory.known(); !isFilled && isPodman { // its API is slow, and may not be needed
		return
	}
	containers, err := f.inventory.all(ctx)
	if err == nil && f.inventory.sinceListing() > wake.ResyncDelay(relistInterval, len(containers)) {
		_, err = f.inventory.relist(ctx)
	}
	report(err)

	for _, c := range containers {
		mayHaveFailed := !c.Running && (f.usesDriver(c) || c.isSidecar())
		hasUnsureHealth := c.Running && (c.Health == health.ContainerStarting || isPodman && c.Health != "")
		if mayHaveFailed || hasUnsureHealth || c.inspectErr != "" {
			f.inventory.recheck(c.ID)
		}
		if c.inspectErr != "" && c.Running && f.usesDriver(c) {
			report(fmt.Errorf("failed to inspect container %s: %s", c.Name, c.inspectErr))
		}
	}
}

// Called signals that the engine has started, or that one of its calls to the driver has failed.
func (f *Follower) Called() {
	f.called.Send()
	f.inventoryLoop.changed.Send()
}

// Attached signals that a container's endpoints have changed without an event from the engine.
func (f *Follower) Attached(container string) {
	if container != "" {
		f.inventory.invalidate(container, false)
	}
	f.workloadLoop.changed.Send()
}
