package agent

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// loop is the handle through which other goroutines run functions in the event loop.
type loop struct {
	*common
	calls   chan func(*state)
	stopped chan struct{}
	tasks   sync.WaitGroup // goroutines that Run waits for
}

var errStopping = overlay.Errorf(overlay.Unavailable, "the daemon is stopping; try again after it has restarted")

// do runs f in the loop and waits for it to return. f must not retain the state.
func (l *loop) do(ctx context.Context, f func(*state)) error {
	done := make(chan struct{})
	call := func(st *state) {
		defer close(done)
		f(st)
	}

	select {
	case l.calls <- call:
		<-done
		return nil
	case <-l.stopped:
		return errStopping
	case <-ctx.Done():
		return overlay.Errorf(overlay.Unavailable, "gave up waiting for the agent: %w", ctx.Err())
	}
}

// try is like do for a function that can fail.
func (l *loop) try(ctx context.Context, f func(*state) error) error {
	var result error
	if err := l.do(ctx, func(st *state) { result = f(st) }); err != nil {
		return err
	}
	return result
}

// retryWhileBusy is like try. If f returns the channel of a pending operation, retryWhileBusy waits
// for that operation and runs f again. what describes the operation, as for await.
func (l *loop) retryWhileBusy(
	ctx context.Context, what string, f func(*state) (busy chan struct{}, err error),
) error {
	for {
		var busy chan struct{}
		err := l.try(ctx, func(st *state) (err error) {
			busy, err = f(st)
			return err
		})
		if err != nil || busy == nil {
			return err
		}

		if err := l.await(ctx, busy, what); err != nil {
			return err
		}
	}
}

// background runs f in a goroutine that Run waits for.
func (l *loop) background(f func()) {
	l.tasks.Go(f)
}

// save writes a change to disk. It must not be called from the loop.
func (l *loop) save(change Change) error {
	if err := l.Store.Save(change); err != nil || len(change.Delete) == 0 {
		return err
	}

	return l.do(context.Background(), func(st *state) {
		if n := st.networks[change.Network]; n != nil {
			n.pendingDeletes = slices.DeleteFunc(n.pendingDeletes, func(id overlay.EndpointID) bool {
				return slices.Contains(change.Delete, id)
			})
		}
	})
}

// saveOrDefer saves a change that is not Refusable, for a caller that must continue without the disk.
func (l *loop) saveOrDefer(change Change) {
	if err := l.save(change); err != nil && !errors.Is(err, errStopping) {
		l.Log.Warn("failed to save a change; it applies, and is saved when the disk works again",
			"network", change.Network, "err", err)
	}
}

// spawn runs f outside the loop, for work that may block.
func (st *state) spawn(f func(*Agent)) {
	st.agent.background(func() { f(st.agent) })
}

// sleep sleeps for d or until ctx is done.
func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}

// await waits for done to be closed, which a loop that has stopped never does. what describes the wait
// in the error if ctx ends first.
func (l *loop) await(ctx context.Context, done <-chan struct{}, what string) error {
	select {
	case <-done:
		return nil
	case <-l.stopped:
		return errStopping
	case <-ctx.Done():
		return overlay.Errorf(overlay.Unavailable, "gave up waiting for %s: %w", what, ctx.Err())
	}
}

// firstError returns the first non-nil error.
func firstError(errs ...error) error {
	for _, err := range errs {
		if err != nil {
			return err
		}
	}
	return nil
}
