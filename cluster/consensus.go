package cluster

import (
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/cluster/raftnode"
	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/overlay"
)

// consensus is what the managers agree on, and how one of them changes it. Each part of a manager
// has it, and keeps what else it knows to itself.
type consensus struct {
	Config
	state  *state.State
	commit func(ctx context.Context, entry []byte) (any, error) // by Raft; answers an outcome
}

// machine fits the state to raftnode.
type machine struct{ *state.State }

// outcome is what a command came to: a result, or the error that is its answer.
type outcome struct {
	result any
	err    error
}

func (s machine) Apply(index uint64, entry []byte) (any, error) {
	r, err := s.State.Apply(index, entry)
	if err != nil && state.Fatal(err) {
		return nil, err
	}
	return outcome{r, err}, nil
}

func (s machine) Snapshot() (raftnode.SnapshotWriter, error) {
	return s.State.Snapshot().Write, nil
}

// requestOf is the ID of a step of the request that ctx belongs to, or "".
func requestOf(ctx context.Context, step string) string {
	if req := rpc.RequestOf(ctx); req != "" {
		return req + " " + step
	}
	return ""
}

// answered says whether a step was done before, and how it ended: its answer may have been lost.
// Who removes asks it first, since what is gone is not found again.
func (c *consensus) answered(ctx context.Context, step string) (bool, error) {
	return c.state.Answered(requestOf(ctx, step))
}

// propose commits a command. step tells the commands of one request apart.
func propose[R any](
	ctx context.Context, c *consensus, step string, cmd state.Command,
) (result R, err error) {
	b, err := state.Encode(c.state.Level(), requestOf(ctx, step), cmd)
	if early, ok := errors.AsType[*state.TooNew](err); ok {
		return result, c.waits(early)
	}
	if err != nil {
		return result, err
	}
	v, err := c.commit(ctx, b)
	if err != nil {
		return result, err
	}
	o := v.(outcome)
	if o.err != nil {
		return result, o.err
	}
	r, ok := o.result.(R)
	if !ok {
		return result, overlay.Errorf(overlay.Internal, "%s was answered with a %T", step, o.result)
	}
	return r, nil
}

// address is where a node answers managers.
func (c *consensus) address(id overlay.NodeID) (netip.AddrPort, bool) {
	// A node moves before its row does, and managers that start have no rows until one leads.
	if r, said := c.Observer.Record(id); said && r.Control.IsValid() {
		return r.Control, true
	}
	row, ok := c.state.View().Nodes[id]
	return row.Control, ok
}

// behind names the managers that are not known to read a feature level.
func (c *consensus) behind(level int) []string {
	return overlay.Behind(level, c.state.View().Managers(), c.Observer.Record)
}

// waits says for whom a command waits.
func (c *consensus) waits(early *state.TooNew) error {
	if behind := c.behind(early.Level); len(behind) > 0 {
		return overlay.Waits(early.Doing, early.Level, behind)
	}
	return overlay.Errorf(overlay.Unavailable,
		"%w, which the managers agree on in a moment; try again", early)
}

// findNode is the node that people call so.
func (c *consensus) findNode(ref string) (overlay.Node, error) {
	rows := slices.Collect(maps.Values(c.state.View().Nodes))
	return overlay.Find("node", ref, rows, func(n overlay.Node) (string, string) {
		return string(n.ID), n.Name
	})
}

// findNetwork is the network that people call so.
func (c *consensus) findNetwork(ref string) (overlay.Network, error) {
	if n, ok := c.state.NetworkNamed(ref); ok {
		return n, nil
	}
	return overlay.Find("network", ref,
		c.state.View().Networks(), func(n overlay.Network) (string, string) {
			return string(n.ID), n.Name
		})
}
