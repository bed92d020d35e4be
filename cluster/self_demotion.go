package cluster

import (
	"context"
	"maps"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
)

// RequestNodeUpdate asks the managers to update a node. self is the calling node before the update.
//
// A manager that demotes itself loses the privilege that the request needs, so every later attempt of
// that request is denied. The client makes another attempt if the first is slow, or if the demotion
// interrupts it. The node's row then shows whether the request has succeeded.
func RequestNodeUpdate(
	ctx context.Context, managers calls.Client, self overlay.Node, ref string, u overlay.NodeUpdate,
) (overlay.NodeRow, error) {
	row, err := managers.UpdateNode(ctx, ref, u)
	mayDemoteSelf := self.Role == overlay.Manager && u.Role == overlay.Worker
	if !mayDemoteSelf || overlay.KindOf(err) != overlay.Denied {
		return row, err
	}

	all, listErr := managers.Nodes(ctx)
	if listErr != nil {
		return row, listErr
	}
	current, findErr := overlay.Find("node", ref, all, func(n overlay.NodeRow) (id, name string) {
		return string(n.ID), n.Name
	})
	if findErr != nil || current.ID != self.ID || !reflectsUpdate(current, u) {
		return row, err
	}
	return current, nil
}

// reflectsUpdate reports whether a node already has every value that an update sets.
func reflectsUpdate(n overlay.NodeRow, u overlay.NodeUpdate) bool {
	labels, err := overlay.Relabelled(n.Labels, u.DropLabels, u.Labels)
	hasLabels := err == nil && maps.Equal(labels, n.Labels)
	hasAvailability := u.Availability == "" || n.Availability == u.Availability
	return n.Role == u.Role && hasAvailability && hasLabels
}
