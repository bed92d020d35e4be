// Package hookrunner runs the operator's hooks on a manager, as package hook decides.
package hookrunner

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/hook"
	"github.com/heddle-net/heddle/overlay/httpjson"
	"github.com/heddle-net/heddle/overlay/problem"
)

const tick = time.Second

var (
	errDeposed  = errors.New("the Raft leader changed")
	errTimedOut = errors.New("it did not finish within " + hook.Timeout.String())
)

// Files are the hooks on this host.
type Files interface {
	Names() []string         // of those that can run, sorted
	Check(name string) error // returns why one cannot run
	Run(ctx context.Context, name string, values []string) overlay.HookRun
}

// Cluster is a manager's view of its cluster.
type Cluster interface {
	// Observe returns the present state, and a channel that is closed when the nodes may have changed.
	Observe() (hook.Observation, <-chan struct{})
	LeaderChanged() <-chan struct{}
	Verify(context.Context) error                     // confirms with a quorum that this manager leads
	Nodes(context.Context) ([]overlay.NodeRow, error) // asks the leader
}

// Runner owns a manager's schedule and its running hooks. Set the exported fields before first use.
type Runner struct {
	Cluster      Cluster
	Files        Files
	FilesChanged func() // called when the result of Files.Names has changed; must not block
	Log          *slog.Logger

	mu       sync.Mutex
	schedule hook.Schedule
	last     hook.Observation
	term     context.Context // kills the runs when the leadership changes or Run returns
	endTerm  context.CancelCauseFunc
	running  map[string]bool
	runs     sync.WaitGroup
}

// Run starts the hooks that are due until ctx is done, and then kills them.
func (r *Runner) Run(ctx context.Context) error {
	defer r.runs.Wait()
	r.term, r.endTerm = context.WithCancelCause(ctx) // start reads these only after the first step
	r.running = map[string]bool{}
	for {
		leaderChanged := r.Cluster.LeaderChanged()
		isIdle, nodesChanged := r.step(ctx)
		if ctx.Err() != nil { // after a step, so that no Try is about to start a run
			return nil
		}
		select {
		case <-time.After(tick): // even if idle, because each look at the state makes the next change copy a table
		case <-leaderChanged:
		case <-ctx.Done():
		}
		if isIdle {
			select {
			case <-nodesChanged:
			case <-leaderChanged:
			case <-ctx.Done():
			}
		}
	}
}

func (r *Runner) step(ctx context.Context) (isIdle bool, nodesChanged <-chan struct{}) {
	o, nodesChanged := r.Cluster.Observe()
	o.Installed[o.Self] = r.Files.Names()

	r.mu.Lock()
	defer r.mu.Unlock()
	if o.Leadership != r.last.Leadership {
		r.endTerm(errDeposed)
		r.term, r.endTerm = context.WithCancelCause(ctx)
	}
	if !slices.Equal(o.Installed[o.Self], r.last.Installed[o.Self]) {
		r.FilesChanged()
	}
	r.last = o
	r.schedule.Observe(o)
	for _, name := range r.schedule.Due() {
		r.start(ctx, name, nil)
	}
	return r.schedule.IsIdle(), nodesChanged
}

// start runs a hook in the background, or returns nil if it cannot run now. The leader uses its schedule's
// arguments, and a follower those that it has got from the leader. The caller must hold r.mu.
func (r *Runner) start(caller context.Context, name string, values []string) <-chan overlay.HookRun {
	isLeader, isFree := r.last.IsLeader, r.last.HasLeader && r.term.Err() == nil && !r.running[name]
	if isFree && isLeader {
		values = r.schedule.Start(name)
	}
	if !isFree || len(values) == 0 {
		return nil
	}

	r.running[name] = true
	ctx, cancel := context.WithTimeoutCause(r.term, hook.Timeout, errTimedOut)
	done := make(chan overlay.HookRun, 1)
	r.runs.Go(func() {
		defer cancel()
		defer context.AfterFunc(caller, cancel)()
		run := r.execute(ctx, name, values, isLeader)
		if run.Error != "" {
			r.Log.Warn("hook failed", "hook", name, "values", values, "err", run.Error)
		} else {
			r.Log.Info("hook succeeded", "hook", name, "values", values)
		}

		r.mu.Lock()
		defer r.mu.Unlock()
		delete(r.running, name)
		r.schedule.Finish(name, time.Now(), run.Error)
		done <- run
	})
	return done
}

func (r *Runner) execute(ctx context.Context, name string, values []string, isLeader bool) overlay.HookRun {
	if isLeader {
		if err := r.Cluster.Verify(ctx); err != nil {
			return overlay.HookRun{Error: "not started: " + err.Error()}
		}
	}
	return r.Files.Run(ctx, name, values)
}

// Try runs this manager's copy of a hook with the leader's arguments. A follower may do so, because its copy
// matters most after a failover; if the nodes change meanwhile, the leader's repeats correct the result.
func (r *Runner) Try(ctx context.Context, name string) (run overlay.HookRun, _ error) {
	if err := r.Files.Check(name); err != nil {
		return run, overlay.Errorf(overlay.Invalid, "cannot run hook %.80q: %w", name, err)
	}

	for ; ctx.Err() == nil; time.Sleep(tick / 4) {
		nodes, err := r.Cluster.Nodes(ctx)
		if err != nil {
			return run, overlay.Errorf(overlay.Unavailable, "cannot run hook %s, because no Raft leader responds; check `heddle status`", name)
		}
		values, err := hook.Arguments(name, nodes)
		if err != nil {
			return run, err
		} else if values == nil {
			httpjson.Waiting(ctx, "the leader to decide which nodes serve, which takes 20s after its start")
			continue
		}
		httpjson.Waiting(ctx, "hook "+name)

		r.mu.Lock()
		done := r.start(ctx, name, values)
		r.mu.Unlock()
		if done != nil {
			return <-done, nil
		}
	}
	return run, context.Cause(ctx)
}

// Of returns the state of a node's hooks.
func (r *Runner) Of(n overlay.Node) map[string]overlay.NodeHook {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.schedule.Of(n)
}

// Problems returns what is wrong with the hooks.
func (r *Runner) Problems() []problem.Problem {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.schedule.Problems(r.Files.Check)
}
