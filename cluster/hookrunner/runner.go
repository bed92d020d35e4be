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

const (
	tick          = time.Second
	verifyTimeout = 10 * time.Second
)

var (
	errDeposed  = errors.New("the Raft leader changed")
	errStopped  = errors.New("the manager stopped")
	errTimedOut = errors.New("it did not finish within " + hook.Timeout.String())
)

// Files are the hooks on this host.
type Files interface {
	// Names returns the hooks that can run, sorted.
	Names() []string
	// Check returns why a hook cannot run, or nil.
	Check(name string) error
	// Run runs a hook, and kills it when ctx is done.
	Run(ctx context.Context, name string, values []string) overlay.HookRun
}

// Cluster is a manager's view of its cluster.
type Cluster interface {
	// Observe returns the present state, without this manager's own hooks, and a channel that is closed when
	// the nodes may have changed.
	Observe() (hook.Observation, <-chan struct{})
	LeaderChanged() <-chan struct{}
	// Verify confirms with a quorum that this manager is the leader.
	Verify(context.Context) error
	// AskLeader returns the leader's reports.
	AskLeader(context.Context) (hook.Reports, error)
}

// Runner owns a manager's schedule and its running hooks. Set the exported fields before first use.
type Runner struct {
	Cluster      Cluster
	Files        Files
	FilesChanged func() // called when the result of Files.Names has changed; must not block
	Log          *slog.Logger

	mu         sync.Mutex
	schedule   hook.Schedule
	leadership hook.Leadership
	installed  []string
	running    map[string]context.CancelCauseFunc
	isStopped  bool
	runs       sync.WaitGroup
}

// Run starts the hooks that are due until ctx is done, and then kills them.
func (r *Runner) Run(ctx context.Context) error {
	defer r.stop()
	for ctx.Err() == nil {
		leaderChanged := r.Cluster.LeaderChanged()
		r.mu.Lock()
		nodesChanged := r.observe()
		for _, name := range r.schedule.Due() {
			r.start(context.Background(), name, nil)
		}
		isIdle := r.schedule.IsIdle() && len(r.running) == 0
		r.mu.Unlock()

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
	return nil
}

func (r *Runner) stop() {
	r.mu.Lock()
	r.isStopped = true
	r.kill(errStopped)
	r.mu.Unlock()
	r.runs.Wait()
}

// kill ends all runs. The caller must hold r.mu.
func (r *Runner) kill(cause error) {
	for _, cancel := range r.running {
		cancel(cause)
	}
}

// observe updates the schedule. The caller must hold r.mu.
func (r *Runner) observe() (nodesChanged <-chan struct{}) {
	o, nodesChanged := r.Cluster.Observe()
	if o.Leadership != r.leadership {
		r.leadership = o.Leadership
		r.kill(errDeposed)
	}
	if names := r.Files.Names(); !slices.Equal(names, r.installed) {
		r.installed = names
		r.FilesChanged()
	}
	o.Installed[o.Self] = r.installed
	r.schedule.Observe(o)
	return nodesChanged
}

// start runs a hook in the background, or returns nil if it cannot run now. The leader uses its schedule's
// arguments, and a follower those that it has got from the leader. The caller must hold r.mu.
func (r *Runner) start(ctx context.Context, name string, values []string) <-chan overlay.HookRun {
	if r.isStopped || r.running[name] != nil || !r.leadership.HasLeader {
		return nil
	}
	isLeader := r.leadership.IsLeader
	if isLeader {
		values = r.schedule.Start(name)
	}
	if len(values) == 0 {
		return nil
	}

	ctx, cancel := context.WithCancelCause(ctx)
	if r.running == nil {
		r.running = map[string]context.CancelCauseFunc{}
	}
	r.running[name] = cancel
	done := make(chan overlay.HookRun, 1)
	r.runs.Go(func() {
		defer cancel(nil)
		run := r.execute(ctx, name, values, isLeader)

		r.mu.Lock()
		delete(r.running, name)
		isNews := r.schedule.Finish(name, time.Now(), run.Error)
		r.mu.Unlock()
		if run.Error != "" {
			r.Log.Warn("hook failed", "hook", name, "values", values, "err", run.Error)
		} else if isNews {
			r.Log.Info("hook announced the serving nodes", "hook", name, "values", values)
		}
		done <- run
	})
	return done
}

func (r *Runner) execute(ctx context.Context, name string, values []string, isLeader bool) overlay.HookRun {
	if isLeader {
		verifyCtx, cancel := context.WithTimeout(ctx, verifyTimeout)
		defer cancel()
		if err := r.Cluster.Verify(verifyCtx); err != nil {
			return overlay.HookRun{Error: "not started: " + err.Error()}
		}
	}

	ctx, cancel := context.WithTimeoutCause(ctx, hook.Timeout, errTimedOut)
	defer cancel()
	return r.Files.Run(ctx, name, values)
}

// Try runs this manager's copy of a hook with the leader's arguments. A follower may do so, because its copy
// matters most after a failover; if the nodes change meanwhile, the leader's repeats correct the result.
func (r *Runner) Try(ctx context.Context, name string) (overlay.HookRun, error) {
	if err := r.Files.Check(name); err != nil {
		return overlay.HookRun{}, overlay.Errorf(overlay.Invalid, "cannot run hook %.80q: %w", name, err)
	}

	for {
		reports, err := r.Cluster.AskLeader(ctx)
		switch report := reports[name]; {
		case err != nil:
			return overlay.HookRun{}, err
		case report.IsStarting:
			httpjson.Waiting(ctx, "the leader to find the nodes after its start")
		case len(report.Values) == 0:
			return overlay.HookRun{}, overlay.Errorf(overlay.Invalid,
				"cannot run hook %s: no node with its label is up and not drained; run `heddle node update NODE --label-add heddle.hook.%[1]s=VALUE`", name)
		default:
			httpjson.Waiting(ctx, "hook "+name)
			r.mu.Lock()
			r.observe()
			done := r.start(ctx, name, report.Values)
			r.mu.Unlock()
			if done != nil {
				return <-done, nil
			}
		}

		select {
		case <-time.After(tick):
		case <-ctx.Done():
			return overlay.HookRun{}, context.Cause(ctx)
		}
	}
}

// Reports returns the present state of all hooks for one node.
func (r *Runner) Reports(id overlay.NodeID) hook.Reports {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.observe()
	return r.schedule.Reports(id)
}

// Announced returns the hooks whose last successful run had a node, with the time of that run.
func (r *Runner) Announced(id overlay.NodeID) map[string]time.Time {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.schedule.Announced(id)
}

// Problems returns what is wrong with the hooks.
func (r *Runner) Problems() []problem.Problem {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.schedule.Problems(r.Files.Check)
}
