package rollout

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/manifest"
	"github.com/heddle-net/heddle/rollout/stack"
)

// This file removes the networks and services that a project owns, even if its file no longer has `stack: true`.

// settleTimeout is how long the managers and Docker may take to notice a removal.
const settleTimeout = 15 * time.Second

// planRemoval sets t.removal, unless nothing is to be removed.
func (t *teardown) planRemoval(ctx context.Context) error {
	isOutside := func(h *host) bool { return !h.status.Member || h.status.Cluster != t.hosts[0].status.Cluster }
	if t.omitsHosts || len(t.elsewhere) > 0 || slices.ContainsFunc(t.hosts, isOutside) {
		return nil
	}
	if err := t.readDefinitions(ctx); err != nil {
		return err
	}

	removal := stack.Removal{Project: t.project.Name, Services: t.Services, Users: map[string]string{}}
	for _, h := range t.hosts {
		all, err := h.docker.list(ctx)
		if err != nil {
			return h.wrap(err)
		}
		for _, c := range all {
			for name := range c.NetworkSettings.Networks {
				if c.Labels[labelProject] != t.project.Name {
					removal.Users[name] = "the container " + c.name() + " on " + h.name()
				}
			}
		}
	}

	d := t.definitions
	plan, err := removal.Plan(removal.Emptied(d.cluster), manifest.Options{OnWorker: d.host.status.Role == overlay.Worker})
	if err == nil && len(plan.Changes) > 0 && d.noManager != nil {
		err = fmt.Errorf("cannot remove the project's networks and services without a manager: %w", d.noManager)
	}
	for _, change := range plan.Changes {
		t.removal = &removal
		t.Note("plan: " + change.String())
		if change.Kind == "network" {
			t.ownNetworks = append(t.ownNetworks, change.Name)
		}
	}
	for _, reason := range removal.Kept(d.cluster) {
		t.Note("plan: " + reason)
	}
	return err
}

// removeDefinitions also waits for Docker's copies of the networks, which the next rollout would take for others.
func (t *teardown) removeDefinitions(ctx context.Context) error {
	if t.removal == nil {
		return nil
	}
	isRemoved := func(e overlay.Endpoint) bool {
		return e.Labels[labelProject] == t.project.Name && t.includes(e.Labels[labelService])
	}
	err := settle(ctx, func() bool {
		endpoints, _ := t.definitions.host.clusterEndpoints(ctx)
		return !slices.ContainsFunc(endpoints, isRemoved)
	})
	if err != nil {
		return err
	}
	if err := t.applyDefinitions(ctx, t.removal); err != nil {
		return fmt.Errorf("failed to remove the project's networks and services: %w", err)
	}

	return settle(ctx, func() bool {
		return !slices.ContainsFunc(t.hosts, func(h *host) bool {
			return slices.ContainsFunc(t.ownNetworks, func(name string) bool { _, err := h.docker.network(ctx, name); return err == nil })
		})
	})
}

// settle waits for a condition, whose failure a later step reports.
func settle(ctx context.Context, isMet func() bool) error {
	for began := time.Now(); time.Since(began) < settleTimeout && !isMet(); {
		if err := pause(ctx); err != nil {
			return err
		}
	}
	return nil
}
