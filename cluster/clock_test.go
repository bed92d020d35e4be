package cluster

import (
	"testing"
	"time"

	"github.com/heddle-net/heddle/cluster/rpc"
)

const day = 24 * time.Hour

// useOnly makes a host use only one manager, on new connections.
func (h *host) useOnly(m *host) {
	h.client.SetManagers([]rpc.Manager{{ID: m.id.Node, Control: m.port.Addr()}})
	h.client.Close()
}

// A cluster whose certificates all expired while it was down accepts writes and renews them.
func TestAllCertificatesHaveExpired(t *testing.T) {
	hosts := threeManagers(t)
	l := leader(t, hosts)
	// The leader's clock jumps last, because that makes it compare the clocks.
	for _, h := range hosts {
		if h != l {
			h.clock.Store(int64(100 * day))
		}
	}
	l.clock.Store(int64(100 * day))
	for _, h := range hosts {
		h.client.Close()
		g, err := rpc.Greet(t.Context(), l.cred, h.id.Node, h.port.Addr())
		if err != nil || g.Ahead.Abs() > time.Minute {
			t.Errorf("%s: clock is ahead of the leader's by %v, want about 0: %v", h.name, g.Ahead, err)
		}
	}
	for i, h := range hosts {
		if !h.cred.NeedsRenewal() {
			t.Errorf("%s: an expired certificate is not due for renewal", h.name)
		}
		h.useOnly(hosts[(i+1)%3]) // most of these are forwarded
		if err := h.do("POST", "/v1/networks", spec("of-"+h.name), nil); err != nil {
			t.Errorf("%s: write: %v", h.name, err)
		}
		renew(h)
		if h.cred.NeedsRenewal() {
			t.Errorf("%s: the new certificate is already due for renewal", h.name)
		}
	}
	if leader(t, hosts) != l {
		t.Error("the leader changed although all clocks agree")
	}
}

// A leader whose clock was briefly far ahead issues certificates that are not valid yet. They lock
// nobody out and are renewed.
func TestNotYetValidCertificatesAreRenewed(t *testing.T) {
	a, tok := newCluster(t)
	b := join(t, a, "n2", tok.Token)
	a.clock.Store(int64(200 * day))
	renew(a)
	renew(b)
	a.clock.Store(0)
	b.client.Close()
	if err := b.do("POST", "/v1/networks", spec("blue"), nil); err != nil {
		t.Errorf("write: %v", err)
	}
	for _, h := range []*host{a, b} {
		if !h.cred.NeedsRenewal() {
			t.Errorf("%s: a certificate that is not valid yet is not due for renewal", h.name)
		}
		renew(h)
		if h.cred.NeedsRenewal() {
			t.Errorf("%s: the new certificate is already due for renewal", h.name)
		}
	}
	join(t, a, "n3", tok.Token)
}

// A leader whose clock is skewed gives up leadership.
func TestLeaderWithSkewedClockStepsDown(t *testing.T) {
	hosts := threeManagers(t)
	l := leader(t, hosts)
	l.clock.Store(int64(200 * day))
	eventually(t, "leader whose clock is right", func() bool {
		return !l.manager.raft.IsLeader() && leader(t, hosts) != l
	})
	if err := l.do("POST", "/v1/networks", spec("blue"), nil); err != nil {
		t.Errorf("write: %v", err)
	}
}

func TestKeysFromTheFutureAreRotated(t *testing.T) {
	a, _ := newCluster(t)
	for _, offset := range []time.Duration{365 * day, 0} {
		a.clock.Store(int64(offset))
		eventually(t, "keys with the clock's date", func() bool {
			made, now := a.manager.state.View().Made, time.Now().Add(offset)
			return now.Sub(time.Unix(made.Signing, 0)).Abs() < day && now.Sub(time.Unix(made.Gossip, 0)).Abs() < day
		})
	}

	a.clock.Store(int64(-30 * time.Minute))
	if key := a.manager.keys.due(a.manager.state.View()); key != "" {
		t.Errorf("the %s is due after a small correction", key)
	}
}
