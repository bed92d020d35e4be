package overrides

import (
	"context"
	"maps"
	"reflect"
	"slices"
	"sync"

	"github.com/heddle-net/heddle/overlay"
)

// Store persists the overrides.
type Store interface {
	Overrides() List
	SaveOverrides(List) error
}

// Keeper owns a node's overrides. It is safe for concurrent use.
type Keeper struct {
	store Store

	mu      sync.Mutex
	updates map[string]chan struct{} // the updates in progress, by workload; closed at their end
}

// NewKeeper returns a keeper of the overrides in store.
func NewKeeper(store Store) *Keeper {
	return &Keeper{store: store, updates: map[string]chan struct{}{}}
}

// BeginUpdate waits for any other update of a workload. The caller then changes the endpoints, saves the
// overrides, and calls end.
func (k *Keeper) BeginUpdate(ctx context.Context, workload string) (end func(), err error) {
	done := make(chan struct{})
	for {
		k.mu.Lock()
		other, isBusy := k.updates[workload]
		if !isBusy {
			k.updates[workload] = done
		}
		k.mu.Unlock()

		if !isBusy {
			break
		}
		if err := await(ctx, other); err != nil {
			return nil, err
		}
	}

	return func() {
		k.mu.Lock()
		defer k.mu.Unlock()
		delete(k.updates, workload)
		close(done)
	}, nil
}

// Saved returns the overrides as they are now.
func (k *Keeper) Saved() List { return k.store.Overrides() }

// Settled returns the overrides after the updates in progress. A container may exit as soon as it loses
// its access, and must not start again before that change is saved.
func (k *Keeper) Settled(ctx context.Context) (List, error) {
	k.mu.Lock()
	pending := slices.Collect(maps.Values(k.updates))
	k.mu.Unlock()

	for _, done := range pending {
		if err := await(ctx, done); err != nil {
			return nil, err
		}
	}
	return k.Saved(), nil
}

// Modify saves the result of modify, if that is different.
func (k *Keeper) Modify(modify func(List) List) error {
	k.mu.Lock()
	defer k.mu.Unlock()

	saved := k.Saved()
	next := modify(saved)
	if reflect.DeepEqual(saved, next) {
		return nil
	}
	return k.store.SaveOverrides(next)
}

func await(ctx context.Context, done <-chan struct{}) error {
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return overlay.Errorf(overlay.Unavailable, "gave up waiting for `heddle endpoint update` to finish: %w; try again", ctx.Err())
	}
}
