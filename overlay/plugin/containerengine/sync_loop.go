package containerengine

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/heddle-net/heddle/internal/wake"
)

// syncLoop is the state of one reconcile loop. The loops run independently, because the engine may
// block on other services while it creates a network.
type syncLoop struct {
	changed wake.Signal // something has changed in the engine or in heddle

	mu       sync.Mutex
	problems []string
}

func newSyncLoop() *syncLoop { return &syncLoop{changed: wake.New()} }

// runLoop calls reconcile after every change, and periodically, until ctx is done. The errors that
// a pass gives to report become the loop's problems; report ignores nil.
func (f *Follower) runLoop(
	ctx context.Context, loop *syncLoop, reconcile func(ctx context.Context, report func(error)),
) {
	delay := resyncInterval
	for {
		select {
		case <-ctx.Done():
			return
		case <-loop.changed:
			delay = settleTime
		case <-time.After(delay):
			delay = min(3*delay, resyncInterval) // back off gradually, since a failed step may succeed soon
		}

		var problems []string
		reconcile(ctx, func(err error) {
			if err != nil {
				problems = append(problems, strings.ReplaceAll(err.Error(), "\n", "; "))
			}
		})
		if ctx.Err() == nil {
			f.setProblems(loop, problems)
		}
	}
}

// setProblems stores a loop's problems and logs the new ones.
func (f *Follower) setProblems(loop *syncLoop, problems []string) {
	for _, p := range loop.replaceProblems(problems) {
		f.log.Warn(p)
	}
}

// currentProblems returns the problems found by the last pass.
func (s *syncLoop) currentProblems() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.problems
}

// replaceProblems replaces the problems and returns those that are new.
func (s *syncLoop) replaceProblems(problems []string) (added []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, p := range problems {
		if !slices.Contains(s.problems, p) {
			added = append(added, p)
		}
	}
	s.problems = problems
	return added
}
