package containerengine

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// restoreDelay is how long to wait before restoring a network that was removed from the engine but
// stays in the cluster. Compose changes a network by removing it and immediately recreating it.
const restoreDelay = 50 * time.Millisecond

// mirror is what the follower remembers of a network that its engine has or had.
type mirror struct {
	ids     []string  // its IDs in the engine, which stopped containers may still refer to
	seen    time.Time // when the engine last listed it
	missing time.Time // since when the engine has not had it, or zero
}

func (f *Follower) list(ctx context.Context) ([]Network, []Container, error) {
	containers, err := f.Containers(ctx)
	if err != nil {
		return nil, nil, err
	}
	engine, err := f.engineNetworks(ctx)
	return engine, containers, err
}

// syncNetworks reconciles the engine's networks with the cluster's, including IPv6-only ones if
// ipv6Only is set.
func (f *Follower) syncNetworks(ctx context.Context, ipv6Only bool, problem func(error)) {
	call, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	engine, containers, err := f.list(call)
	if err != nil {
		problem(err)
		return
	}
	cluster := maps.Collect(f.networks.Networks())
	defer f.setPass(&syncPass{cluster, make(chan struct{})})
	steps := Decide(cluster, engine, containers, ipv6Only)
	if len(steps.Deleted) > 0 { // the local state may not include a network that the engine has just created
		known, err := f.networks.FetchNetworks(call)
		if err != nil {
			f.log.Debug("failed to confirm with the managers that networks were removed", "err", err)
		}
		steps.Deleted = slices.DeleteFunc(steps.Deleted, func(e Network) bool {
			e.mapsTo, _ = f.networks.NetworkOf(e.ID) // it may have been adopted in the meantime
			_, exists := heddleNetwork(e, known)
			return exists || err != nil
		})
	}
	for _, p := range steps.Problems {
		problem(errors.New(p))
	}
	for _, c := range steps.Conflicts {
		problem(c)
	}
	for _, id := range slices.Sorted(maps.Keys(steps.Name)) {
		problem(f.applyName(call, cluster[id], steps.Name[id]))
	}
	f.remember(cluster, steps.EngineIDs)
	f.replaceDuplicates(ctx, cluster, engine, steps.Duplicates, problem)
	for _, n := range steps.Create {
		if renamed := len(steps.EngineIDs[n.ID]) > 0; renamed || f.isDue(n) {
			problem(f.create(ctx, n))
		}
	}
	for _, n := range slices.Concat(steps.Deleted, steps.Renamed) {
		if err := f.remove(ctx, n); err != nil {
			problem(fmt.Errorf(
				"failed to remove deleted network %s from this host's container engine: %w", n.Name, err,
			))
		}
	}
}

// remember notes the engine's ID of each network, and forgets networks that no longer exist.
func (f *Follower) remember(cluster map[overlay.NetworkID]overlay.Network, has map[overlay.NetworkID][]string) {
	maps.DeleteFunc(f.mirrors, func(id overlay.NetworkID, _ mirror) bool {
		_, exists := cluster[id]
		return !exists
	})
	for id, ids := range has {
		f.mirrors[id] = mirror{ids: ids, seen: time.Now()}
	}
}

// isDue reports whether a network that the engine lacks is to be created now. One that was just
// removed from the engine may be about to leave the cluster too.
func (f *Follower) isDue(n overlay.Network) bool {
	m, had := f.mirrors[n.ID]
	if !had {
		return true
	}
	if m.missing.IsZero() {
		m.missing = time.Now()
		f.mirrors[n.ID] = m
	}
	wait := settleTime - time.Since(m.missing)
	self, _ := f.networks.Self()
	staysInCluster := n.Labels[docker.LabelNetwork] == "" || len(docker.OtherUsers(n.Labels, self)) > 0
	// The engine stops listing a network before its removal has finished.
	if at := f.destroyed.Load(); staysInCluster && at != nil && at.After(m.seen) {
		wait = min(wait, restoreDelay-time.Since(*at))
	}
	if wait > 0 {
		time.AfterFunc(wait, f.networkLoop.changed.Send)
	}
	return wait <= 0
}

// create creates a network in the engine. If the engine had it before, the stopped containers that
// were connected to it are connected again: Docker looks their networks up by ID.
func (f *Follower) create(ctx context.Context, n overlay.Network) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	id, err := f.CreateNetwork(ctx, n)
	if err != nil {
		return fmt.Errorf("failed to make network %s available to containers on this host: %w", n.Name, err)
	}
	f.log.Info("created network in the container engine", "network", n.Name)
	old := f.mirrors[n.ID].ids
	f.mirrors[n.ID] = mirror{ids: []string{id}, seen: time.Now()}
	if len(old) == 0 {
		return nil
	}
	containers, err := f.Containers(ctx)
	for _, c := range containers {
		if !c.Running && slices.ContainsFunc(c.Networks, func(p NetworkAttachment) bool {
			return p.Network == n.Name && slices.Contains(old, p.NetworkID)
		}) {
			err = errors.Join(err, f.Reconnect(ctx, c.ID, n.Name))
		}
	}
	if err != nil {
		f.log.Warn("failed to reconnect stopped containers to a restored network; use `docker network connect`", "network", n.Name, "err", err)
	}
	return nil
}

func (f *Follower) remove(ctx context.Context, n Network) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	err := f.RemoveNetwork(ctx, n.ID)
	if err == nil {
		f.log.Info("removed network from the container engine", "network", n.Name)
	}
	return err
}
