package agent

import (
	"flag"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/records"
)

var churn = flag.Int("churn", 3000, "number of workloads to attach and detach in TestTombstonesAreCompacted")

// peerView models the records that another node holds if no message is lost.
type peerView struct {
	t     *testing.T
	peak  int
	floor overlay.Version
	held  map[overlay.EndpointID]overlay.Record
}

// receive applies all published records.
func (peer *peerView) receive(env *fakeEnv) {
	env.set(func() {
		for _, s := range env.published {
			var r overlay.Record
			if err := s.Decode(overlay.DomainRecord, &r); err != nil {
				peer.t.Fatal(err)
			}
			if r.Version().Compare(peer.held[r.Endpoint].Version()) > 0 && r.Version().Compare(peer.floor) > 0 {
				peer.held[r.Endpoint] = r
			}
			if r.Floor > 0 {
				peer.floor = overlay.Version{Incarnation: r.Incarnation, Number: r.Floor}
			}
			maps.DeleteFunc(peer.held, func(_ overlay.EndpointID, old overlay.Record) bool { return old.Version().Compare(peer.floor) <= 0 })
		}
		env.published = nil
	})
	peer.peak = max(peer.peak, len(peer.held))
}

// live returns the workloads that the peer considers live.
func (peer *peerView) live() (names []string) {
	for _, r := range peer.held {
		if !r.Deleted {
			names = append(names, r.Workload)
		}
	}
	slices.Sort(names)
	return names
}

// cycle attaches and detaches a workload n times.
func cycle(t *testing.T, a *Agent, n int) {
	t.Helper()
	for range n {
		attach(t, a, "brief")
		if err := detach(t.Context(), a, "brief", ""); err != nil {
			t.Fatal(err)
		}
	}
}

// logSize returns the number of records in the agent's log.
func logSize(t *testing.T, a *Agent) (n int) {
	t.Helper()
	if err := a.do(t.Context(), func(st *state) { n = len(st.networks[blue].records.All()) }); err != nil {
		t.Fatal(err)
	}
	return n
}

// discardPublished drains the channel of published records until the test ends.
func (env *fakeEnv) discardPublished(t *testing.T) {
	end := make(chan struct{})
	var g sync.WaitGroup
	g.Go(func() {
		for {
			select {
			case <-env.publishedCh:
			case <-end:
				return
			}
		}
	})
	t.Cleanup(func() { close(end); g.Wait() })
}

// Under churn, the number of records stays bounded in memory, on disk and at peers. Peers never
// lose a live endpoint.
//
//heddle:tier bulk
func TestTombstonesAreCompacted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newFakeEnv()
		env.peerCompacts = true
		env.discardPublished(t)
		a, stop := start(t, env)
		peer := peerView{t: t, held: map[overlay.EndpointID]overlay.Record{}}
		var want []string
		for i := range 3 {
			attach(t, a, fmt.Sprint("stays-", i))
			want = append(want, fmt.Sprint("stays-", i))
			for range *churn / 300 {
				cycle(t, a, 100)
				time.Sleep(maintenanceInterval)
				attach(t, a, "stays-0") // a repeated attach republishes the record
				if peer.receive(env); !slices.Equal(peer.live(), want) {
					t.Fatalf("the peer sees %v, want %v", peer.live(), want)
				}
				env.set(func() {
					if n := len(env.saved.Records); n > 1000 {
						t.Errorf("%d records are on the disk", n)
					}
				})
			}
		}
		stop()
		a, stop = start(t, env)
		defer stop()
		attach(t, a, "after")
		if peer.receive(env); !slices.Equal(peer.live(), append([]string{"after"}, want...)) {
			t.Errorf("after a restart the peer sees %v", peer.live())
		}
		if n := logSize(t, a); peer.peak > 2*records.KeptTombstones+200 || n > 2*records.KeptTombstones+200 {
			t.Errorf("the peer held up to %d records and this node holds %d; want both bounded", peer.peak, n)
		}
	})
}

// Nothing is compacted while a peer does not support compaction watermarks.
func TestNoCompactionWithOldPeers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newFakeEnv()
		env.discardPublished(t)
		a, stop := start(t, env)
		defer stop()
		cycle(t, a, 1000)
		time.Sleep(2 * maintenanceInterval)
		if n := logSize(t, a); n != 1000 {
			t.Errorf("%d tombstones are left of 1000", n)
		}
		env.set(func() { env.peerCompacts = true })
		time.Sleep(2 * maintenanceInterval)
		if n := logSize(t, a); n > records.KeptTombstones+1 {
			t.Errorf("%d tombstones are left after all peers support compaction", n)
		}
	})
}

// A compaction does not invalidate the record of an attach in progress, whether or not it succeeds.
func TestCompactionDuringAttach(t *testing.T) {
	for _, outcome := range []error{nil, errKilled} {
		synctest.Test(t, func(t *testing.T) {
			env := newFakeEnv()
			env.peerCompacts = true
			env.discardPublished(t)
			a, stop := start(t, env)
			defer stop()
			peer := peerView{t: t, held: map[overlay.EndpointID]overlay.Record{}}
			cycle(t, a, 300)
			held, free := env.blockWrites(func(c Change) bool { return c.Put != nil && c.Put.Workload == "slow" })
			attached := make(chan error, 1)
			go func() {
				_, err := a.Attach(t.Context(), overlay.AttachRequest{Name: "slow", Network: "blue"})
				attached <- err
			}()
			<-held
			cycle(t, a, 300)
			time.Sleep(2 * maintenanceInterval)
			if peer.receive(env); len(peer.held) > 2*records.KeptTombstones+300 || len(peer.live()) > 0 {
				t.Errorf("the peer holds %d of 600 records; live: %v", len(peer.held), peer.live())
			}
			free(outcome)
			var want []string
			if err := <-attached; err == nil {
				want = append(want, "slow")
			} else if len(env.skipped) == 0 {
				t.Error("the unpublished record's version was not skipped")
			}
			for range 2 {
				if peer.receive(env); !slices.Equal(peer.live(), want) {
					t.Errorf("live workloads are %v, want %v", peer.live(), want)
				}
				cycle(t, a, 300)
				time.Sleep(2 * maintenanceInterval)
			}
		})
	}
}

// Tombstones do not pile up while the disk is full.
func TestTombstonesOnAFullDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newFakeEnv()
		env.peerCompacts = true
		env.discardPublished(t)
		a, stop := start(t, env)
		defer stop()
		attach(t, a, "stays")
		cycle(t, a, 400)
		env.set(func() { env.published, env.saveErr = nil, errKilled })
		time.Sleep(maintenanceInterval + time.Second)
		if n := logSize(t, a); n > records.KeptTombstones+2 {
			t.Errorf("%d records remain after the compaction", n)
		}
	})
}
