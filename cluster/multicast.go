package cluster

import (
	"maps"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// checkMulticastSupported returns an error if a network is to start carrying multicast while any
// node, workers included, runs a version that would not flood it.
func (ns *networks) checkMulticastSupported(from, to overlay.NetworkSpec) error {
	if from.HasMulticast() || !to.HasMulticast() {
		return nil
	}
	nodes := slices.Collect(maps.Values(ns.state.View().Nodes))
	behind := overlay.Behind(overlay.MulticastLevel, nodes, ns.Observer.Record)
	if len(behind) == 0 {
		return nil
	}
	slices.Sort(behind)
	return overlay.Waits(overlay.EnablingMulticast, overlay.MulticastLevel, behind)
}
