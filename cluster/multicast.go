package cluster

import (
	"context"

	"github.com/heddle-net/heddle/overlay"
)

// checkMulticastSupported returns an error if a network is to start carrying multicast while any
// node, workers included, runs a version that would not flood it.
func (ns *networks) checkMulticastSupported(ctx context.Context, from, to overlay.NetworkSpec) error {
	if from.HasMulticast() || !to.HasMulticast() {
		return nil
	}
	return ns.requireOnAllNodes(ctx, overlay.MulticastLevel, overlay.EnablingMulticast)
}
