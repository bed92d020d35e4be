package rpc

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/heddle-net/heddle/internal/httpjson"
	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
)

const (
	sourceTimeout    = 3 * time.Second        // before leaving a silent, leaderless or lagging manager
	saveEvery        = 100 * time.Millisecond // minimum interval between saves
	saveShare        = 20                     // the interval is this many times the last save's duration
	saveMax          = 5 * time.Second        // limit of that interval
	retryMax         = 2 * time.Second        // maximum pause between rounds over the managers
	replicationDelay = time.Second            // expected replication delay if a manager is reachable
	lostAfter        = 10 * time.Second       // without manager contact, before the node counts as partitioned
)

// spreadAbove is the number of nodes above which a worker starts with a random manager, so that the
// managers share the streams.
const spreadAbove = 16

// Each save writes the rows of all nodes, and each node causes changes, so the interval between
// saves also grows with the square of their number.
const (
	savePerPair  = 500 * time.Microsecond
	saveMaxLarge = 30 * time.Second
)

// Store persists the latest cluster state on the node's disk.
type Store interface {
	// LoadClusterState returns the saved cluster state, or nil if there is none.
	LoadClusterState() (*overlay.ClusterState, error)
	SaveClusterState(*overlay.ClusterState) error
}

// WatcherConfig configures a Watcher. All fields except First are required.
type WatcherConfig struct {
	Self   overlay.NodeID
	Client *Client // the watcher keeps its list of managers current
	Store  Store
	First  *overlay.ClusterState // from the join reply; if nil, the stored state is used
	Log    *slog.Logger
}

// Watcher keeps a copy of the cluster state current by streaming it from any one manager, resuming
// by revision. If no manager is reachable it keeps its copy, which survives restarts.
type Watcher struct {
	WatcherConfig
	changed wake.Signal
	unsaved wake.Signal // sent when dirty is set
	began   time.Time

	changedLater, unsavedLater delayedSignal // for the joins of other nodes

	saving sync.Mutex // keeps an older state from overwriting a newer one

	mu           sync.Mutex
	clusterState *overlay.ClusterState
	newer        chan struct{} // closed when clusterState changes
	local        Source
	swap         chan struct{} // closed when local changes
	source       overlay.NodeID
	heard        time.Time // last contact with a source
	beat         Heartbeat
	dirty        bool // clusterState is not saved yet
}

// NewWatcher loads the node's cached cluster state. It starts nothing.
func NewWatcher(c WatcherConfig) (*Watcher, error) {
	w := &Watcher{
		WatcherConfig: c, began: time.Now(), clusterState: c.First,
		changed: wake.New(), unsaved: wake.New(), swap: make(chan struct{}), newer: make(chan struct{}),
	}
	if w.clusterState == nil {
		f, err := c.Store.LoadClusterState()
		if err != nil {
			return nil, err
		}
		if f == nil {
			return nil, overlay.Errorf(overlay.Internal, "this node has no saved cluster state; run `heddle leave --force` and join again")
		}
		w.clusterState = f
	} else {
		w.clusterState = markComplete(c.First)
		if err := c.Store.SaveClusterState(w.clusterState); err != nil {
			return nil, err
		}
	}
	managers := Managers(w.clusterState)
	w.Client.SetManagers(managers)
	if len(w.clusterState.Nodes) > spreadAbove && len(managers) > 0 && w.clusterState.Nodes[c.Self].Role == overlay.Worker {
		w.Client.prefer(managers[rand.N(len(managers))].ID)
	}
	return w, nil
}

// ClusterState returns the latest cluster state. It is never nil.
func (w *Watcher) ClusterState() *overlay.ClusterState {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.clusterState
}

// Changed signals that the cluster state has changed. It supports only one reader. In a large
// cluster, the signal for other nodes' joins comes up to maxJoinBatch late.
func (w *Watcher) Changed() <-chan struct{} { return w.changed }

// Newer returns a channel that is closed once f is no longer the latest cluster state.
func (w *Watcher) Newer(f *overlay.ClusterState) <-chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()
	if f == w.clusterState {
		return w.newer
	}
	closed := make(chan struct{})
	close(closed)
	return closed
}

// Await waits until the cluster state satisfies is, or ctx is done.
func (w *Watcher) Await(ctx context.Context, is func(*overlay.ClusterState) bool) error {
	for {
		w.mu.Lock()
		f, newer := w.clusterState, w.newer
		w.mu.Unlock()
		if is(f) {
			return nil
		}
		select {
		case <-newer:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// Lacks waits briefly for a revision that another node has. It reports true if the revision cannot
// arrive because no manager is reachable.
func (w *Watcher) Lacks(revision uint64) bool {
	there := func(f *overlay.ClusterState) bool { return f.Revision >= revision }
	if w.lost() {
		return !there(w.ClusterState())
	}
	ctx, cancel := context.WithTimeout(context.Background(), replicationDelay)
	defer cancel()
	return w.Await(ctx, there) != nil && w.lost()
}

// lost reports whether there has been no manager contact for lostAfter.
func (w *Watcher) lost() bool {
	last := w.LastContact()
	if last.IsZero() {
		last = w.began
	}
	return time.Since(last) > lostAfter
}

// Source returns the manager being watched, or "" if none is reachable, and its last heartbeat.
func (w *Watcher) Source() (overlay.NodeID, Heartbeat) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.source, w.beat
}

// LastContact returns the time of the last manager contact, or zero if there has been none since startup.
func (w *Watcher) LastContact() time.Time {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.heard
}

// SetLocal sets the state of this node's manager, or clears it if s is nil. It is preferred
// whenever it has a leader and is not behind.
func (w *Watcher) SetLocal(s Source) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.local == s {
		return
	}
	w.local = s
	close(w.swap)
	w.swap = make(chan struct{})
}

// Run watches the managers until ctx is done.
func (w *Watcher) Run(ctx context.Context) error {
	var saver sync.WaitGroup
	saver.Go(func() { w.save(ctx) })
	defer saver.Wait()
	for pause := saveEvery; ctx.Err() == nil; {
		begin, swap := time.Now(), w.swapped()
		if w.round(ctx, swap) {
			continue
		}
		if time.Since(begin) > 2*sourceTimeout {
			pause = saveEvery
		}
		w.setSource("", Heartbeat{Age: -1})
		select {
		case <-ctx.Done():
		case <-swap:
		// Add jitter, so that nodes do not reconnect all at once.
		case <-time.After(pause/2 + rand.N(pause)):
		}
		pause = min(2*pause, retryMax)
	}
	return nil
}

func (w *Watcher) swapped() <-chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.swap
}

// round watches each source in turn for as long as it is healthy. It reports true if a better
// source is available immediately.
func (w *Watcher) round(ctx context.Context, swap <-chan struct{}) bool {
	if local := w.goodLocal(); local != nil {
		err := w.followLocal(ctx, local, swap)
		if ctx.Err() == nil {
			w.Log.Debug("stopped watching the local manager", "err", err)
		}
		if errors.Is(err, errSwapped) {
			return true
		}
	}
	for _, m := range slices.Concat(w.Client.Managers(), w.Client.Remembered()) {
		if m.ID == w.Self {
			continue
		}
		err := w.follow(ctx, m.ID, swap)
		if ctx.Err() != nil {
			return false
		}
		w.Log.Debug("cluster state stream ended", "node", m.ID, "err", err)
		if errors.Is(err, errSwapped) {
			return true
		}
	}
	return false
}

var errSwapped = errors.New("a better source is available")

// goodLocal returns this node's manager if it has a leader and is not behind.
func (w *Watcher) goodLocal() Source {
	w.mu.Lock()
	local, f := w.local, w.clusterState
	w.mu.Unlock()
	if local == nil || !local.Heartbeat().HasLeader() {
		return nil
	}
	select {
	case <-local.Changed(max(f.Revision, 1) - 1): // at least as new as this node's copy
		return local
	default:
		return nil
	}
}

// followLocal watches this node's manager.
func (w *Watcher) followLocal(ctx context.Context, s Source, swap <-chan struct{}) error {
	tick := time.NewTicker(sourceTimeout / 3)
	defer tick.Stop()
	health := newHealth()
	var pace wake.Pace
	for {
		f := w.ClusterState()
		changed := s.Changed(since(f))
		if d, ok := next(s, f, w.Self); ok {
			if err := w.apply(d); err != nil {
				return err
			}
			pace.Wait(ctx)
		}
		b := s.Heartbeat()
		w.setSource(w.Self, b)
		if err := health.check(b, w.ClusterState()); err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-swap:
			return errSwapped
		case <-changed:
		case <-tick.C:
		}
	}
}

// next returns the delta from f to the source's state, if that is newer.
func next(s Source, f *overlay.ClusterState, self overlay.NodeID) (overlay.Delta, bool) {
	return nextSince(s, f.Place, historyOf(f), self)
}

// since returns the revision that deltas build on. It is 0, which requests the full state, if f was
// stored by an older build that dropped fields it did not know.
func since(f *overlay.ClusterState) uint64 {
	if f.Level == 0 || f.Reads < overlay.Level {
		return 0
	}
	return f.Revision
}

// markComplete returns a copy of a full state, marked as read by this build.
func markComplete(f *overlay.ClusterState) *overlay.ClusterState {
	own := *f
	own.Reads = overlay.Level
	return &own
}

// nextSince is like next for a node with the given history. A node whose history has diverged gets
// the full state.
func nextSince(s Source, p overlay.Place, has History, self overlay.NodeID) (overlay.Delta, bool) {
	other := s.History(has.Entry).Differs(has)
	if !other {
		select {
		case <-s.Changed(has.Entry):
		default:
			return overlay.Delta{}, false
		}
		if has.Entry > 0 {
			if d, ok := s.Since(has.Entry, self); ok {
				return d, true
			}
		}
	}
	f := s.StateFor(self)
	if f == nil || (f.Place == p &&
		(f.Revision < has.Entry || (f.Revision == has.Entry && !other))) {
		return overlay.Delta{}, false
	}
	return overlay.Delta{V: 1, Revision: f.Revision, Digest: f.Digest, Full: f}, true
}

// health tracks whether a source is usable, based on its heartbeats.
type health struct{ good time.Time }

func newHealth() *health { return &health{time.Now()} }

// HasLeader reports whether the manager is in contact with a leader.
func (b Heartbeat) HasLeader() bool {
	return b.Leader != "" && b.Age >= 0 && time.Duration(b.Age)*time.Millisecond < sourceTimeout
}

func (h *health) check(b Heartbeat, f *overlay.ClusterState) error {
	if b.HasLeader() && b.Commit >= f.Revision {
		h.good = time.Now()
	}
	if time.Since(h.good) < sourceTimeout {
		return nil
	}
	if b.HasLeader() {
		return fmt.Errorf("manager has been behind for %v", sourceTimeout)
	}
	return fmt.Errorf("manager has had no leader for %v", sourceTimeout)
}

// follow reads a manager's stream until it ends or the manager becomes unhealthy.
func (w *Watcher) follow(ctx context.Context, m overlay.NodeID, swap <-chan struct{}) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	idle := time.AfterFunc(sourceTimeout, func() { cancel(fmt.Errorf("manager has sent nothing for %v", sourceTimeout)) })
	defer idle.Stop()
	stop := make(chan struct{})
	var side sync.WaitGroup
	side.Go(func() {
		select {
		case <-swap:
			cancel(errSwapped)
		case <-stop:
		}
	})
	defer side.Wait()
	defer close(stop)

	f := w.ClusterState()
	target := fmt.Sprintf("%s?since=%d&epoch=%d&digest=%s", pathWatch, since(f), f.Epoch,
		f.Digest)
	req, err := newRequest(ctx, m, http.MethodGet, target, nil)
	if err != nil {
		return err
	}
	resp, err := w.Client.trans.RoundTrip(req)
	if err != nil {
		return reason(ctx, err)
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return httpjson.Decode(resp, nil)
	}
	health, d := newHealth(), json.NewDecoder(resp.Body)
	for {
		var e watchLine
		if err := d.Decode(&e); err != nil {
			return reason(ctx, err)
		}
		idle.Reset(sourceTimeout)
		if e.Hello != nil && !e.Hello.Reads["facts"].Has(1) {
			return overlay.Errorf(overlay.Unread, "manager %s uses a cluster state format that this node cannot read; upgrade heddle on this node", m.Short())
		}
		if e.Delta != nil {
			if err := w.apply(*e.Delta); err != nil {
				return err
			}
		}
		if e.Heartbeat != nil {
			w.Client.prefer(m)
			w.setSource(m, *e.Heartbeat)
			if err := health.check(*e.Heartbeat, w.ClusterState()); err != nil {
				return err
			}
			if w.goodLocal() != nil {
				return errSwapped
			}
		}
	}
}

func reason(ctx context.Context, err error) error {
	if cause := context.Cause(ctx); cause != nil {
		return cause
	}
	return err
}

// apply applies a delta. The state never moves backwards, except to a new epoch. A removed node
// receives only the removals, and keeps the rest of its state until it leaves.
func (w *Watcher) apply(d overlay.Delta) error {
	if err := overlay.CheckVersion("facts", d.V); err != nil {
		return err
	}
	w.mu.Lock()
	old := w.clusterState
	next := d.Apply(old)
	switch {
	case next.Cluster != old.Cluster:
		w.mu.Unlock()
		return overlay.Errorf(overlay.Denied, "the manager belongs to another cluster")
	case next.Epoch < old.Epoch || (next.Epoch == old.Epoch && next.Revision < old.Revision):
		w.mu.Unlock()
		return nil
	}
	if d.Full != nil && next.Removed(w.Self) {
		next = overlay.Delta{Revision: next.Revision, Removals: next.Removals}.Apply(old)
	}
	if d.Full != nil {
		next = markComplete(next)
	}
	w.clusterState, w.dirty = next, true
	close(w.newer)
	w.newer = make(chan struct{})
	w.mu.Unlock()
	if d.Full != nil || len(d.Nodes)+len(d.GoneNodes) > 0 {
		if managers := Managers(next); !slices.Equal(Managers(old), managers) {
			w.Client.SetManagers(managers)
		}
	}
	if onlyAddsOthers(d, old, w.Self) {
		w.changedLater.send(w.changed, min(time.Duration(len(old.Nodes))*joinBatchPerNode, maxJoinBatch))
		w.unsavedLater.send(w.unsaved, saveMaxLarge)
		return nil
	}
	w.unsaved.Send()
	w.changed.Send()
	return nil
}

func (w *Watcher) setSource(id overlay.NodeID, b Heartbeat) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.source, w.beat = id, b
	if id != "" {
		w.heard = time.Now()
	}
}

// save writes the cluster state to disk when it changes, and once more when ctx is done.
func (w *Watcher) save(ctx context.Context) {
	failing, next := false, time.Now()
	for end := false; !end; {
		select {
		case <-ctx.Done():
			end = true
		case <-w.unsaved:
			// The jitter keeps the write away from the request that caused the change.
			select {
			case <-ctx.Done():
				end = true
			case <-time.After(max(time.Until(next), rand.N(saveEvery))):
			}
		}

		begin := time.Now()
		err := w.Save()
		// The whole state is written each time, so a large one must not saturate the disk.
		state := w.ClusterState()
		next = time.Now().Add(max(saveEvery, min(saveShare*time.Since(begin), saveMax),
			min(time.Duration(len(state.Nodes)*len(state.Nodes))*savePerPair, saveMaxLarge)))

		if err != nil && !failing {
			w.Log.Error("failed to save cluster state; retrying", "rev", state.Revision, "err", err)
		}
		failing = err != nil
	}
}

// Save returns once the current cluster state is on disk. Run calls it shortly after each change,
// and again after a failure.
func (w *Watcher) Save() error {
	w.saving.Lock()
	defer w.saving.Unlock()

	w.mu.Lock()
	state, dirty := w.clusterState, w.dirty
	w.dirty = false
	w.mu.Unlock()
	if !dirty {
		return nil
	}

	err := w.Store.SaveClusterState(state)
	if err != nil {
		w.mu.Lock()
		w.dirty = true
		w.mu.Unlock()
		w.unsaved.Send()
	}
	return err
}
