//go:build linux

package robustness

import (
	"context"
	"errors"
	"sync"
	"time"
)

// task is a goroutine that checks something repeatedly, until it is stopped or the check fails.
type task struct {
	stop  func() // returns when the goroutine has ended
	hurry chan struct{}

	mu       sync.Mutex
	began    time.Time // the latest check
	streak   int       // successes in a row
	lastGood time.Time // when the latest of them began
	lastErr  error
	ended    bool
}

// start calls check until it is fatal. A check that stop interrupts does not count.
func (t *task) start(interval time.Duration, check func(context.Context) (fatal bool, err error), onFatal func(error)) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	t.hurry, t.began = make(chan struct{}, 1), time.Now()
	t.stop = func() {
		cancel()
		running.Wait()
	}

	running.Go(func() {
		tick := time.NewTicker(interval)
		defer tick.Stop()
		for {
			t.begin()
			fatal, err := check(ctx)
			if ctx.Err() != nil {
				return
			}
			if fatal {
				onFatal(err)
			}
			t.record(fatal, err)
			if fatal {
				return
			}

			select {
			case <-tick.C:
			case <-t.hurry:
			case <-ctx.Done():
				return
			}
		}
	})
}

// checkAfter makes the next check begin without delay, unless one has begun after since.
func (t *task) checkAfter(since time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.began.After(since) {
		return
	}

	select {
	case t.hurry <- struct{}{}:
	default:
	}
}

func (t *task) begin() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.began = time.Now()
}

func (t *task) record(fatal bool, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.ended = fatal
	if err != nil {
		t.streak, t.lastErr = 0, err
		return
	}
	t.streak++
	t.lastGood = t.began
}

// pending returns nil if the task has succeeded n times in a row, the last time after since. A
// task that has ended has already reported why.
func (t *task) pending(n int, since time.Time) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ended || t.streak >= n && t.lastGood.After(since) {
		return nil
	}
	if t.lastErr == nil {
		return errors.New("no result yet")
	}
	return t.lastErr
}
