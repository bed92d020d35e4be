package agent

import (
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

// If peers hold records that this node has forgotten, it reissues its records in a new incarnation
// and keeps that across restarts. This holds even if it has since reached the same number.
func TestForgottenIncarnation(t *testing.T) {
	for _, peerNumber := range []uint64{9, 1} {
		testForgottenIncarnation(t, peerNumber)
	}
}

func testForgottenIncarnation(t *testing.T, peerNumber uint64) {
	env := newFakeEnv()
	a, stop := start(t, env)
	e := attach(t, a, "web")
	<-env.publishedCh
	env.set(func() { env.stated = overlay.Version{Incarnation: 1, Number: peerNumber} })
	env.peersCh <- struct{}{}
	seen := map[overlay.EndpointID]overlay.Record{}
	for range 2 {
		var r overlay.Record
		if err := (<-env.publishedCh).Decode(overlay.DomainRecord, &r); err != nil {
			t.Fatal(err)
		}
		seen[r.Endpoint] = r
	}
	if r := seen[e.ID]; r.Incarnation != 2 || r.Deleted || len(r.IPs) != 2 {
		t.Errorf("web was published as %+v", r)
	}
	env.set(func() { env.stated = overlay.Version{Incarnation: 2, Number: 2} })
	stop()
	a, _ = start(t, env)
	for range len(env.saved.Records) { // stored records are republished at startup
		select {
		case <-env.publishedCh:
		default:
		}
	}
	attach(t, a, "db")
	var r overlay.Record
	for r.Workload != "db" {
		if err := (<-env.publishedCh).Decode(overlay.DomainRecord, &r); err != nil {
			t.Fatal(err)
		}
	}
	if r.Incarnation != 2 || r.Number != 3 {
		t.Errorf("after a restart it published version %d.%d, want 2.3", r.Incarnation, r.Number)
	}
}
