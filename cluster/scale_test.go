package cluster

import (
	"fmt"
	"runtime"
	"slices"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/overlay"
)

// A change costs a manager and its node's watcher about the same with 6,000 networks as with 100.
// The test compares allocation counts, which do not depend on the machine's load; `make bench` has the time.
//
//heddle:tier bulk
func TestChangeCostIsIndependentOfNetworkCount(t *testing.T) {
	h, _ := newCluster(t)
	fill(t, h, 0, 100)
	few := costOfChange(t, h)
	fill(t, h, 100, 6000)
	many := costOfChange(t, h)
	t.Logf("creating and removing a network makes %d allocations among 100, %d among 6,000", few, many)
	if many > 2*few {
		t.Errorf("creating and removing a network makes %d allocations among 6,000, but %d among 100", many, few)
	}

	fill(t, h, 6000, maxNetworks)
	_, err := h.manager.CreateNetwork(ctx(t), spec("too-many"))
	if overlay.KindOf(err) != overlay.Exhausted {
		t.Errorf("one network over the limit: %v", err)
	}
}

// fill creates the networks numbered from from up to to.
func fill(t *testing.T, h *host, from, to int) {
	t.Helper()
	var g errgroup.Group
	g.SetLimit(32)
	for i := from; i < to; i++ {
		g.Go(func() error {
			s := spec(fmt.Sprint("n", i))
			s.IPv4 = false // the pools hold only 8,192 IPv4 subnets
			_, err := h.manager.CreateNetwork(ctx(t), s)
			return err
		})
	}
	if err := g.Wait(); err != nil {
		t.Fatal(err)
	}
}

// costOfChange returns the median number of allocations to create and remove a network, until the node sees it.
func costOfChange(t *testing.T, h *host) uint64 {
	t.Helper()
	var costs []uint64
	for range 60 {
		begin := allocated()
		n, err := h.manager.CreateNetwork(ctx(t), spec("one-more"))
		if err == nil {
			err = h.manager.RemoveNetwork(ctx(t), string(n.ID))
		}
		if err != nil {
			t.Fatal(err)
		}
		eventually(t, "the change to reach the node", func() bool {
			return h.clusterState().Revision >= h.manager.state.View().Revision
		})
		costs = append(costs, allocated()-begin)
	}
	slices.Sort(costs)
	return costs[len(costs)/2]
}

// allocated returns the number of heap allocations so far.
func allocated() uint64 {
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.Mallocs
}
