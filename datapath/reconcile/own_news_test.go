package reconcile

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/datapathtest"
)

// The kernel does not tell of all that goes with a link or a namespace.
func TestNewsBeforeARound(t *testing.T) {
	for gone, readings := range map[bool]int{false: 1, true: 2} {
		synctest.Test(t, func(t *testing.T) {
			k := newKernel()
			l, _ := start(t, k)
			stays := datapathtest.Endpoint{N: 1, VTEP: peer}
			both, one := sample(stays, datapathtest.Endpoint{N: 2, VTEP: peer}), sample(stays)
			wait(t, l, l.Set(both), "n1")
			for _, n := range both.Neighbors {
				k.Tell(datapath.NeighborNews{Neighbor: n, Gone: gone})
			}
			wait(t, l, l.Set(one), "n1")
			time.Sleep(time.Second)
			if n := k.Reads(); n != readings {
				t.Errorf("others have deleted entries: %v; %d readings, want %d", gone, n, readings)
			}
		})
	}
}

// The time to judge news may come when those of a round are half read.
func TestNewsThatLagBehindARound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newKernel()
		l, _ := start(t, k)
		wait(t, l, l.Set(sample()), "n1")
		c := sample(datapathtest.Endpoint{N: 1, VTEP: peer})
		k.Tell(datapath.NamespaceNews{Name: "another's"})
		time.Sleep(newsSettle - time.Millisecond)
		wait(t, l, l.Set(c), "n1")
		k.Tell(datapath.NeighborNews{Neighbor: c.Neighbors[0], Gone: true})
		time.Sleep(2 * time.Millisecond)
		k.Tell(datapath.NeighborNews{Neighbor: c.Neighbors[0]})
		time.Sleep(time.Second)
		if n := k.Reads(); n != 1 {
			t.Errorf("%d readings because of what was done here", n-1)
		}
	})
}
