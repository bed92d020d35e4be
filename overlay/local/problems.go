package local

import (
	"context"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/problem"
)

// ProblemLister is a [Node] that can collect the problems of its cluster.
type ProblemLister interface {
	AllProblems(context.Context) ([]problem.NodeReport, error)
}

var problemsCall = calls.On(calls.User, calls.Here, "GET /v1/problems",
	"Get the problems of this node or, on a manager, of all nodes.", handleProblems)

var errNoProblemList = overlay.Errorf(overlay.Unsupported, "this daemon has no list of problems; upgrade and restart heddle")

func handleProblems(ctx context.Context, n Node, _ calls.To, _ calls.None) ([]problem.NodeReport, error) {
	lister, ok := n.(ProblemLister)
	if !ok {
		return nil, errNoProblemList
	}
	return lister.AllProblems(ctx)
}

// Problems returns the problems of this node or, on a manager, of all nodes. One that does not answer has
// the problem [problem.NotChecked].
func (c *Client) Problems(ctx context.Context) ([]problem.NodeReport, error) {
	return problemsCall.Ask(ctx, c.Client, calls.To{}, calls.None{})
}
