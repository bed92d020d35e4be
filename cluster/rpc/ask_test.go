package rpc

import (
	"context"
	"net"
	"net/netip"
	"sync"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// hung is a manager that hangs: it takes connections, and answers nothing.
func (c *cluster) hung() Manager {
	l, err := net.Listen("tcp", "127.0.0.1:0") // whose connections nobody accepts
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { l.Close() })
	return Manager{c.node(overlay.Manager).Identity().Node, l.Addr().(*net.TCPAddr).AddrPort()}
}

// While a manager hangs the next one is asked. Callers who give up early are served soon, too, since
// what their node learned outlives them.
func TestAManagerHangs(t *testing.T) {
	for _, patience := range []time.Duration{Patience, 60 * time.Millisecond} {
		c := newCluster(t)
		good := c.serve(overlay.Manager, newStub())
		hung := c.hung()
		cred := c.node(overlay.Worker)
		cl := NewClient(cred.Identity().Node, cred, []Manager{hung, good.at()})
		tries, err := 0, context.DeadlineExceeded
		for ; err != nil && tries < 20; tries++ {
			ctx, cancel := context.WithTimeout(t.Context(), patience)
			_, err = cl.Grant(ctx, GrantRequest{Network: "blue"})
			cancel()
		}
		if err != nil {
			t.Errorf("with a timeout of %v: no response after %d requests: %v", patience, tries, err)
		}
		if first := cl.order()[0]; first != good.at().ID {
			t.Errorf("callers who wait %v: the manager that hangs is asked first again", patience)
		}
		cl.Close()
	}
}

// A manager does not wait for a leader that hangs once another one is elected.
func TestALeaderIsDeposed(t *testing.T) {
	c := newCluster(t)
	hung := c.hung()
	c.at = map[overlay.NodeID]netip.AddrPort{hung.ID: hung.Control}
	s := newStub()
	s.leader, s.elected = hung.ID, make(chan struct{})
	m := c.serve(overlay.Manager, s)
	cl, done := m.client(c.node(overlay.Worker))
	defer done()
	begin := time.Now()
	time.AfterFunc(100*time.Millisecond, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.leader = ""
		close(s.elected)
	})
	if _, err := cl.Grant(t.Context(), GrantRequest{Network: "blue"}); err != nil || time.Since(begin) >= Patience {
		t.Errorf("answered after %v: %v", time.Since(begin), err)
	}
}

// While a try is under way another of the same request waits; then it finds what was done. Other
// requests do not wait.
func TestTriesTakeTurns(t *testing.T) {
	var all turns
	leave, err := all.enter(t.Context(), "a")
	if err != nil {
		t.Fatal(err)
	}
	for _, other := range []string{"", "", "b"} {
		if _, err := all.enter(t.Context(), other); err != nil {
			t.Error(err)
		}
	}
	short, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	if _, err := all.enter(short, "a"); overlay.KindOf(err) != overlay.Unavailable {
		t.Errorf("two tries run at once (%v)", err)
	}
	var next sync.WaitGroup
	for range 3 {
		next.Go(func() {
			leave, err := all.enter(t.Context(), "a")
			if err != nil {
				t.Error(err)
				return
			}
			leave()
		})
	}
	leave()
	next.Wait()
}
