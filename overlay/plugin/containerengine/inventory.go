package containerengine

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

const (
	// maxInspections limits concurrent inspections. One counts for at most slotTime, because the engine
	// holds it up for as long as its container is starting or stopping.
	maxInspections = 4
	slotTime       = 100 * time.Millisecond
	inspectTimeout = time.Minute
)

// inventory holds one record for each container of an engine, which all loops read. It inspects containers
// one by one, because a listing is expensive, and can lag behind an event. See
// docs/dev/decisions/0122. It is safe for concurrent use.
type inventory struct {
	client *Client
	// changed is called when a record has changed or is no longer stale. A missing one is the zero value.
	changed func(ctx context.Context, before, after Container)
	slots   chan struct{}
	filling chan struct{} // held during the first listing

	mu         sync.Mutex
	containers map[string]Container // by ID; nil until the first use
	refreshes  map[string]*refresh  // in progress, by container ID
	signals    map[string][]int     // sent during a container's current run, and not taken yet
	listed     time.Time            // of the latest listing
	isFilled   bool
}

// refresh is the inspection of one container.
type refresh struct {
	again      bool // it was requested again meanwhile
	isOutdated bool // the container has changed meanwhile
	cancel     context.CancelFunc
	done       chan struct{}

	result Container // valid after done, like err
	err    error
}

func newInventory(client *Client, changed func(ctx context.Context, before, after Container)) *inventory {
	return &inventory{
		client: client, changed: changed,
		slots: make(chan struct{}, maxInspections), filling: make(chan struct{}, 1),
		refreshes: map[string]*refresh{}, signals: map[string][]int{},
	}
}

// all is like known, but first fills the inventory if it is empty.
func (inv *inventory) all(ctx context.Context) ([]Container, error) {
	select {
	case inv.filling <- struct{}{}:
		defer func() { <-inv.filling }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if containers, isFilled := inv.known(); isFilled {
		return containers, nil
	}

	inv.mu.Lock()
	if inv.containers == nil { // events count from now on
		inv.containers = map[string]Container{}
	}
	inv.mu.Unlock()
	if _, err := inv.relist(ctx); err != nil {
		return nil, err
	}
	inv.settle(ctx)

	inv.mu.Lock()
	inv.isFilled = !inv.listed.IsZero()
	inv.mu.Unlock()
	containers, isFilled := inv.known()
	if !isFilled { // it was reset meanwhile
		return nil, ErrAbsent
	}
	return containers, nil
}

// known returns the records, newest container first, without a request to the engine.
func (inv *inventory) known() (containers []Container, isFilled bool) {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	return slices.SortedFunc(maps.Values(inv.containers), func(a, b Container) int {
		return cmp.Or(b.Created.Compare(a.Created), cmp.Compare(a.ID, b.ID))
	}), inv.isFilled
}

// find returns one record, without a request to the engine.
func (inv *inventory) find(id string) (c Container, known bool) {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	c, known = inv.containers[id]
	return c, known
}

// sinceListing returns the age of the latest listing.
func (inv *inventory) sinceListing() time.Duration {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	return time.Since(inv.listed)
}

// relist returns the engine's list of containers, and refreshes the records that disagree with it.
func (inv *inventory) relist(ctx context.Context) ([]Container, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	rows, err := inv.client.list(ctx, nil)

	inv.mu.Lock()
	defer inv.mu.Unlock()
	if err != nil || inv.containers == nil {
		return rows, err
	}

	inv.listed = time.Now()
	unlisted := maps.Clone(inv.containers)
	for _, row := range rows {
		delete(unlisted, row.ID)
		c := inv.containers[row.ID]
		if !c.isInspected {
			row.isStale, row.inspectErr = true, c.inspectErr
			inv.containers[row.ID] = row
		}
		if !c.isInspected || !c.agreesWith(row) {
			inv.startRefresh(row.ID)
		}
	}
	for id := range unlisted {
		inv.startRefresh(id)
	}
	return rows, nil
}

// peek returns the list's row for the container with an "id" or a "name". Unlike an inspection, that
// does not wait for a start, and shows the state before it.
func (inv *inventory) peek(ctx context.Context, key, value string) (c Container, found bool, err error) {
	rows, err := inv.client.list(ctx, map[string][]string{key: {value}})
	for _, row := range rows { // the engine also matches parts
		if key == "id" && row.ID == value || key == "name" && row.Name == value {
			return row, true, nil
		}
	}
	return Container{}, false, err
}

// confirm inspects a container now. It gives up soon, so that a starting container does not block a loop.
func (inv *inventory) confirm(ctx context.Context, id string) (Container, error) {
	ctx, cancel := context.WithTimeout(ctx, shortTimeout)
	defer cancel()

	r := inv.recheck(id)
	select {
	case <-r.done:
		return r.result, r.err
	case <-ctx.Done():
		return Container{}, overlay.Errorf(overlay.Unavailable, "the container engine is busy with container %.12s: %w", id, ctx.Err())
	}
}

// isRemoved reports whether the engine confirms that it does not have a container.
func (inv *inventory) isRemoved(ctx context.Context, id string) bool {
	_, err := inv.confirm(ctx, id)
	return overlay.KindOf(err) == overlay.NotFound
}

// recheck refreshes a container in the background, in case it has changed.
func (inv *inventory) recheck(id string) *refresh {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	return inv.startRefresh(id)
}

// invalidate refreshes a container that has changed. Until then, its record is stale.
func (inv *inventory) invalidate(id string, hasExited bool) {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	if hasExited {
		delete(inv.signals, id)
	}
	if inv.containers == nil {
		return
	}

	if c, known := inv.containers[id]; known {
		c.isStale, c.Running = true, c.Running && !hasExited
		inv.containers[id] = c
	}
	inv.startRefresh(id).isOutdated = true
}

// settle waits briefly for the refreshes in progress.
func (inv *inventory) settle(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, shortTimeout)
	defer cancel()
	for _, r := range inv.inProgress() {
		select {
		case <-r.done:
		case <-ctx.Done():
		}
	}
}

func (inv *inventory) inProgress() []*refresh {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	return slices.Collect(maps.Values(inv.refreshes))
}

// reset forgets everything, because events have been missed.
func (inv *inventory) reset() {
	inv.mu.Lock()
	inv.containers, inv.listed, inv.isFilled = nil, time.Time{}, false
	clear(inv.signals)
	inv.mu.Unlock()

	for _, r := range inv.inProgress() {
		r.cancel()
		<-r.done
	}
}

// startRefresh ensures that a container is inspected after this call. The caller holds mu.
func (inv *inventory) startRefresh(id string) *refresh {
	r := inv.refreshes[id]
	if r == nil {
		ctx, cancel := context.WithCancel(context.Background())
		r = &refresh{cancel: cancel, done: make(chan struct{})}
		inv.refreshes[id] = r
		go inv.runRefresh(ctx, id, r)
	}
	r.again = true
	return r
}

func (inv *inventory) runRefresh(ctx context.Context, id string, r *refresh) {
	defer close(r.done)
	defer r.cancel()
	for inv.beginInspection(id, r) {
		r.result, r.err = inv.inspect(ctx, id)
		if before, after := inv.store(id, r); !reflect.DeepEqual(before, after) {
			inv.changed(ctx, before, after)
		}
	}
}

// beginInspection reports whether a refresh needs another inspection, and otherwise ends it.
func (inv *inventory) beginInspection(id string, r *refresh) bool {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	if !r.again {
		delete(inv.refreshes, id)
		return false
	}
	r.again, r.isOutdated = false, false
	return true
}

func (inv *inventory) inspect(ctx context.Context, id string) (Container, error) {
	inv.slots <- struct{}{}
	release := sync.OnceFunc(func() { <-inv.slots })
	defer release()
	defer time.AfterFunc(slotTime, release).Stop()

	ctx, cancel := context.WithTimeout(ctx, inspectTimeout)
	defer cancel()
	return inv.client.Container(ctx, id)
}

// store records the result of an inspection, and returns the record before and after.
func (inv *inventory) store(id string, r *refresh) (before, after Container) {
	inv.mu.Lock()
	defer inv.mu.Unlock()

	before, known := inv.containers[id]
	switch {
	case inv.containers == nil, r.isOutdated, errors.Is(r.err, ErrAbsent):
	case overlay.KindOf(r.err) == overlay.NotFound, r.err == nil && r.result.ID != id: // another runtime's ID may be a name
		delete(inv.containers, id)
		delete(inv.signals, id)
	case r.err == nil:
		r.result = countRestarts(before, r.result, time.Now())
		inv.containers[id] = r.result
	case !known: // the record makes it be tried again
		inv.containers[id] = Container{ID: id, Name: ProvisionalName(id), isStale: true, inspectErr: r.err.Error()}
	default:
		failed := before
		failed.inspectErr = r.err.Error()
		inv.containers[id] = failed
	}
	return before, inv.containers[id]
}

// noteSignal records a signal that the engine has sent to a container.
func (inv *inventory) noteSignal(id string, number int) {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	if !slices.Contains(inv.signals[id], number) {
		inv.signals[id] = append(inv.signals[id], number)
	}
}

// takeSignals returns a container with its new signals, once it is known to be running.
func (inv *inventory) takeSignals(id string) (Container, []int) {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	c, signals := inv.containers[id], inv.signals[id]
	if !c.Running || !c.isInspected {
		return c, nil
	}
	delete(inv.signals, id)
	return c, signals
}
