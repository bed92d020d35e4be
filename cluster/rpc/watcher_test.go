package rpc

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/overlay"
)

type disk struct {
	mu sync.Mutex
	f  *overlay.ClusterState

	journaled func(old, next *overlay.ClusterState, change overlay.Delta) // may be nil
}

func (d *disk) JournalClusterChange(old, next *overlay.ClusterState, change overlay.Delta) {
	if d.journaled != nil {
		d.journaled(old, next, change)
	}
}

func (d *disk) LoadClusterState() (*overlay.ClusterState, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.f, nil
}

func (d *disk) SaveClusterState(f *overlay.ClusterState) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.f = f
	return nil
}

func nodeID(i int) overlay.NodeID { return overlay.NodeID(fmt.Sprintf("%032x", i)) }

func eventually(t *testing.T, what string, ok func() bool) {
	t.Helper()
	for end := time.Now().Add(10 * time.Second); !ok(); time.Sleep(2 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("timed out waiting for %s", what)
		}
	}
}

// watching runs a watcher until stop.
func watching(t *testing.T, cred *pki.Credentials, d *disk, first *overlay.ClusterState, managers ...*site) (*Watcher, func()) {
	t.Helper()
	var at []Manager
	for _, m := range managers {
		at = append(at, m.at())
	}
	cl := NewClient(cred.Identity().Node, cred, at)
	w, err := NewWatcher(WatcherConfig{Self: cred.Identity().Node, Client: cl, Store: d, First: first, Log: quiet})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() { defer close(done); _ = w.Run(ctx) }()
	stop := sync.OnceFunc(func() { cancel(); <-done; cl.Close() })
	t.Cleanup(stop)
	return w, stop
}

func TestWatchAndResume(t *testing.T) {
	c := newCluster(t)
	m := c.serve(overlay.Manager, newStub())
	cred, d := c.node(overlay.Worker), &disk{}
	m.put(5, overlay.Node{ID: nodeID(1), Name: "a"})
	w, stop := watching(t, cred, d, &overlay.ClusterState{V: 1, Level: 1, Place: place}, m)
	eventually(t, "initial state", func() bool { return w.ClusterState().Revision == 5 })
	<-w.Changed()
	m.put(6, overlay.Node{ID: nodeID(2), Name: "b"})
	eventually(t, "difference", func() bool { return len(w.ClusterState().Nodes) == 2 })
	if id, b := w.Source(); id != m.cred.Identity().Node || b.Leader != "x" {
		eventually(t, "source", func() bool { id, _ := w.Source(); return id == m.cred.Identity().Node })
	}
	stop()
	if d.f.Revision != 6 {
		t.Errorf("the disk has revision %d", d.f.Revision)
	}
	m.put(7, overlay.Node{ID: nodeID(3), Name: "c"})
	m.mu.Lock()
	m.sinces = nil
	m.mu.Unlock()
	w, stop = watching(t, cred, d, nil, m)
	if w.ClusterState().Revision != 6 {
		t.Errorf("revision after a restart = %d", w.ClusterState().Revision)
	}
	eventually(t, "the missed changes", func() bool { return len(w.ClusterState().Nodes) == 3 })
	m.mu.Lock()
	if slices.ContainsFunc(m.sinces, func(rev uint64) bool { return rev != 6 }) {
		t.Errorf("deltas were requested from %v, want 6", m.sinces)
	}
	m.whole = true // the manager can no longer compute deltas
	m.mu.Unlock()
	stop()
	m.put(9, overlay.Node{ID: nodeID(1), Name: "a2"})
	w, _ = watching(t, cred, d, nil, m)
	eventually(t, "the full state", func() bool { return w.ClusterState().Nodes[nodeID(1)].Name == "a2" && len(w.ClusterState().Nodes) == 3 })
}

// Whatever acts on a state can rely on getting it again after a crash.
func TestChangeIsJournaledBeforeItIsVisible(t *testing.T) {
	first := &overlay.ClusterState{V: 1, Level: 1, Place: place, Revision: 3}
	d := &disk{}
	w, err := NewWatcher(WatcherConfig{Client: NewClient("", nil, nil), Store: d, First: first, Log: quiet})
	if err != nil {
		t.Fatal(err)
	}

	replayed := d.f
	d.journaled = func(old, _ *overlay.ClusterState, change overlay.Delta) {
		if w.ClusterState() != old {
			t.Errorf("revision %d was visible before it was journaled", change.Revision)
		}
		replayed = change.Apply(replayed)
	}
	for _, delta := range []overlay.Delta{
		{V: 1, Revision: 4, Nodes: []overlay.Node{{ID: nodeID(1), Name: "a"}}},
		{V: 1, Revision: 9, Full: &overlay.ClusterState{V: 1, Level: 1, Place: place, Revision: 9}},
	} {
		if err := w.apply(delta); err != nil {
			t.Fatal(err)
		}
		if got := w.ClusterState(); !sameJSON(t, replayed, got) {
			t.Errorf("the journal gives %+v, want %+v", replayed, got)
		}
	}
}

func sameJSON(t *testing.T, a, b any) bool {
	t.Helper()
	textA, errA := json.Marshal(a)
	textB, errB := json.Marshal(b)
	if err := errors.Join(errA, errB); err != nil {
		t.Fatal(err)
	}
	return bytes.Equal(textA, textB)
}

// Without a manager the stored state is used, and a manager that starts later is found.
func TestWatchFromDisk(t *testing.T) {
	c := newCluster(t)
	m := c.serve(overlay.Manager, newStub())
	m.stop()
	w, _ := watching(t, c.node(overlay.Worker), &disk{f: &overlay.ClusterState{V: 1, Level: 1, Place: place, Revision: 3}}, nil, m)
	if w.ClusterState().Revision != 3 {
		t.Error("the stored state was lost")
	}
	later := c.serve(overlay.Manager, newStub())
	later.put(4, overlay.Node{ID: nodeID(1)})
	w.Client.SetManagers([]Manager{m.at(), later.at()})
	eventually(t, "facts", func() bool { return w.ClusterState().Revision == 4 })
	if err := w.Save(); err != nil {
		t.Fatal(err)
	}
	if saved, _ := w.Store.LoadClusterState(); saved.Revision != 4 {
		t.Errorf("after Save, the disk has revision %d", saved.Revision)
	}
	if _, err := NewWatcher(WatcherConfig{Client: NewClient("", nil, nil), Store: &disk{}}); err == nil || !strings.Contains(err.Error(), "heddle leave") {
		t.Errorf("%v", err)
	}
}

func TestLeavesBadManagers(t *testing.T) {
	for _, tc := range []struct {
		name string
		beat Heartbeat
	}{
		{"leaderless", Heartbeat{Commit: 1 << 40, Age: 60_000}},
		{"cut off from the leader", Heartbeat{Leader: "x", Commit: 1 << 40, Age: 60_000}},
		{"behind", Heartbeat{Leader: "x", Commit: 2}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			c := newCluster(t)
			bad, good := c.serve(overlay.Manager, newStub()), c.serve(overlay.Manager, newStub())
			bad.beat = tc.beat
			w, _ := watching(t, c.node(overlay.Worker), &disk{}, &overlay.ClusterState{V: 1, Level: 1, Place: place, Revision: 3}, bad, good)
			good.put(4, overlay.Node{ID: nodeID(1)})
			begin := time.Now()
			eventually(t, "another manager", func() bool { return w.ClusterState().Revision == 4 })
			if d := time.Since(begin); d < sourceTimeout-time.Second || d > sourceTimeout+3*time.Second {
				t.Errorf("left the manager after %v", d)
			}
		})
	}
}

// The local manager is watched in-process while it is healthy.
func TestWatchLocal(t *testing.T) {
	c := newCluster(t)
	remote, cred := c.serve(overlay.Manager, newStub()), c.node(overlay.Manager)
	remote.put(5, overlay.Node{ID: nodeID(1)})
	w, _ := watching(t, cred, &disk{}, &overlay.ClusterState{V: 1, Level: 1, Place: place}, remote)
	eventually(t, "facts", func() bool { return w.ClusterState().Revision == 5 })
	local := newStub() // just started, so it is behind
	w.SetLocal(local)
	remote.put(6, overlay.Node{ID: nodeID(2)})
	eventually(t, "state from the remote manager", func() bool { return w.ClusterState().Revision == 6 })
	local.put(6, overlay.Node{ID: nodeID(2)})
	eventually(t, "switch to the local manager", func() bool { id, _ := w.Source(); return id == cred.Identity().Node })
	local.put(7, overlay.Node{ID: nodeID(3)})
	eventually(t, "state from the local manager", func() bool { return w.ClusterState().Revision == 7 })
	w.SetLocal(nil)
	remote.put(8, overlay.Node{ID: nodeID(4)})
	eventually(t, "state from the remote manager again", func() bool { return w.ClusterState().Revision == 8 })
}

// idle returns a watcher that is not running.
func idle(c WatcherConfig, clusterState *overlay.ClusterState) *Watcher {
	c.Store = &disk{}
	return &Watcher{WatcherConfig: c, changed: make(chan struct{}, 1), newer: make(chan struct{}), clusterState: clusterState}
}

// Await returns as soon as its condition holds or its context is canceled.
func TestAwait(t *testing.T) {
	w := idle(WatcherConfig{Client: NewClient("", nil, nil)}, &overlay.ClusterState{V: 1, Level: 1, Place: place, Revision: 9})
	ctx, cancel := context.WithCancel(t.Context())
	at := func(revision uint64) <-chan error {
		done := make(chan error, 1)
		go func() { done <- w.Await(ctx, func(f *overlay.ClusterState) bool { return f.Revision >= revision }) }()
		return done
	}
	now, soon, never := at(9), at(11), at(12)
	if err := <-now; err != nil {
		t.Error(err)
	}
	for rev := uint64(10); rev <= 11; rev++ {
		if err := w.apply(overlay.Delta{V: 1, Revision: rev, Full: &overlay.ClusterState{V: 1, Level: 1, Place: place, Revision: rev}}); err != nil {
			t.Fatal(err)
		}
	}
	if err := <-soon; err != nil {
		t.Error(err)
	}
	cancel()
	if err := <-never; !errors.Is(err, context.Canceled) {
		t.Errorf("Await returned %v, want context.Canceled", err)
	}
}

func TestRevisionNeverDecreases(t *testing.T) {
	w := idle(WatcherConfig{Client: NewClient("", nil, nil)}, &overlay.ClusterState{V: 1, Level: 1, Place: place, Revision: 9})
	full := func(p overlay.Place, rev uint64) overlay.Delta {
		return overlay.Delta{V: 1, Revision: rev, Full: &overlay.ClusterState{V: 1, Level: 1, Place: p, Revision: rev}}
	}
	for _, tc := range []struct {
		name  string
		d     overlay.Delta
		rev   uint64
		fails bool
	}{
		{"older", full(place, 8), 9, false},
		{"newer", full(place, 10), 10, false},
		{"another cluster", full(overlay.Place{Cluster: "c2", Epoch: 1}, 11), 10, true},
		{"recovered, shorter log", full(overlay.Place{Cluster: "c1", Epoch: 2}, 4), 4, false},
		{"from before the recovery", full(place, 20), 4, false},
		{"later format", overlay.Delta{V: 9, Revision: 30}, 4, true},
	} {
		err := w.apply(tc.d)
		if (err != nil) != tc.fails || w.ClusterState().Revision != tc.rev {
			t.Errorf("%s: revision %d, %v", tc.name, w.ClusterState().Revision, err)
		}
	}
}

// Managers send a removed node only the removals. It keeps the rest of its state for its next
// start.
func TestRemovedNodeKeepsItsState(t *testing.T) {
	self, m := nodeID(1), nodeID(2)
	old := &overlay.ClusterState{
		V: 1, Level: 1, Place: place, Revision: 9, GossipKeys: [][]byte{{1}},
		Nodes: map[overlay.NodeID]overlay.Node{self: {ID: self}, m: {ID: m, Role: overlay.Manager}},
	}
	w := idle(WatcherConfig{Self: self, Client: NewClient(self, nil, nil)}, old)
	err := w.apply(overlay.Delta{V: 1, Revision: 10, Full: &overlay.ClusterState{
		V: 1, Level: 1, Place: place, Revision: 10, Removals: map[overlay.NodeID]overlay.Signed{self: {}},
	}})
	f := w.ClusterState()
	if err != nil || f.Revision != 10 || !f.Removed(self) || f.Removed(m) {
		t.Errorf("the removal is not seen: %+v, %v", f, err)
	}
	if len(f.GossipKeys) != 1 || len(f.Nodes) != 2 {
		t.Errorf("keys and nodes are gone: %+v", f)
	}
}

// State stored by an older build lacks fields that it did not know, so it is fetched in full, once.
func TestStateFromOlderBuildIsRefetched(t *testing.T) {
	for name, old := range map[string]overlay.ClusterState{
		"without feature levels": {V: 1, Place: place, Revision: 5},
		"without Reads":          {V: 1, Place: place, Revision: 5, Level: 1},
		"of the previous level":  {V: 1, Place: place, Revision: 5, Level: 1, Reads: overlay.Level - 1},
	} {
		t.Run(name, func(t *testing.T) { checkFullFetch(t, &old) })
	}
}

func checkFullFetch(t *testing.T, old *overlay.ClusterState) {
	c := newCluster(t)
	m, cred := c.serve(overlay.Manager, newStub()), c.node(overlay.Worker)
	m.put(5, overlay.Node{ID: nodeID(1), Name: "a"})
	d := &disk{f: old}
	w, stop := watching(t, cred, d, nil, m)
	eventually(t, "the full state", func() bool { return w.ClusterState().Level == 1 && len(w.ClusterState().Nodes) == 1 })
	stop()
	_, _ = watching(t, cred, d, nil, m)
	asked := func() []uint64 {
		m.mu.Lock()
		defer m.mu.Unlock()
		return slices.Clone(m.sinces)
	}
	m.put(6, overlay.Node{ID: nodeID(2), Name: "b"})
	eventually(t, "difference", func() bool { return slices.Contains(asked(), 5) })
	if slices.Contains(asked(), 0) {
		t.Errorf("deltas were requested from %v", asked())
	}
}

// Lacks waits for a newer revision, unless there has been no manager contact for a while.
func TestLacks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := idle(WatcherConfig{Client: NewClient("", nil, nil)}, &overlay.ClusterState{V: 1, Level: 1, Place: place, Revision: 9})
		w.began = time.Now()
		asks := func(revision uint64, want bool, wait time.Duration) {
			t.Helper()
			begin := time.Now()
			if got := w.Lacks(revision); got != want || time.Since(begin) != wait {
				t.Errorf("revision %d: %v after %v, want %v after %v", revision, got, time.Since(begin), want, wait)
			}
		}
		asks(9, false, 0)
		asks(10, false, replicationDelay)
		time.AfterFunc(replicationDelay/2, func() { _ = w.apply(overlay.Delta{V: 1, Revision: 10}) })
		asks(10, false, replicationDelay/2)
		time.Sleep(partitionedAfter)
		asks(10, false, 0)
		asks(11, true, 0)
		w.setSource("m", Heartbeat{})
		asks(11, false, replicationDelay)
	})
}

// A request can reach a manager that has returned while the watcher is still backing off. The
// watcher then reconnects at once, and not earlier because of a response from before the failure.
func TestResponseEndsTheBackoff(t *testing.T) {
	cred := newCluster(t).node(overlay.Manager)
	self, remote := cred.Identity().Node, nodeID(1)
	synctest.Test(t, func(t *testing.T) {
		var dials atomic.Int64
		client := NewClient(self, cred, nil)
		client.SetOwn(NewHandler(HandlerConfig{Credentials: cred, Backend: grantBackend{fakeBackend: newStub()}}))
		client.Dial = func(context.Context, overlay.NodeID, netip.AddrPort) (net.Conn, error) {
			dials.Add(1)
			return nil, errors.New("refused")
		}
		w, err := NewWatcher(WatcherConfig{
			Self: self, Client: client, Store: &disk{}, Log: quiet,
			First: &overlay.ClusterState{V: 1, Level: 1, Place: place, Nodes: map[overlay.NodeID]overlay.Node{
				self:   {ID: self, Role: overlay.Manager},
				remote: {ID: remote, Role: overlay.Manager, Control: netip.MustParseAddrPort("192.0.2.1:1")},
			}},
		})
		if err != nil {
			t.Fatal(err)
		}
		client.prefer(self)
		request := func() {
			if _, err := client.Grant(t.Context(), GrantRequest{Network: "blue"}); err != nil {
				t.Fatal(err)
			}
		}

		request()
		go func() { _ = w.Run(t.Context()) }()
		synctest.Wait()
		if got := dials.Load(); got != 1 {
			t.Fatalf("%d connection attempts before the first pause, want 1", got)
		}
		request()
		synctest.Wait()
		if got := dials.Load(); got != 2 {
			t.Errorf("%d connection attempts after a response, want 2", got)
		}
	})
}
