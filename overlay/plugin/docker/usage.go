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
	return strings.HasPrefix(key, overlay.LabelUsedBy) || slices.Contains(
		[]string{LabelNetwork, LabelAutoSubnets, LabelIgnoredOptions, LabelInterfacePrefix}, key)
}

// RemoveIfUnused ends this host's use of a network, and removes the network if it was created
// through Docker and no other host needs it. Otherwise it returns an error of kind InUse.
func (d *Driver) RemoveIfUnused(ctx context.Context, id overlay.NetworkID) error {
	n, known := d.node.Network(id)
	if !known {
		return nil
	}
	if n.Labels[LabelNetwork] == "" {
		return overlay.Errorf(overlay.InUse, "network %s was not created through Docker, so only `heddle network rm %s` removes it", n.Name, n.Name)
	}
	var err error
	if n.Scope() == overlay.ScopeCluster {
		err = d.checkUnused(ctx, n)
	}
	if err == nil {
		err = d.node.RemoveNetwork(ctx, id)
	}
	if kind := overlay.KindOf(err); kind == overlay.NotFound {
		return nil
	} else if kind == overlay.Denied { // only a manager may remove it
		return overlay.Errorf(overlay.InUse, "%w", err)
	}
	return err
}

// checkUnused drops this host's label before it reads the others. Of two hosts that remove a
// network at the same time, at least one therefore sees no other user.
func (d *Driver) checkUnused(ctx context.Context, n overlay.Network) error {
	self, _ := d.node.Self()
	labels, err := d.node.UpdateNetwork(ctx, n.ID, overlay.NetworkUpdate{DropLabels: []string{UsageLabel(self)}})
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
