package rpc

import (
	"context"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
)

// Witness is a NodeBackend that tells the leader which other nodes it reaches.
type Witness interface {
	// Sightings does not wait for the probes that it starts. A later call returns their results.
	Sightings(context.Context, []overlay.NodeID) (map[overlay.NodeID]Sighting, error)
}

// Sighting is what one node observes of another.
type Sighting struct {
	Daemon bool `json:"daemon,omitempty"` // it responds to gossip
	// DataPaths has a state for each transport that leads to its workloads, which is empty at first.
	DataPaths []overlay.DataPathState `json:"dataPaths,omitempty"`
}

var sightings = calls.On(calls.Operator, calls.Here, "POST /v1/node/sightings", // level 12
	"Reports whether the node reaches other nodes and their workloads.", calls.With(Witness.Sightings))

// Sightings asks a node what it observes of others.
func (c *NodeClient) Sightings(
	ctx context.Context, node overlay.NodeID, others []overlay.NodeID,
) (map[overlay.NodeID]Sighting, error) {
	if own, ok := c.own.(Witness); ok && node == c.self {
		return own.Sightings(ctx, others)
	}

	return sightings.Ask(ctx, calls.Client{Send: c.sender(node)}, calls.To{}, others)
}
