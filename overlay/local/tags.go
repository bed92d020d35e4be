package local

import (
	"context"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
)

// Tagger is a [Node] that can change the tags of its workloads.
type Tagger interface {
	UpdateTags(context.Context, overlay.TagRequest) (overlay.TagReply, error)
}

var tagsCall = calls.On(calls.User, calls.Here, "POST /v1/tags",
	"Change the tags of a running workload on this node, and wait until the nodes enforce them.",
	handleTags).Streamed()

func handleTags(ctx context.Context, n Node, _ calls.To, r overlay.TagRequest) (overlay.TagReply, error) {
	tagger, ok := n.(Tagger)
	if !ok {
		return overlay.TagReply{}, overlay.Errorf(overlay.Unsupported, "this daemon cannot change tags; upgrade it")
	}
	return tagger.UpdateTags(ctx, r)
}

// UpdateTags changes the tags of a running workload on this node. Repeating a request is safe.
func (c *Client) UpdateTags(ctx context.Context, r overlay.TagRequest) (overlay.TagReply, error) {
	return tagsCall.Ask(ctx, c.Client, calls.To{}, r)
}
