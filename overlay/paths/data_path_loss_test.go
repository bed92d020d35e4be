package paths

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
)

// With one local and one remote backend, only an unused peer can show whose link loses the packets.
func TestIdlePeerIsAReference(t *testing.T) {
	const idle overlay.NodeID = "cccccccccccc"
	for want, losing := range map[overlay.DataPathState][]uint32{"lossy": {2}, "working": {2, 3}} {
		synctest.Test(t, func(t *testing.T) {
			p := newProberTest(t)
			p.view.Nodes[idle], p.view.Numbers[idle] = overlay.NodeRecord{}, 3
			p.changeNetworks(func(n *plan.Network) {
				n.Participants = append(n.Participants, idle)
				n.Remote = append(n.Remote, &overlay.Claim{Record: overlay.Record{Endpoint: "idle", Owner: idle}})
			})
			p.blue.loseTo(losing)
			p.red.loseTo(losing)

			for range 4 {
				p.sendTraffic()
				time.Sleep(8 * time.Second)
				if got := p.DataPaths().To(probedPeer, false).State; got != want {
					t.Fatalf("with loss to the nodes %v, the path is %s, want %s", losing, got, want)
				}
			}

			if want == overlay.DataPathLossy { // only such a path is probed until it recovers
				p.blue.loseTo(nil)
				p.red.loseTo(nil)
			}
			time.Sleep(time.Minute)
			if left := p.DataPaths(); len(left) > 0 {
				t.Errorf("still probing without traffic: %v", left)
			}
		})
	}
}

// loseTo drops every third probe to the nodes with the given numbers.
func (s *fakeProbeSocket) loseTo(numbers []uint32) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lossy = nil
	for _, number := range numbers {
		addr, _ := overlay.TransitAddr(overlay.TransitSubnet6, number)
		s.lossy = append(s.lossy, addr)
	}
}
