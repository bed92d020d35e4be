//go:build linux

package tunnel

import (
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/internal/wake"
)

const (
	roundTrip = 200 * time.Millisecond
	never     = time.Hour
)

// scriptedKernel has one peer, whose handshake proceeds at fixed times until it is restarted.
type scriptedKernel struct {
	Kernel
	begun               wake.Signal
	start               time.Time
	own                 datapath.PublicKey
	initiated, finished time.Duration

	mu       sync.Mutex
	restarts []time.Duration
	lastRead time.Duration
}

func (k *scriptedKernel) HandshakesBegun() <-chan struct{} { return k.begun }

func (k *scriptedKernel) Sessions(datapath.NS) ([]hostinfo.Session, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.lastRead = time.Since(k.start)

	s := hostinfo.Session{Link: "wg0", Own: k.own, Key: datapath.PublicKey{5}}
	if k.lastRead >= k.initiated && len(k.restarts) == 0 {
		s.Received = 148
	}
	if k.lastRead >= k.finished {
		s.Handshake = k.start.Add(k.finished)
	}
	return []hostinfo.Session{s}, nil
}

func (k *scriptedKernel) RestartHandshake(datapath.WGPeerKey) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.restarts = append(k.restarts, time.Since(k.start))
	return nil
}

func TestOnlyCrossedHandshakesAreRestarted(t *testing.T) {
	lower, higher := datapath.PublicKey{1}, datapath.PublicKey{9}
	for name, c := range map[string]struct {
		own                 datapath.PublicKey
		initiated, finished time.Duration
		restarts            int
	}{
		"crossed":                      {lower, roundTrip / 2, never, 1},
		"crossed through a relay":      {lower, 2 * roundTrip, never, 1},
		"crossed, with the higher key": {higher, roundTrip / 2, never, 0},
		"this node initiated":          {lower, roundTrip, roundTrip, 0},
		"the peer initiated":           {lower, roundTrip / 2, roundTrip * 3 / 2, 0},
		"the same through a relay":     {lower, roundTrip, 3 * roundTrip, 0},
		"the peer is down":             {lower, never, never, 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				k := &scriptedKernel{begun: wake.New(), start: time.Now(), own: c.own, initiated: c.initiated, finished: c.finished}
				w := handshakeWatcher{Kernel: k, RoundTrip: func() time.Duration { return roundTrip }, Log: slog.New(slog.DiscardHandler)}
				for w.Begun(time.Now()); !w.Due().IsZero() && k.lastRead < time.Minute; w.Poll() {
					time.Sleep(time.Until(w.Due()))
				}

				if len(k.restarts) != c.restarts {
					t.Errorf("restarted at %v, want %d restarts", k.restarts, c.restarts)
				}
				if k.lastRead > 6*roundTrip {
					t.Errorf("still polling after %v", k.lastRead)
				}
			})
		})
	}
}
