package rpc

import (
	"context"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
)

// History identifies the history of the cluster state up to a log index. Without a digest, as below
// feature level 7, it matches any history.
type History struct {
	Entry  uint64 `json:"entry"`
	Digest string `json:"digest,omitempty"`
}

func historyOf(state *overlay.ClusterState) History {
	return History{Entry: baseRevision(state), Digest: state.Digest}
}

// Differs reports whether two histories have different digests at the same index.
func (h History) Differs(other History) bool {
	return h.Entry == other.Entry && h.Digest != "" && other.Digest != "" && h.Digest != other.Digest
}

var history = calls.On(calls.Operator, calls.Here, "POST /v1/manager/history", // level 7
	"Returns the manager's history digest at a log index.",
	func(_ context.Context, b Backend, _ calls.To, entry uint64) (History, error) {
		return b.History(entry), nil
	})

// LateState is the state of a node that was unreachable when its epoch ended.
type LateState struct {
	Node overlay.NodeID `json:"node"`
	Held overlay.Held   `json:"held"`
}

var learn = calls.On(calls.Operator, calls.Leader, "POST /v1/manager/learn", // level 7
	"Merges a node's state from an earlier epoch.", calls.With(Backend.Learn)).Lengthy()

// Learn asks the leader to merge a node's state from an earlier epoch.
func (c *Client) Learn(ctx context.Context, late LateState) (revision uint64, err error) {
	return learn.Ask(ctx, c.callClient(), calls.To{}, late)
}

// History returns another manager's history digest at a log index.
func (c *NodeClient) History(
	ctx context.Context, manager overlay.NodeID, entry uint64,
) (History, error) {
	return history.Ask(ctx, calls.Client{Send: c.sender(manager)}, calls.To{}, entry)
}
