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

	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/httpjson"
)

const (
	sourceTimeout    = 3 * time.Second  // before leaving an unresponsive, leaderless or lagging manager
	retryMax         = 2 * time.Second  // maximum pause between rounds over the managers
	replicationDelay = time.Second      // expected replication delay if a manager is reachable
	partitionedAfter = 10 * time.Second // without manager contact, before the node counts as partitioned
)

// workersPerTurn is the number of consecutive workers that start with the same manager, so that the
// managers share the streams. The first ones keep the manager that their client prefers.
const workersPerTurn = 16

// Store persists the latest cluster state on the node's disk.
type Store interface {
	// LoadClusterState returns the saved cluster state, or nil if there is none.
	LoadClusterState() (*overlay.ClusterState, error)
	SaveClusterState(*overlay.ClusterState) error
	// JournalClusterChange makes a change survive a crash of the process until the state is saved. It
	// is called before anything can act on the change, and must not wait for the disk.
	JournalClusterChange(old, next *overlay.ClusterState, change overlay.Delta)
}

// WatcherConfig configures a Watcher. All fields except First and Granted are required.
type WatcherConfig struct {
	Self   overlay.NodeID
	Client *Client // the watcher keeps its list of managers current
	Store  Store
	First  *overlay.ClusterState // from the join reply; if nil, the stored state is used
	Log    *slog.Logger
	// Granted returns the history of the node's newest lease, which can be ahead of the cluster state.
	Granted func() History
}

// Watcher keeps a copy of the cluster state current by streaming it from any one manager, resuming
// by revision. If no manager is reachable it keeps its copy, which survives restarts.
type Watcher struct {
	WatcherConfig
	changed wake.Signal
	unsaved wake.Signal // sent when dirty is set
	began   time.Time

	changedLater, unsavedLater delayedSignal // for the joins of other nodes

	changing sync.Mutex // held from reading clusterState to replacing it
	saving   sync.Mutex // keeps an older state from overwriting a newer one

	mu           sync.Mutex
	clusterState *overlay.ClusterState
	newer        chan struct{} // closed when clusterState changes
	local        Source
	sourceSwitch chan struct{} // closed when the source must be chosen again
	source       overlay.NodeID
	lastContact  time.Time
	heartbeat    Heartbeat
	dirty        bool // clusterState is not saved yet
}

// NewWatcher loads the node's cached cluster state. It starts nothing.
func NewWatcher(c WatcherConfig) (*Watcher, error) {
	began := time.Now()
	state, err := initialState(c)
	if err != nil {
		return nil, err
	}
	w := &Watcher{
		WatcherConfig: c,
		began:         began,
		clusterState:  state,
		changed:       wake.New(),
		unsaved:       wake.New(),
		sourceSwitch:  make(chan struct{}),
		newer:         make(chan struct{}),
	}

	w.Client.SetManagers(Managers(state))
	self, managers := state.Nodes[c.Self], w.Client.Managers()
	if self.Role == overlay.Worker && len(managers) > 0 {
		w.Client.prefer(managers[int(self.Number/workersPerTurn)%len(managers)].ID)
	}
	return w, nil
}

// initialState saves and returns the state from the join reply, or else loads the stored one.
func initialState(c WatcherConfig) (*overlay.ClusterState, error) {
	if c.First != nil {
		state := markComplete(c.First)
		return state, c.Store.SaveClusterState(state)
	}

	state, err := c.Store.LoadClusterState()
	if err != nil {
		return nil, err
	}
	if state == nil {
		return nil, overlay.Errorf(overlay.Internal,
			"this node has no saved cluster state; run `heddle leave --force` and join again")
	}
	return state, nil
}

// ClusterState returns the latest cluster state. It is never nil.
func (w *Watcher) ClusterState() *overlay.ClusterState {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.clusterState
}

// Changed signals that the cluster state has changed. It supports only one reader. The signal
// for other nodes' joins comes up to maxJoinBatch late.
func (w *Watcher) Changed() <-chan struct{} { return w.changed }

// Newer returns a channel that is closed once state is no longer the latest cluster state.
func (w *Watcher) Newer(state *overlay.ClusterState) <-chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()
	if state == w.clusterState {
		return w.newer
	}
	closed := make(chan struct{})
	close(closed)
	return closed
}

// Await waits until the cluster state satisfies a condition, or ctx is done.
func (w *Watcher) Await(ctx context.Context, condition func(*overlay.ClusterState) bool) error {
	for {
		w.mu.Lock()
		state, newer := w.clusterState, w.newer
		w.mu.Unlock()
		if condition(state) {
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
	hasRevision := func(state *overlay.ClusterState) bool { return state.Revision >= revision }
	if w.isPartitioned() {
		return !hasRevision(w.ClusterState())
	}

	ctx, cancel := context.WithTimeout(context.Background(), replicationDelay)
	defer cancel()
	return w.Await(ctx, hasRevision) != nil && w.isPartitioned()
}

// isPartitioned reports whether there has been no manager contact for partitionedAfter.
func (w *Watcher) isPartitioned() bool {
	last := w.LastContact()
	if last.IsZero() {
		last = w.began
	}
	return time.Since(last) > partitionedAfter
}

// Source returns the manager being watched, or "" if none is reachable, and its last heartbeat.
func (w *Watcher) Source() (overlay.NodeID, Heartbeat) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.source, w.heartbeat
}

// LastContact returns the time of the last manager contact, or zero if there has been none since
// startup.
func (w *Watcher) LastContact() time.Time {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.lastContact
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
	w.switchSource()
}

// switchSource ends the current stream, so that the source is chosen again. The caller must hold mu.
func (w *Watcher) switchSource() {
	close(w.sourceSwitch)
	w.sourceSwitch = make(chan struct{})
}

// Run watches the managers until ctx is done.
func (w *Watcher) Run(ctx context.Context) error {
	var saver sync.WaitGroup
	saver.Go(func() { w.runSaver(ctx) })
	defer saver.Wait()

	pause := saveEvery
	for ctx.Err() == nil {
		begun := time.Now()
		switched := w.nextSourceSwitch()
		if w.round(ctx, switched) {
			continue
		}

		if time.Since(begun) > 2*sourceTimeout {
			pause = saveEvery
		}
		w.setSource("", Heartbeat{Age: -1})
		w.backOff(ctx, pause, switched)
		pause = min(2*pause, retryMax)
	}
	return nil
}

// backOff waits before the next round over the managers. It ends early if one of them responds to a
// request, because the node is about to act on that response and needs the matching state.
func (w *Watcher) backOff(ctx context.Context, pause time.Duration, switched <-chan struct{}) {
	select {
	case <-w.Client.responded: // from before the failure
	default:
	}

	select {
	case <-ctx.Done():
	case <-switched:
	case <-w.Client.responded:
	case <-time.After(pause/2 + rand.N(pause)): // with jitter, so that nodes do not reconnect all at once
	}
}

// nextSourceSwitch returns a channel that the next switchSource closes.
func (w *Watcher) nextSourceSwitch() <-chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.sourceSwitch
}

// round watches each source in turn for as long as it is healthy. It reports true if a better
// source is available immediately.
func (w *Watcher) round(ctx context.Context, switched <-chan struct{}) bool {
	if local := w.usableLocal(); local != nil {
		err := w.followLocal(ctx, local, switched)
		if ctx.Err() == nil {
			w.Log.Debug("stopped watching the local manager", "err", err)
		}
		if errors.Is(err, errBetterSource) {
			return true
		}
	}

	for _, m := range slices.Concat(w.Client.Managers(), w.Client.Remembered()) {
		if m.ID == w.Self {
			continue
		}
		err := w.follow(ctx, m.ID, switched)
		if ctx.Err() != nil {
			return false
		}
		w.Log.Debug("cluster state stream ended", "node", m.ID, "err", err)
		if errors.Is(err, errBetterSource) {
			return true
		}
	}
	return false
}

var errBetterSource = errors.New("a better source is available")

// usableLocal returns this node's manager if it has a leader and is not behind.
func (w *Watcher) usableLocal() Source {
	w.mu.Lock()
	local, state := w.local, w.clusterState
	w.mu.Unlock()
	if local == nil || !local.Heartbeat().HasLeader() {
		return nil
	}

	if !isNewerThan(local, max(state.Revision, 1)-1) { // it must be at least as new as this node's copy
		return nil
	}
	return local
}

// followLocal watches this node's manager.
func (w *Watcher) followLocal(ctx context.Context, source Source, switched <-chan struct{}) error {
	tick := time.NewTicker(sourceTimeout / 3)
	defer tick.Stop()
	health := newSourceHealth()
	var pace wake.Pace

	for {
		state := w.ClusterState()
		changed := source.Changed(baseRevision(state))
		if delta, ok := nextDelta(source, state, w.Self); ok {
			if err := w.apply(delta); err != nil {
				return err
			}
			pace.Wait(ctx)
		}

		heartbeat := source.Heartbeat()
		w.setSource(w.Self, heartbeat)
		if err := health.check(heartbeat, w.ClusterState()); err != nil {
			return err
		}

		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-switched:
			return errBetterSource
		case <-changed:
		case <-tick.C:
		}
	}
}

// sourceHealth tracks whether a source is usable, based on its heartbeats.
type sourceHealth struct{ lastHealthy time.Time }

func newSourceHealth() *sourceHealth { return &sourceHealth{lastHealthy: time.Now()} }

// HasLeader reports whether the manager is in contact with a leader.
func (h Heartbeat) HasLeader() bool {
	return h.Leader != "" && h.Age >= 0 && time.Duration(h.Age)*time.Millisecond < sourceTimeout
}

// check returns an error if the source has been leaderless or behind for sourceTimeout.
func (h *sourceHealth) check(heartbeat Heartbeat, state *overlay.ClusterState) error {
	if heartbeat.HasLeader() && heartbeat.Commit >= state.Revision {
		h.lastHealthy = time.Now()
	}
	if time.Since(h.lastHealthy) < sourceTimeout {
		return nil
	}

	if heartbeat.HasLeader() {
		return fmt.Errorf("manager has been behind for %v", sourceTimeout)
	}
	return fmt.Errorf("manager has had no leader for %v", sourceTimeout)
}

// follow reads a manager's stream until it ends or the manager becomes unhealthy.
func (w *Watcher) follow(ctx context.Context, manager overlay.NodeID, switched <-chan struct{}) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	idle := time.AfterFunc(w.Client.Latency.Extend(sourceTimeout, NodeTrips), func() {
		cancel(fmt.Errorf("manager has sent nothing for %v", sourceTimeout))
	})
	defer idle.Stop()

	var better overlay.NodeID
	var canceler sync.WaitGroup
	canceler.Go(func() {
		better = w.awaitBetterSource(ctx, manager, switched)
		cancel(errBetterSource)
	})
	defer func() {
		cancel(nil)
		canceler.Wait()
		w.Client.prefer(better) // last, because each heartbeat prefers its sender
	}()

	resp, err := w.requestStream(ctx, manager)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return httpjson.Decode(resp, nil)
	}

	health := newSourceHealth()
	lines := json.NewDecoder(resp.Body)
	for {
		var line watchLine
		if err := lines.Decode(&line); err != nil {
			return causeOr(ctx, err)
		}
		idle.Reset(sourceTimeout)
		if err := w.handleLine(manager, line, health); err != nil {
			return err
		}
	}
}

// requestStream asks a manager for the changes since this node's state.
func (w *Watcher) requestStream(ctx context.Context, manager overlay.NodeID) (*http.Response, error) {
	state := w.ClusterState()
	target := fmt.Sprintf("%s?since=%d&epoch=%d&digest=%s",
		pathWatch, baseRevision(state), state.Epoch, state.Digest)
	if w.Granted != nil {
		if granted := w.Granted(); granted.Entry > state.Revision {
			target += fmt.Sprintf("&granted=%d&granted_digest=%s", granted.Entry, granted.Digest)
		}
	}

	req, err := newRequest(ctx, manager, http.MethodGet, target, nil)
	if err != nil {
		return nil, err
	}

	resp, err := w.Client.transport.RoundTrip(req)
	if err != nil {
		return nil, causeOr(ctx, err)
	}
	return resp, nil
}

// handleLine processes one line of a manager's stream. An error ends the stream.
func (w *Watcher) handleLine(manager overlay.NodeID, line watchLine, health *sourceHealth) error {
	if line.Hello != nil && !line.Hello.Reads["facts"].Has(1) {
		return overlay.Errorf(overlay.Unread,
			"manager %s uses a cluster state format that this node cannot read; upgrade heddle on this node",
			manager.Short())
	}
	if line.Delta != nil {
		if err := w.apply(*line.Delta); err != nil {
			return err
		}
	}
	if line.Heartbeat == nil {
		return nil
	}

	w.Client.prefer(manager)
	w.setSource(manager, *line.Heartbeat)
	if err := health.check(*line.Heartbeat, w.ClusterState()); err != nil {
		return err
	}
	if w.usableLocal() != nil {
		return errBetterSource
	}
	return nil
}

// causeOr returns why ctx was canceled, or else err.
func causeOr(ctx context.Context, err error) error {
	if cause := context.Cause(ctx); cause != nil {
		return cause
	}
	return err
}

// apply applies a delta. The state never moves backwards, except to a new epoch. A removed node
// receives only the removals, and keeps the rest of its state until it leaves.
func (w *Watcher) apply(delta overlay.Delta) error {
	if err := overlay.CheckVersion("facts", delta.V); err != nil {
		return err
	}

	w.changing.Lock()
	defer w.changing.Unlock()
	old := w.ClusterState()
	next := delta.Apply(old)
	if next.Cluster != old.Cluster {
		return overlay.Errorf(overlay.Denied, "the manager belongs to another cluster")
	}
	isOlder := next.Epoch < old.Epoch || (next.Epoch == old.Epoch && next.Revision < old.Revision)
	if isOlder {
		return nil
	}

	if delta.Full != nil {
		if next.Removed(w.Self) {
			next = overlay.Delta{Revision: next.Revision, Removals: next.Removals}.Apply(old)
		}
		next = markComplete(next)
		delta.Full = next
	}
	w.setClusterState(old, next, delta)
	w.announceChange(delta, old, next)
	return nil
}

// setClusterState replaces the state and wakes those who wait for a newer one. The caller must hold
// changing.
func (w *Watcher) setClusterState(old, next *overlay.ClusterState, change overlay.Delta) {
	w.Store.JournalClusterChange(old, next, change)

	w.mu.Lock()
	defer w.mu.Unlock()
	w.clusterState = next
	w.dirty = true
	close(w.newer)
	w.newer = make(chan struct{})
}

// announceChange tells the client, the saver and the reader of Changed about an applied delta.
func (w *Watcher) announceChange(delta overlay.Delta, old, next *overlay.ClusterState) {
	changesNodes := delta.Full != nil || len(delta.Nodes) > 0 || len(delta.GoneNodes) > 0
	if changesNodes {
		if managers := Managers(next); !slices.Equal(Managers(old), managers) {
			w.Client.SetManagers(managers)
		}
	}

	if onlyAddsOthers(delta, old, w.Self) {
		w.changedLater.send(w.changed, min(time.Duration(len(old.Nodes))*joinBatchPerNode, maxJoinBatch))
		w.unsavedLater.send(w.unsaved, min(time.Duration(len(old.Nodes))*joinSavePerNode, saveMaxLarge))
		return
	}
	w.unsaved.Send()
	w.changed.Send()
}

func (w *Watcher) setSource(id overlay.NodeID, heartbeat Heartbeat) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.source, w.heartbeat = id, heartbeat
	if id != "" {
		w.lastContact = time.Now()
	}
}

// Leave stops watching removed managers: those removed in a later epoch, and the current source,
// which would not report its own removal. Gossip may deliver these removals before any manager
// does. The caller must have verified them.
func (w *Watcher) Leave(removals map[overlay.NodeID]overlay.Signed) {
	w.changing.Lock()
	state := w.ClusterState()
	source, _ := w.Source()
	newRemovals := map[overlay.NodeID]overlay.Signed{}
	for id, signed := range removals {
		var removal overlay.Removal
		if state.Removed(id) || signed.Decode(overlay.DomainRemoval, &removal) != nil {
			continue
		}
		inLaterEpoch := overlay.EpochOf(removal.Index) > overlay.EpochOf(state.Revision)
		isRemoteSource := id == source && id != w.Self
		if inLaterEpoch || isRemoteSource {
			newRemovals[id] = signed
		}
	}
	if len(newRemovals) == 0 {
		w.changing.Unlock()
		return
	}

	change := overlay.Delta{Revision: state.Revision, Removals: newRemovals}
	w.setClusterState(state, change.Apply(state), change)
	w.changing.Unlock()
	w.unsaved.Send()

	w.mu.Lock()
	w.switchSource()
	w.mu.Unlock()

	w.Log.Warn("managers known to this node were removed from the cluster", "managers", len(newRemovals))
	w.Client.Close()
	w.changed.Send()
}
