package rpc

import (
	"context"
	"sync"

	"github.com/heddle-net/heddle/overlay"
)

// keyedMutex is a mutex per ID. The zero value is ready to use.
type keyedMutex struct {
	mu      sync.Mutex
	running map[string]chan struct{} // closed on unlock
}

// lock waits until the ID is free and takes it. An empty ID never blocks.
func (t *keyedMutex) lock(ctx context.Context, id string) (leave func(), err error) {
	for id != "" {
		before := t.tryLock(id)
		if before == nil {
			return func() { t.unlock(id) }, nil
		}
		select {
		case <-before:
		case <-ctx.Done():
			return nil, overlay.Errorf(overlay.Unavailable,
				"an earlier attempt of this request is still running: %w", context.Cause(ctx))
		}
	}
	return func() {}, nil
}

// tryLock takes the ID and returns nil, or returns a channel that is closed when the ID is
// released.
func (t *keyedMutex) tryLock(id string) (before <-chan struct{}) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if other, running := t.running[id]; running {
		return other
	}
	if t.running == nil {
		t.running = map[string]chan struct{}{}
	}
	t.running[id] = make(chan struct{})
	return nil
}

func (t *keyedMutex) unlock(id string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	close(t.running[id])
	delete(t.running, id)
}
