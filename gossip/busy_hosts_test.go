//go:build !race

package gossip

import (
	"math/rand/v2"
	"testing"
	"time"
)

// stallDaemons lets each daemon run only briefly, between pauses of up to longest. The hosts' kernels
// keep accepting packets and connections.
func (u *underlay) stallDaemons(longest time.Duration) {
	u.lan.cost = costs{mergeByte: 1, handshake: time.Millisecond}
	for _, m := range u.machines {
		random := rand.New(rand.NewPCG(1, uint64(m.index)))
		m.every(time.Millisecond, func() {
			sleep(m.life, m.host.work(time.Duration(random.Int64N(int64(longest))), 0, 0))
		})
	}
}

// A daemon that responds late keeps its direct routes, but a pair whose packets are blocked still gets
// a relay.
func TestBusyNodesAreNotRelayed(t *testing.T) {
	runUnderlay(t, make([]machine, 10), func(u *underlay) {
		u.join()
		u.stallDaemons(2 * time.Second)
		for second := range 60 {
			time.Sleep(time.Second)
			for i, p := range u.peers {
				if routes := p.PeerRoutes(); len(routes) > 0 {
					u.t.Fatalf("after %d s, node %d has the routes %+v", second, i, routes)
				}
			}
		}

		u.setBlocks(block{1, 2, gossipPackets}, block{2, 1, gossipPackets})
		u.t.Log("relayed after", u.waitFor(3*time.Minute, "the blocked pair uses a relay", func() bool {
			return !u.peers[1].Paths.Pair(u.all[2]).IsDirect()
		}))
	})
}
