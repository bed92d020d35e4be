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
func (m *keyedMutex) lock(ctx context.Context, id string) (unlock func(), err error) {
	if id == "" {
		return func() {}, nil
	}

	for {
		released := m.tryLock(id)
		if released == nil {
			return func() { m.unlock(id) }, nil
		}
		select {
		case <-released:
		case <-ctx.Done():
			return nil, overlay.Errorf(overlay.Unavailable,
				"an earlier attempt of this request is still running: %w", context.Cause(ctx))
		}
	}
}

// tryLock takes the ID and returns nil, or returns a channel that is closed when the ID is
// released.
func (m *keyedMutex) tryLock(id string) (released <-chan struct{}) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if other, running := m.running[id]; running {
		return other
	}

	if m.running == nil {
		m.running = map[string]chan struct{}{}
	}
	m.running[id] = make(chan struct{})
	return nil
}

func (m *keyedMutex) unlock(id string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	close(m.running[id])
	delete(m.running, id)
}
