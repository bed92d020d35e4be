package gossip

import (
	"context"
	"sync"
	"time"
)

// lifetime tracks a node's background goroutines.
type lifetime struct {
	context.Context // canceled by end
	cancel          context.CancelFunc

	mu   sync.Mutex
	work sync.WaitGroup
}

func newLifetime() *lifetime {
	l := &lifetime{}
	l.Context, l.cancel = context.WithCancel(context.Background())
	return l
}

// begin runs work in a goroutine, unless the lifetime has ended, and reports whether it did. work
// must return once the context is canceled.
func (l *lifetime) begin(work func()) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.Err() != nil {
		return false
	}
	l.work.Go(work)
	return true
}

// end cancels the context and prevents new work from starting.
func (l *lifetime) end() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.cancel()
}

// wait blocks until all started work has returned.
func (l *lifetime) wait() { l.work.Wait() }

// sleep reports false if ctx is done before d has passed.
func sleep(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-ctx.Done():
		return false
	}
}
