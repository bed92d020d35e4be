package rpc

import (
	"context"
	"sync"

	"github.com/heddle-net/heddle/overlay"
)

// turns lets one at a time run of those that have one ID. The zero value is ready.
type turns struct {
	mu      sync.Mutex
	running map[string]chan struct{} // closed at the end
}

// enter waits until nobody runs under the ID. Whoever has none waits for nobody.
func (t *turns) enter(ctx context.Context, id string) (leave func(), err error) {
	for id != "" {
		before := t.begin(id)
		if before == nil {
			return func() { t.end(id) }, nil
		}
		select {
		case <-before:
		case <-ctx.Done():
			return nil, overlay.Errorf(overlay.Unavailable,
				"an earlier try of this request is under way: %w", context.Cause(ctx))
		}
	}
	return func() {}, nil
}

// begin takes the turn, or returns what the end of another's closes.
func (t *turns) begin(id string) (before <-chan struct{}) {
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

func (t *turns) end(id string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	close(t.running[id])
	delete(t.running, id)
}
