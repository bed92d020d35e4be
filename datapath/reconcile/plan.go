package reconcile

import (
	"context"
	"fmt"

	"github.com/heddle-net/heddle/datapath"
)

// plan is a request for the differences between the desired and observed state.
type plan struct {
	ctx    context.Context
	answer chan planned // size 1
}

type planned struct {
	differences []datapath.Difference
	err         error
}

// Plan reads the kernel state and returns its differences from the desired state, with the
// operation that corrects each. It changes nothing.
func (l *Loop) Plan(ctx context.Context) ([]datapath.Difference, error) {
	p := plan{ctx, make(chan planned, 1)}
	select {
	case l.plans <- p:
	case <-ctx.Done():
		return nil, fmt.Errorf("failed to wait for the reconciler: %w", ctx.Err())
	}

	select {
	case a := <-p.answer:
		return a.differences, a.err
	case <-ctx.Done():
		return nil, fmt.Errorf("failed to read kernel state: %w", ctx.Err())
	}
}

// Wanted returns the desired state, or nil before the first Set. The caller must not modify it.
func (l *Loop) Wanted() *datapath.Config {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.want
}

// plan serves a Plan request. It does not update the cache, so that drift is still counted when it
// is repaired.
func (w *worker) plan(p plan) {
	want := w.Wanted()
	if want == nil {
		p.answer <- planned{}
		return
	}

	observed, err := w.kernel.Read(p.ctx, want)
	if err != nil {
		p.answer <- planned{err: fmt.Errorf("failed to read kernel state: %w", err)}
		return
	}

	if w.cache != nil {
		observed.KeepUnreadable(w.cache)
	}
	p.answer <- planned{differences: datapath.Differences(observed, datapath.Diff(observed, want))}
}
