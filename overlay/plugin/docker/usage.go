package docker

import (
	"context"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

// UsageLabel returns the key of the label that records a node's use of a network.
func UsageLabel(node overlay.NodeID) string { return overlay.LabelUsedBy + string(node) }

// OtherUsers returns the names of the nodes, except self, that a network's labels record as users.
func OtherUsers(labels map[string]string, self overlay.NodeID) map[overlay.NodeID]string {
	users := map[overlay.NodeID]string{}
	for key, name := range labels {
		if id, ok := strings.CutPrefix(key, overlay.LabelUsedBy); ok && overlay.NodeID(id) != self {
			users[overlay.NodeID(id)] = name
		}
	}
	return users
}

// IsBookkeeping reports whether heddle, rather than the user, sets a network label.
func IsBookkeeping(key string) bool {
	return strings.HasPrefix(key, overlay.LabelUsedBy) || overlay.IsOwnerLabel(key) || slices.Contains([]string{
		LabelNetwork, LabelAutoSubnets, LabelIgnoredOptions, LabelInterfacePrefix, LabelChanged,
		overlay.LabelSavedMulticastRate,
	}, key)
}

// SupersedeNetwork removes a network that was created again with other settings, and gives its
// policy to the new one. It returns an error of kind InUse if the old one has to stay.
func (d *Driver) SupersedeNetwork(ctx context.Context, old, next overlay.NetworkID) error {
	return d.removeIfUnused(ctx, old, next)
}

// removeIfUnused ends this host's use of a network, and removes the network if it was created
// through Docker, no other host needs it, and no setting would be lost. Otherwise it returns an
// error of kind InUse. The successor, if any, inherits its policy.
func (d *Driver) removeIfUnused(ctx context.Context, id, successor overlay.NetworkID) error {
	n, known := d.node.Network(id)
	if !known {
		return nil
	}
	if n.Labels[LabelNetwork] == "" {
		return overlay.Errorf(overlay.InUse,
			"network %s was not created through Docker, so only `heddle network rm %s` removes it", n.Name, n.Name)
	}

	err := d.checkAndRemove(ctx, n, successor)
	switch overlay.KindOf(err) {
	case overlay.NotFound:
		return nil
	case overlay.Denied: // only a manager may remove it
		return overlay.Errorf(overlay.InUse, "%w", err)
	}
	return err
}

// checkAndRemove removes a network unless another host uses it or a setting would be lost.
func (d *Driver) checkAndRemove(ctx context.Context, n overlay.Network, successor overlay.NetworkID) error {
	if n.Scope() == overlay.ScopeCluster {
		if err := d.checkUnused(ctx, n); err != nil {
			return err
		}
	}
	if err := d.preserveSettings(ctx, n.ID, successor); err != nil {
		return err
	}
	return d.node.RemoveNetwork(ctx, n.ID)
}

// preserveSettings returns an error if removing a network would lose what was added to it with heddle.
// It asks the managers, because a change may not have reached this node yet.
func (d *Driver) preserveSettings(ctx context.Context, id, successor overlay.NetworkID) error {
	n, err := d.node.FetchNetwork(ctx, id)
	if err != nil {
		return err
	}

	if n.Name == ProvisionalName(n.Labels[LabelNetwork]) {
		return nil // at most, it has a copy of the policy of a network that it failed to supersede
	}

	added := addedSettings(n)
	hasPolicy := n.Policy != overlay.PolicySummary{}
	if hasPolicy && len(added) == 0 && successor != "" {
		return d.node.CopyPolicy(ctx, id, successor)
	}

	if hasPolicy {
		added = append(added, "policy")
	}
	if len(added) > 0 {
		return overlay.Errorf(overlay.InUse,
			"network %s has settings that Docker cannot restore (%s), so only `heddle network rm %[1]s` removes it",
			n.Name, strings.Join(added, ", "))
	}
	return nil
}

// checkUnused drops this host's label before it reads the others. Of two hosts that remove a
// network at the same time, at least one therefore sees no other user.
func (d *Driver) checkUnused(ctx context.Context, n overlay.Network) error {
	self, _ := d.node.Self()
	update := overlay.NetworkUpdate{DropLabels: []string{UsageLabel(self)}}
	labels, err := d.node.UpdateNetwork(ctx, n.ID, update)
	if err != nil {
		return err
	}

	var names []string
	for node, name := range OtherUsers(labels, self) {
		if !d.node.Removed(node) {
			names = append(names, name)
		}
	}
	if len(names) == 0 {
		return nil
	}
	slices.Sort(names)
	return overlay.Errorf(overlay.InUse, "network %s is still used by Docker on %s", n.Name, overlay.Several(names))
}
