//go:build linux

package harness

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/heddle-net/heddle/e2e/lab"
)

// TraceResult is the part of heddle trace's JSON output that the tests read.
type TraceResult struct{ There, Back TracedPath }

// TracedPath is one direction of a trace.
type TracedPath struct {
	Answer string
	Stages []TracedStage
	Fault  *TracedStage
}

// TracedStage is one step of a TracedPath.
type TracedStage struct{ Name, Node, Found, Probe, Mend string }

// faultLocation returns where the path fails, as "STAGE on NODE", or "" if it does not.
func (p TracedPath) faultLocation() string {
	if p.Fault == nil {
		return ""
	}
	return p.Fault.Name + " on " + p.Fault.Node
}

// Has reports whether the path has a stage on a node.
func (p TracedPath) Has(stage, node string) bool {
	return slices.ContainsFunc(p.Stages, func(s TracedStage) bool { return s.Name == stage && s.Node == node })
}

// AwaitTrace is like checkTrace, but waits for the nodes to converge.
func (env Env) AwaitTrace(h *lab.Host, wantForward, wantReturn string, args ...string) (got TraceResult) {
	env.T.Helper()
	env.WaitFor(SlowTimeout, fmt.Sprint("trace ", args), func(ctx context.Context) (err error) {
		got, err = RunTrace(ctx, h, wantForward, wantReturn, args...)
		return err
	})
	return got
}

// RunTrace runs heddle trace on h. It returns an error unless the paths fail at the given places.
func RunTrace(ctx context.Context, h *lab.Host, wantForward, wantReturn string, args ...string) (got TraceResult, _ error) {
	out, err := h.Output(ctx, append([]string{"heddle", "trace", "--format", "json"}, args...)...)
	if jerr := json.Unmarshal([]byte(out), &got); jerr != nil {
		return got, fmt.Errorf("trace %v: %v, %v: %q", args, err, jerr, out)
	}
	if got.There.faultLocation() != wantForward || got.Back.faultLocation() != wantReturn || (err == nil) != (wantForward+wantReturn == "") {
		return got, fmt.Errorf("trace %v: %q and %q, want %q and %q; %v\n%s", args, got.There.faultLocation(), got.Back.faultLocation(), wantForward, wantReturn, err, out)
	}
	return got, nil
}
