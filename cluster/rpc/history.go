package rpc

import (
	"context"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
)

// History is what somebody has heard of the managers' word: all up to an entry of the log. Without
// a digest, as where the cluster is below level 7, it fits every other.
type History struct {
	Entry  uint64 `json:"entry"`
	Digest string `json:"digest,omitempty"`
}

func historyOf(f *overlay.Facts) History { return History{since(f), f.Digest} }

// Differs says whether two came equally far and heard other things.
func (h History) Differs(from History) bool {
	return h.Entry == from.Entry && h.Digest != "" && from.Digest != "" && h.Digest != from.Digest
}

var history = calls.On(calls.Operator, calls.Here, "POST /v1/manager/history", // level 7
	"Tells the digest of what the manager has said up to an entry of its log.",
	func(_ context.Context, b Backend, _ calls.To, entry uint64) (History, error) {
		return b.History(entry), nil
	})

// Late is what a node holds of an earlier epoch that did not answer when that ended.
type Late struct {
	Node overlay.NodeID `json:"node"`
	Held overlay.Held   `json:"held"`
}

var learn = calls.On(calls.Operator, calls.Leader, "POST /v1/manager/learn", // level 7
	"Takes over what a node holds of an earlier epoch.", calls.With(Backend.Learn))

// Learn has the leader take over what a node holds of an earlier epoch.
func (c *Client) Learn(ctx context.Context, l Late) (revision uint64, err error) {
	return learn.Ask(ctx, c.asked(), calls.To{}, l)
}

// History asks another manager what it has said up to an entry of the log.
func (h *Holders) History(
	ctx context.Context, manager overlay.NodeID, entry uint64,
) (History, error) {
	return history.Ask(ctx, calls.Client{Send: h.to(manager)}, calls.To{}, entry)
}
