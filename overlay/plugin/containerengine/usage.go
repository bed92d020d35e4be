package containerengine

import (
	"context"
	"maps"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// maxUsers bounds the usage labels of a network. One is enough to keep it, and further hosts add
// theirs when there is room.
const maxUsers = 8

// usageUpdates returns the label changes that record which networks this host needs: those that
// were created in its engine, and those that its containers, running or not, are connected to.
// Only networks created through Docker are labeled, since Docker cannot remove the others.
func usageUpdates(
	cluster map[overlay.NetworkID]overlay.Network, engine []Network, containers []Container,
	self overlay.NodeID, selfName string,
) map[overlay.NetworkID]overlay.NetworkUpdate {
	needed := map[overlay.NetworkID]bool{}
	for _, e := range engine {
		if id, ok := heddleNetwork(e, cluster); ok && (!e.isMirror() || isUsedBy(containers, e)) {
			needed[id] = true
		}
	}

	key := docker.UsageLabel(self)
	updates := map[overlay.NetworkID]overlay.NetworkUpdate{}
	for id, n := range cluster {
		isFromDocker := n.Labels[docker.LabelNetwork] != ""
		if !isFromDocker || n.Scope() != overlay.ScopeCluster || docker.IsUnnamed(n) {
			continue
		}

		_, recorded := n.Labels[key]
		switch {
		case recorded && !needed[id]:
			updates[id] = overlay.NetworkUpdate{DropLabels: []string{key}}
		case !recorded && needed[id] && len(docker.OtherUsers(n.Labels, self)) < maxUsers:
			updates[id] = overlay.NetworkUpdate{Labels: map[string]string{key: selfName}}
		}
	}
	return updates
}

// recordUsage applies usageUpdates. Failures are only logged: they are expected while no manager
// is reachable, and the next pass tries again.
func (f *Follower) recordUsage(ctx context.Context, _ func(error)) {
	self, selfName := f.networks.Self()
	cluster := maps.Collect(f.networks.Networks())
	maps.DeleteFunc(cluster, func(_ overlay.NetworkID, n overlay.Network) bool {
		return n.Labels[docker.LabelNetwork] == ""
	})
	if self == "" || len(cluster) == 0 {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	engine, containers, err := f.readEngine(ctx, f.inventory.all)
	if err != nil {
		return // syncNetworks reports it
	}

	updates := usageUpdates(cluster, engine, containers, self, selfName)
	endsUse := func(u overlay.NetworkUpdate) bool { return len(u.DropLabels) > 0 }
	if slices.ContainsFunc(slices.Collect(maps.Values(updates)), endsUse) { // another host could then remove the network
		if containers, err = f.inventory.relist(ctx); err != nil {
			return
		}
		updates = usageUpdates(cluster, engine, containers, self, selfName)
	}

	for id, update := range updates {
		if _, err := f.networks.UpdateNetwork(ctx, id, update); err != nil {
			f.log.Debug("failed to record this host's use of a network", "network", cluster[id].Name, "err", err)
		}
	}
}
