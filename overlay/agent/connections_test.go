package agent

import (
	"context"
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

func (env *fakeEnv) Tombstone(overlay.NetworkID, overlay.NodeID, overlay.EndpointID) *overlay.Record {
	return nil
}

func (env *fakeEnv) WatchConnections(datapath.NS, []netip.Addr) (ConnectionWatch, error) {
	watch := &fakeWatch{}
	env.set(func() {
		if env.watch != nil {
			watch = env.watch
		}
	})
	return watch, nil
}

func (env *fakeEnv) HasGuestStopped(name string) (isClosed bool, _ error) {
	env.set(func() { isClosed = name == env.closedTap })
	return isClosed, nil
}

// fakeWatch has connections that are open until one time, and unacknowledged until another.
type fakeWatch struct {
	openUntil, closingUntil time.Time
	isClosed                atomic.Bool
}

func (w *fakeWatch) Check() (isOpen, isClosing bool, err error) {
	return time.Now().Before(w.openUntil), time.Now().Before(w.closingUntil), nil
}

func (w *fakeWatch) Close() { w.isClosed.Store(true) }

func TestTombstoneSaysWhatBecameOfConnections(t *testing.T) {
	for name, c := range map[string]struct {
		open, closing time.Duration
		first, later  overlay.Connections
	}{
		"an ordinary stop":         {0, 0, overlay.ConnectionsClosed, overlay.ConnectionsClosed},
		"a delayed acknowledgment": {0, 200 * time.Millisecond, overlay.ConnectionsClosed, overlay.ConnectionsClosed},
		"a lost FIN":               {0, time.Hour, overlay.ConnectionsLost, overlay.ConnectionsLost},
		"a disconnect":             {time.Hour, 0, overlay.ConnectionsOpen, overlay.ConnectionsOpen},
		"a disconnect, and a stop": {5 * time.Second, 0, overlay.ConnectionsOpen, overlay.ConnectionsLost},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				env := newFakeEnv()
				a, stop := start(t, env)
				attach(t, a, "w1")
				attach(t, a, "w2")
				want := func(state overlay.Connections) {
					t.Helper()
					var last overlay.Record
					var err error
					env.set(func() { err = env.published[len(env.published)-1].Decode(overlay.DomainRecord, &last) })
					if err != nil || !last.Deleted || last.Connections != state {
						t.Errorf("published %+v, %v; want %q", last, err, state)
					}
				}

				watch := &fakeWatch{openUntil: time.Now().Add(c.open), closingUntil: time.Now().Add(c.closing)}
				env.set(func() { env.watch = watch })
				if err := detach(context.Background(), a, "w1", ""); err != nil {
					t.Fatal(err)
				}
				want(c.first)
				time.Sleep(10 * time.Second)
				want(c.later)

				if stop(); !watch.isClosed.Load() {
					t.Error("the namespace is still held")
				}
			})
		})
	}
}

// A virtual machine that is still running may get its address back.
func TestTombstoneSaysWhetherVMHasStopped(t *testing.T) {
	for tap, want := range map[string]overlay.Connections{"closed": overlay.ConnectionsLost, "open": overlay.ConnectionsOpen} {
		synctest.Test(t, func(t *testing.T) {
			env := newFakeEnv()
			env.closedTap = "closed"
			a, stop := start(t, env)
			defer stop()
			attach(t, a, "w1")
			if _, err := a.Attach(t.Context(), overlay.AttachRequest{Name: "vm1", Network: "blue", Tap: overlay.Tap{Name: tap}}); err != nil {
				t.Fatal(err)
			}
			if err := detach(t.Context(), a, "vm1", ""); err != nil {
				t.Fatal(err)
			}

			var last overlay.Record
			var err error
			env.set(func() { err = env.published[len(env.published)-1].Decode(overlay.DomainRecord, &last) })
			if err != nil || !last.Deleted || last.Connections != want {
				t.Errorf("with the tap %s, published %+v, %v; want %q", tap, last, err, want)
			}
		})
	}
}
