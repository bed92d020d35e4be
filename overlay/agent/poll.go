package agent

import (
	"context"
	"sync"
	"time"

	"github.com/heddle-net/heddle/internal/wake"
)

// every calls f at intervals of d until ctx is done.
func every(ctx context.Context, d time.Duration, f func()) {
	tick := time.NewTicker(d)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			f()
		}
	}
}

// poll calls check at intervals of d until ctx is done. If check reports that the node has nothing
// of its kind to check, polling stops until the next plan.
func (l *loop) poll(ctx context.Context, d time.Duration, check func() (needed bool)) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-wake.Tick(d):
		}

		replanned := l.replanned.next() // before the check, so that no plan is missed
		if needed := check(); !needed {
			select {
			case <-ctx.Done():
			case <-replanned:
			}
		}
	}
}

// broadcast wakes any number of goroutines. The zero value is ready to use.
type broadcast struct {
	mu sync.Mutex
	c  chan struct{}
}

// next returns a channel that the next call to send closes.
func (b *broadcast) next() <-chan struct{} {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.c == nil {
		b.c = make(chan struct{})
	}
	return b.c
}

func (b *broadcast) send() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.c != nil {
		close(b.c)
		b.c = nil
	}
}
