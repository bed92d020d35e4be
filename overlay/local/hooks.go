package local

import (
	"context"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
)

// HookRunner is a [Node] that can run hooks.
type HookRunner interface {
	RunHook(ctx context.Context, name string) (overlay.HookRun, error)
}

var runHookCall = calls.On(calls.User, calls.Here, "POST /v1/hooks/{ref}/run",
	"Run this manager's copy of a hook with the nodes that serve. A failure of the hook is part of the result.",
	handleRunHook).Streamed()

func handleRunHook(ctx context.Context, n Node, to calls.To, _ calls.None) (overlay.HookRun, error) {
	if r, ok := n.(HookRunner); ok {
		return r.RunHook(ctx, to.Ref)
	}
	return overlay.HookRun{}, overlay.Errorf(overlay.Unsupported, "this daemon does not support hooks; upgrade it")
}

// RunHook runs this manager's copy of a hook with the nodes that serve, and waits for it.
func (c *Client) RunHook(ctx context.Context, name string) (overlay.HookRun, error) {
	return runHookCall.Ask(ctx, c.Client, calls.To{Ref: name}, calls.None{})
}
