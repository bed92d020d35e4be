//go:build !race

package gossip

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

func TestShortPush(t *testing.T) {
	for _, c := range []struct {
		name    string
		change  func(from, to *peer)
		streams int64
		retried bool
	}{
		{"is sent without the lease", func(_, _ *peer) {}, 0, false},
		{"uses a stream while the lease is new", func(from, _ *peer) {
			delete(from.sim.trust.Leases, blue)
		}, 1, false},
		{"uses a stream to an older build", func(from, to *peer) {
			from.directory.nodes[to.Self].record.Hello.Reads["level"] = overlay.Range{Min: 1, Max: 8}
		}, 1, false},
		{"is retried over a stream if the receiver has another lease", func(from, to *peer) {
			behind := to.sim.trust
			behind.Leases = map[overlay.NetworkID]map[overlay.NodeID]overlay.Signed{blue: {from.Self: to.lease}}
			to.records.trust = func() overlay.Trust { return behind }
		}, 1, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newSim(t, 2)
				w.startStatic()
				defer w.stop()
				synctest.Wait()
				from, to := w.peers[0], w.peers[1]
				w.trust.Leases = map[overlay.NetworkID]map[overlay.NodeID]overlay.Signed{blue: {from.Self: from.lease}}
				c.change(from, to)
				var r overlay.Record
				if err := from.record(0).Decode(overlay.DomainRecord, &r); err != nil {
					t.Fatal(err)
				}
				r.Labels = map[string]string{"text": strings.Repeat("x", 250)}
				dials, begun := w.lan.dials.Load(), time.Now()
				unacked := from.publishRecords(100*time.Millisecond, mustSign(t, overlay.DomainRecord, keyFor(string(from.Self)), r))
				if len(unacked) > 0 || len(to.Claims(blue)) != 1 {
					t.Errorf("unacknowledged by %v; claims: %v", unacked, to.Claims(blue))
				}
				if n, took := w.lan.dials.Load()-dials, time.Since(begun); n != c.streams || took >= retryFirst != c.retried {
					t.Errorf("%d streams in %v; want %d, retried: %v", n, took, c.streams, c.retried)
				}
			})
		})
	}
}
