//go:build linux

package daemon

import "context"

// tasks is a group of goroutines that stop one at a time, in reverse start order. A task can
// therefore depend on all tasks started before it.
type tasks struct {
	failed   func(name string, err error) // called when a task fails before it is stopped
	cleanups []func()
}

// start runs a task in a goroutine until stop is called.
func (t *tasks) start(name string, run func(context.Context) error) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		if err := run(ctx); err != nil && ctx.Err() == nil {
			t.failed(name, err)
		}
	}()

	t.atStop(func() {
		cancel()
		<-done
	})
}

// atStop registers a cleanup function, which stop calls in the same order as it stops tasks.
func (t *tasks) atStop(cleanup func()) { t.cleanups = append(t.cleanups, cleanup) }

// stop stops all tasks and waits for them.
func (t *tasks) stop() {
	for i := len(t.cleanups) - 1; i >= 0; i-- {
		t.cleanups[i]()
	}
	t.cleanups = nil
}
