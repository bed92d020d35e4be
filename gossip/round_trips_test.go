//go:build !race

package gossip

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/heddle-net/heddle/overlay/paths"
)

// Both ends of a stream learn the round-trip time. A distant node is not suspended, although a probe
// of it takes longer than probeTimeout.
func TestTimeoutsFollowRoundTrip(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const rtt = 400 * time.Millisecond
		w := newSim(t, 2)
		defer w.stop()
		w.startStatic()
		w.lan.delay = rtt / 2
		a, b := w.peers[0], w.peers[1]
		if err := a.Sync(context.Background(), blue, a.lease); err != nil {
			t.Fatal(err)
		}
		// The checksums match before the stream is open.
		w.waitFor(paths.DialTrips*rtt, "both have a measurement", func() bool { return a.RoundTrip() > 0 && b.RoundTrip() > 0 })
		if a.RoundTrip() != rtt || b.RoundTrip() != rtt {
			t.Errorf("the round trips are %s and %s, want %s", a.RoundTrip(), b.RoundTrip(), rtt)
		}
		revision := a.Revision()
		delegate{a.Node}.NotifyLeave(&memberlist.Node{Name: string(b.Self)})
		time.Sleep(10 * time.Second)
		if a.Revision() != revision {
			t.Error("a reachable node was suspended")
		}
	})
}
