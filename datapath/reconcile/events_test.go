package reconcile

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/datapathtest"
)

// Events must be evaluated before a pass, because the kernel sends none for many objects that it
// deletes with a link or namespace.
func TestEventsAreEvaluatedBeforePass(t *testing.T) {
	for deleted, reads := range map[bool]int{false: 1, true: 2} {
		synctest.Test(t, func(t *testing.T) {
			k := newKernel()
			l, _ := start(t, k)
			unchanged := datapathtest.Endpoint{N: 1, VTEP: peer}
			both, one := sample(unchanged, datapathtest.Endpoint{N: 2, VTEP: peer}), sample(unchanged)
			wait(t, l, l.Set(both), "n1")
			for _, n := range both.Neighbors {
				k.Notify(datapath.NeighborEvent{Neighbor: n, Gone: deleted})
			}
			wait(t, l, l.Set(one), "n1")
			time.Sleep(time.Second)
			if n := k.Reads(); n != reads {
				t.Errorf("entries deleted externally: %v; got %d reads, want %d", deleted, n, reads)
			}
		})
	}
}

// The settle timer may fire when only some of a pass's events have been read.
func TestLateEventsDoNotTriggerRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newKernel()
		l, _ := start(t, k)
		wait(t, l, l.Set(sample()), "n1")
		c := sample(datapathtest.Endpoint{N: 1, VTEP: peer})
		k.Notify(datapath.NamespaceEvent{Name: "another's"})
		time.Sleep(eventSettle - time.Millisecond)
		wait(t, l, l.Set(c), "n1")
		k.Notify(datapath.NeighborEvent{Neighbor: c.Neighbors[0], Gone: true})
		time.Sleep(2 * time.Millisecond)
		k.Notify(datapath.NeighborEvent{Neighbor: c.Neighbors[0]})
		time.Sleep(time.Second)
		if n := k.Reads(); n != 1 {
			t.Errorf("the loop's own changes caused %d reads", n-1)
		}
	})
}
