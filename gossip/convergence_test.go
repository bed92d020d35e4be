//go:build !race

package gossip

import (
	"testing"
	"time"
)

// Each change is timed until all live nodes have acknowledged it. An unacknowledged change counts
// above all bucket bounds.
func TestChangesAreTimed(t *testing.T) {
	runJoined(t, 5, func(w *sim) {
		p := w.peers[0]
		begun := time.Now()
		for e := range 3 {
			p.attach(e)
		}
		took := time.Since(begun)
		c := p.Acknowledged()
		if c.Count != 3 || c.Within[time.Second] != 3 || c.Sum <= 0 || c.Sum > took {
			t.Errorf("three changes, within %v: %+v", took, c)
		}
		w.split(4) // node 4 misses the next change
		p.attach(3)
		time.Sleep(5 * time.Second)
		if c = p.Acknowledged(); c.Count != 4 || c.Within[10*time.Second] != 3 {
			t.Errorf("after an unacknowledged change: %+v", c)
		}

		// So does a change that is left to the backlog before its timeout.
		w.lan.heal()
		w.waitFor(time.Minute, "the nodes have converged", func() bool { return w.converged(w.peers...) && len(p.Suspended()) == 0 })
		w.split(4)
		p.backlog.add(w.all[4])
		p.attach(4)
		time.Sleep(5 * time.Second)
		if c = p.Acknowledged(); c.Count != 5 || c.Within[10*time.Second] != 3 {
			t.Errorf("after a change that skipped a lagging node: %+v", c)
		}
	})
}
