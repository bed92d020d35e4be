//go:build linux

package daemon

import (
	"context"
)

// tasks are what runs beside each other. Each may use those that began before it: they end in the
// reverse order, and none before the later ones have.
type tasks struct {
	failed func(what string, err error) // told when one ends by itself with an error
	ends   []func()
}

// start runs a task until stop.
func (t *tasks) start(what string, run func(context.Context) error) {
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		if err := run(ctx); err != nil && ctx.Err() == nil {
			t.failed(what, err)
		}
	}()
	t.atStop(func() { cancel(); <-ended })
}

// atStop has stop call end in its turn, as it ends a task that is started here.
func (t *tasks) atStop(end func()) { t.ends = append(t.ends, end) }

// stop ends all tasks, and waits for them.
func (t *tasks) stop() {
	for i := len(t.ends) - 1; i >= 0; i-- {
		t.ends[i]()
	}
	t.ends = nil
}
