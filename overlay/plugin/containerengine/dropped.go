package containerengine

import (
	"context"
	"maps"

	"github.com/heddle-net/heddle/internal/composelabel"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
	"github.com/heddle-net/heddle/overlay/problem"
)

// This file keeps track of the networks that failed starts have taken, until the containers have them again.

// JoinFailed notes the network that the engine is about to take from a starting container, and reports whether
// the user has changed that connection since it was recorded. Only now does the engine's list still show it.
func (f *Follower) JoinFailed(ctx context.Context, j docker.Joining, options map[string]string) (isChanged bool) {
	if !f.dropsNetworks.Load() || f.networks == nil || !f.HasListed() {
		return false
	}
	c, n, err := f.identify(ctx, j)
	a, wasConnected := attachmentTo(c, n)
	if err != nil || c.Running || !wasConnected {
		return false
	}

	_ = f.networks.SetDropped(c.ID, n.Name) // it fails only at shutdown
	f.inventory.invalidate(c.ID, false)
	m, isRecorded := f.networks.Memberships()[c.ID]
	return isRecorded && isChangedSince(m, a, options)
}

// isChangedSince reports whether a listed attachment, which has these endpoint options, differs from the record.
// The list has no aliases, but a user's new connection lacks the network's ID until a start.
func isChangedSince(m docker.Membership, a NetworkAttachment, options map[string]string) bool {
	saved, isRecorded := m.Networks[a.Network]
	savedOptions := maps.Clone(saved.DriverOpts)
	maps.DeleteFunc(savedOptions, func(key, _ string) bool { return !docker.IsEndpointOption(key) })

	isReconnected := saved.NetworkID != "" && a.NetworkID == ""
	hasSameAddrs := saved.IPAMConfig.IPv4Address == a.IPAMConfig.IPv4Address && saved.IPAMConfig.IPv6Address == a.IPAMConfig.IPv6Address
	return !isRecorded || isReconnected || !hasSameAddrs || saved.GwPriority != a.GwPriority || !maps.Equal(savedOptions, options)
}

// forgetReconnected forgets the dropped networks of containers that have them again, or were removed.
func (f *Follower) forgetReconnected(ctx context.Context, report func(error)) {
	for id, network := range f.networks.Dropped() {
		if c, exists := f.inventory.find(id); exists && !c.isIn(network) {
			continue
		}
		// The record may be from before the failure. An inspection waits until the start has ended.
		c, err := f.inventory.confirm(ctx, id)
		if isRecorded := err == nil && c.isIn(network) && !f.hasLostNetwork(c); isRecorded || overlay.KindOf(err) == overlay.NotFound {
			report(f.networks.SetDropped(id, ""))
		}
	}
}

// DroppedNetworks reports the containers that run without a network which a failed start has taken from them.
func (f *Follower) DroppedNetworks() (all []problem.Problem) {
	if f.networks == nil {
		return nil
	}
	containers, _ := f.inventory.known()
	dropped := f.networks.Dropped()
	for _, c := range containers {
		network := dropped[c.ID]
		if network == "" || !c.Running || c.isIn(network) {
			continue
		}
		p := problem.New(problem.NetworkDropped, problem.Workload(workloadName(c)),
			"container %s runs without network %s, from which Docker disconnected it at a failed start", c.Name, network)
		if c.Labels[composelabel.Project] != "" {
			all = append(all, p.Fix("in its project, run `heddle rollout --force-recreate` if a rollout deployed it, or else `docker compose up -d --force-recreate`"))
		} else {
			all = append(all, p.Fix("run `docker network connect %s %s`, with the aliases, addresses and options that it had", network, c.Name))
		}
	}
	return all
}
