//go:build !race

package gossip

import (
	"encoding/json"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

func (w *sim) setMTU(mtu int) {
	w.lan.mu.Lock()
	defer w.lan.mu.Unlock()
	w.lan.mtu = mtu
}

// Nodes find the exact MTU of a path that drops larger packets silently, whether it shrinks or
// grows. Pushes then arrive without a delay.
func TestPathMTUDiscovery(t *testing.T) {
	for _, oneWay := range []time.Duration{time.Millisecond, 125 * time.Millisecond} {
		runJoined(t, 2, func(w *sim) {
			w.lan.delay = oneWay
			a, b := w.peers[0], w.peers[1]
			for _, c := range []struct{ path, want int }{{1492, 1492}, {1280, 1280}, {1401, 1401}, {1500, 0}} {
				w.setMTU(c.path)
				took := w.waitFor(45*time.Second, "both nodes find the path MTU", func() bool {
					return a.PathMTUs()[b.Self] == c.want && b.PathMTUs()[a.Self] == c.want
				})
				t.Logf("%d at %s: %s", c.path, 2*oneWay, took)
				var r overlay.Record
				if err := a.record(0).Decode(overlay.DomainRecord, &r); err != nil {
					t.Fatal(err)
				}
				for r.Labels = map[string]string{}; ; r.Labels["k"] += "x" { // the largest push that is a packet on a LAN
					signed := mustSign(t, overlay.DomainRecord, keyFor(string(a.Self)), r)
					if pushSize(t, a, signed) < maxPushPacket-4 {
						continue
					}
					if silent := a.publishRecords(100*time.Millisecond+8*oneWay, signed); len(silent) > 0 {
						t.Errorf("a push was not acknowledged with a path MTU of %d", c.path)
					}
					break
				}
			}
		})
	}
}

// pushSize returns the size of the frame that pushes a record.
func pushSize(t *testing.T, p *peer, s overlay.Signed) int {
	b, err := json.Marshal(pushFrame(blue, batch{Owner: p.Self, Leases: []overlay.Signed{p.lease}, Records: []record{{Signed: s}}}))
	if err != nil {
		t.Fatal(err)
	}
	return len(b)
}

// A check of a path without a limit costs one packet and its acknowledgement, and loss never lowers
// the MTU.
func TestPathMTUIsKept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newSim(t, 2)
		defer w.stop()
		w.startStatic()
		a, b := w.peers[0], w.peers[1]
		for range 3 {
			a.checkPathMTU(b.Self)
			time.Sleep(time.Second)
		}
		if w.lan.sent != 2 {
			t.Errorf("%d packets were sent, want 2", w.lan.sent)
		}
		for _, loss := range []float64{0.1, 0.3, 0.6, 1} {
			w.lan.loss = loss
			for range 25 {
				time.Sleep(2 * recheckInterval)
				a.checkPathMTU(b.Self)
			}
		}
		if len(a.PathMTUsChanged()) > 0 {
			t.Errorf("loss changed the path MTU: %v", a.PathMTUs())
		}
	})
}

// A new node record may mean a new path, even if it has the same MTU: the node has moved, or its
// interface has changed and changed back. The next ping then starts a check, also if the record
// arrived during the last one.
func TestPathMTUIsCheckedAfterANewRecord(t *testing.T) {
	for name, sinceCheck := range map[string]time.Duration{"after a check": time.Second, "during a check": 15 * time.Millisecond} {
		synctest.Test(t, func(t *testing.T) {
			w := newSim(t, 2)
			defer w.stop()
			w.lan.delay = 10 * time.Millisecond
			w.startStatic()
			a, b := w.peers[0], w.peers[1]
			checkBoth := func() {
				a.checkPathMTU(b.Self)
				b.checkPathMTU(a.Self)
			}
			checkBoth()
			time.Sleep(sinceCheck)

			w.setMTU(1400)
			if err := b.SetSelf(w.nodeRecord(1)); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Second)

			checkBoth()
			w.waitFor(recheckInterval/2, "both nodes find the MTU that changed "+name, func() bool {
				return a.PathMTUs()[b.Self] == 1400 && b.PathMTUs()[a.Self] == 1400
			})
		})
	}
}
