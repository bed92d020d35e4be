package cluster

import (
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/cluster/raftnode"
	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/overlay"
)

// consensus holds the replicated state and the means to change it. All of a manager's components
// share it.
type consensus struct {
	Config
	state  *state.State
	commit func(ctx context.Context, entry []byte) (any, error) // commits through Raft; returns an outcome
}

// machine adapts state.State to raftnode.State.
type machine struct{ *state.State }

// outcome is the result of a command, or the error that rejected it.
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

// stepID returns the ID for one step of the request in ctx, or "" if the request has no ID.
func stepID(ctx context.Context, step string) string {
	if req := rpc.RequestOf(ctx); req != "" {
		return req + " " + step
	}
	return ""
}

// alreadyApplied reports whether a step has already been applied, and returns its error. Removals
// check this first, because a retry after a lost response would no longer find the object.
func (c *consensus) alreadyApplied(ctx context.Context, step string) (bool, error) {
	return c.state.RequestApplied(stepID(ctx, step))
}

// propose commits a command and returns its result. step distinguishes the commands of one request,
// and must be the same in every version for retries to be recognized.
func propose[R any](
	ctx context.Context, c *consensus, step string, cmd state.Command,
) (result R, err error) {
	if err := c.authorize(ctx, cmd); err != nil {
		return result, err
	}
	b, err := state.EncodeBy(c.state.Level(), stepID(ctx, step), cmd, c.authorOf(ctx, cmd))
	if tooNew, ok := errors.AsType[*state.TooNew](err); ok {
		return result, c.explainTooNew(tooNew)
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
		return result, overlay.Errorf(overlay.Internal, "step %s returned unexpected result type %T", step, o.result)
	}
	return r, nil
}

// address returns a node's control address.
func (c *consensus) address(id overlay.NodeID) (netip.AddrPort, bool) {
	// Prefer gossip: a node moves before its entry is updated, and a starting manager has no state
	// until a leader is elected.
	if r, known := c.Observer.Record(id); known && r.Control.IsValid() {
		return r.Control, true
	}
	node, ok := c.state.View().Nodes[id]
	return node.Control, ok
}

// managersBelow returns the names of the managers that are not known to support a feature level.
func (c *consensus) managersBelow(level int) []string {
	return overlay.Behind(level, c.state.View().Managers(), c.Observer.Record)
}

// requireOnAllNodes returns an error for an operation while any node, workers included, is not known
// to support a feature level.
func (c *consensus) requireOnAllNodes(ctx context.Context, level int, operation string) error {
	return c.requireOn(ctx, slices.Collect(maps.Values(c.state.View().Nodes)), level, operation)
}

// requireOn is like requireOnAllNodes for the given nodes.
func (c *consensus) requireOn(ctx context.Context, nodes []overlay.Node, level int, operation string) error {
	c.awaitRecords(ctx, nodes)
	behind := overlay.Behind(level, nodes, c.Observer.Record)
	if len(behind) == 0 {
		return nil
	}
	slices.Sort(behind)
	return overlay.Waits(operation, level, behind)
}

// recordTimeout is how long a feature level check waits for the node records that it lacks.
const recordTimeout = 3 * time.Second

// awaitRecords waits briefly for the node records that gossip has not delivered yet, as happens
// right after this manager has started or a node has joined.
func (c *consensus) awaitRecords(ctx context.Context, nodes []overlay.Node) {
	unknown := func(n overlay.Node) bool {
		_, known := c.Observer.Record(n.ID)
		return !known
	}
	ctx, cancel := context.WithTimeout(ctx, recordTimeout)
	defer cancel()
	for slices.ContainsFunc(nodes, unknown) {
		select {
		case <-ctx.Done():
			return
		case <-time.After(recordTimeout / 100):
		}
	}
}

// explainTooNew returns an error that names the managers that must be upgraded first.
func (c *consensus) explainTooNew(tooNew *state.TooNew) error {
	if behind := c.managersBelow(tooNew.Level); len(behind) > 0 {
		return overlay.Waits(tooNew.Operation, tooNew.Level, behind)
	}
	return overlay.Errorf(overlay.Unavailable,
		"%w, which the managers are about to enable; try again", tooNew)
}

// findNode looks up a node by name, ID or ID prefix.
func (c *consensus) findNode(ref string) (overlay.Node, error) {
	nodes := slices.Collect(maps.Values(c.state.View().Nodes))
	return overlay.Find("node", ref, nodes, func(n overlay.Node) (string, string) {
		return string(n.ID), n.Name
	})
}

// findNetwork looks up a network by name, ID or ID prefix.
func (c *consensus) findNetwork(ref string) (overlay.Network, error) {
	if n, ok := c.state.NetworkNamed(ref); ok {
		return n, nil
	}
	return overlay.Find("network", ref,
		c.state.View().Networks(), func(n overlay.Network) (string, string) {
			return string(n.ID), n.Name
		})
}
