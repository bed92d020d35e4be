package rpc

import (
	"context"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/httpjson"
)

// hung returns a manager that accepts TCP connections and never responds.
func (c *cluster) hung() Manager {
	l, err := net.Listen("tcp", "127.0.0.1:0") // Accept is never called
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { l.Close() })
	return Manager{c.node(overlay.Manager).Identity().Node, l.Addr().(*net.TCPAddr).AddrPort()}
}

// If a manager hangs, the next one is tried. Callers with short deadlines are soon served too,
// because the client accumulates their waiting time.
func TestClientSkipsHungManager(t *testing.T) {
	for _, timeout := range []time.Duration{RequestTimeout, 60 * time.Millisecond} {
		c := newCluster(t)
		good := c.serve(overlay.Manager, newStub())
		hung := c.hung()
		cred := c.node(overlay.Worker)
		cl := NewClient(cred.Identity().Node, cred, []Manager{hung, good.at()})
		tries, err := 0, context.DeadlineExceeded
		for ; err != nil && tries < 20; tries++ {
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			_, err = cl.Grant(ctx, GrantRequest{Network: "blue"})
			cancel()
		}
		if err != nil {
			t.Errorf("with a timeout of %v: no response after %d requests: %v", timeout, tries, err)
		}
		if first := cl.order()[0]; first != good.at().ID {
			t.Errorf("with a timeout of %v: the hung manager is still tried first", timeout)
		}
		cl.Close()
	}
}

// The leader makes a user's change once, however many managers the client has sent it to.
func TestRepeatedChangeGetsFirstReply(t *testing.T) {
	c := newCluster(t)
	m := c.serve(overlay.Manager, newStub())
	cl, done := m.client(c.node(overlay.Manager))
	defer done()

	for _, id := range []string{"a", "a", "b", "a", "", ""} {
		resp, err := cl.sendTo(t.Context(), m.at().ID, http.MethodDelete, "/v1/nodes/n2", nil, id)
		if err != nil {
			t.Fatal(err)
		}
		if err := httpjson.Decode(resp, nil); err != nil {
			t.Errorf("request %q: %v", id, err)
		}
		resp.Body.Close()
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.asked) != 4 {
		t.Errorf("%d requests were executed, want a, b and the two without an ID", len(m.asked))
	}
}

// A manager stops waiting for a hung leader once another one is elected.
func TestForwardAbortsOnLeaderChange(t *testing.T) {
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
	if _, err := cl.Grant(t.Context(), GrantRequest{Network: "blue"}); err != nil || time.Since(begin) >= RequestTimeout {
		t.Errorf("answered after %v: %v", time.Since(begin), err)
	}
}

// Attempts of the same request are serialized; other requests do not wait.
func TestKeyedMutex(t *testing.T) {
	var all keyedMutex
	leave, err := all.lock(t.Context(), "a")
	if err != nil {
		t.Fatal(err)
	}
	for _, other := range []string{"", "", "b"} {
		if _, err := all.lock(t.Context(), other); err != nil {
			t.Error(err)
		}
	}
	short, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	if _, err := all.lock(short, "a"); overlay.KindOf(err) != overlay.Unavailable {
		t.Errorf("two attempts ran concurrently (%v)", err)
	}
	var next sync.WaitGroup
	for range 3 {
		next.Go(func() {
			leave, err := all.lock(t.Context(), "a")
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
