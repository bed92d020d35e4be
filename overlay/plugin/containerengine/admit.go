package containerengine

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// Conflict is a network created in this engine whose name is taken by another heddle network.
type Conflict struct {
	Engine      Network
	New         overlay.Network // the network that Engine maps to; it still has its provisional name
	Existing    overlay.Network
	Differences []string // empty for a duplicate, which Existing can replace
}

func (c Conflict) Error() string {
	name := c.Existing.Name
	if len(c.Differences) == 0 {
		return fmt.Sprintf(
			"network %s already exists in the cluster, and heddle replaces this host's duplicate when no container runs on it; stop any that do, and run the command again",
			name)
	}

	text := fmt.Sprintf(
		"network %s already exists with other settings than were requested (%s) and cannot be changed while it is in use; remove the containers and workloads that use it on every host (`docker compose down`), run `heddle network rm %[1]s` if it remains, and start again, or give the new network another name",
		name, strings.Join(c.Differences, ", "))
	if c.Existing.Policy != nil {
		text += fmt.Sprintf(
			"; `heddle network rm` also removes its policy, so save that first with `heddle policy show %s`", name)
	}
	return text
}

// Admit settles the name of a network that was just created through Docker, before a container starts
// on it. Docker's protocol carries no names, so the driver cannot do that when the network is created.
// If the name is taken, the engine's network adopts the existing one or supersedes it, or else Admit
// returns an error.
func (f *Follower) Admit(ctx context.Context, id overlay.NetworkID) error {
	if f.networks == nil {
		return nil
	}

	cluster, known := f.awaitNetwork(ctx, func(n overlay.Network) bool { return n.ID == id })
	if !known {
		return f.admitUnnamed("the managers have not sent it to this node")
	}
	if !docker.IsUnnamed(cluster[id]) {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	listCtx, cancelList := context.WithTimeout(ctx, shortTimeout)
	defer cancelList()
	engine, err := f.engineNetworks(listCtx)
	if errors.Is(err, ErrAbsent) { // the container belongs to another engine
		return nil
	}
	if err != nil {
		return f.admitUnnamed(err.Error())
	}

	steps := Decide(cluster, engine, nil, true)
	engineNetwork, canRename := steps.Name[id]
	for _, c := range append(steps.Conflicts, steps.Duplicates...) {
		if c.New.ID != id {
			continue
		}
		if len(c.Differences) == 0 {
			return f.adopt(ctx, c)
		}
		// The last user of the old network may have gone since Docker tried to remove it.
		if err := f.networks.SupersedeNetwork(ctx, c.Existing.ID, id); err != nil {
			return overlay.Errorf(overlay.Exists, "%w (%v)", c, err)
		}
		engineNetwork, canRename = c.Engine, true
	}

	if !canRename {
		return nil
	}
	if err := f.applyName(ctx, cluster[id], engineNetwork); overlay.KindOf(err) != overlay.Exists {
		return nil
	}

	isWinner := func(n overlay.Network) bool { return n.Name == engineNetwork.Name && cluster[n.ID].Name != n.Name }
	if _, known := f.awaitNetwork(ctx, isWinner); known {
		return f.Admit(ctx, id)
	}
	return overlay.Errorf(overlay.Exists,
		"another host created a network named %s at the same time; run the command again", engineNetwork.Name)
}

// admitUnnamed decides on a network whose name cannot be determined, as when Docker restarts
// containers at boot. It has the requested settings, so it is admitted, unless it could be a
// duplicate of a network with a policy.
func (f *Follower) admitUnnamed(cause string) error {
	for _, n := range f.networks.Networks() {
		if n.Policy != nil {
			return overlay.Errorf(overlay.Unavailable,
				"cannot tell whether the new network has the name of one with a policy: %s; start the container again",
				cause)
		}
	}
	return nil
}

// awaitNetwork returns the networks that this node knows, and reports whether any matches. A
// network that was just created may take a moment to arrive from the managers.
func (f *Follower) awaitNetwork(
	ctx context.Context, matches func(overlay.Network) bool,
) (map[overlay.NetworkID]overlay.Network, bool) {
	ctx, cancel := context.WithTimeout(ctx, shortTimeout)
	defer cancel()

	for {
		cluster := maps.Collect(f.networks.Networks())
		if slices.ContainsFunc(slices.Collect(maps.Values(cluster)), matches) {
			return cluster, true
		}
		select {
		case <-ctx.Done():
			return nil, false
		case <-time.After(10 * time.Millisecond):
		}
	}
}

// applyName gives a network the name and labels that it has in the engine that created it.
func (f *Follower) applyName(ctx context.Context, n overlay.Network, e Network) error {
	update := overlay.NetworkUpdate{
		Name:       e.Name,
		Labels:     networkLabels(e),
		DropLabels: []string{docker.LabelAutoSubnets},
	}
	if self, name := f.networks.Self(); n.Scope() == overlay.ScopeCluster {
		update.Labels[docker.UsageLabel(self)] = name
	}
	_, err := f.networks.UpdateNetwork(ctx, n.ID, update)
	return err
}
