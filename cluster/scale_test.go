//go:build linux

package cluster

import (
	"fmt"
	"slices"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/overlay"
)

// A change costs a manager and its node's watcher about the same with 6,000 networks as with 100.
// The test compares CPU time, so other load does not matter.
func TestAChangeAmongManyNetworks(t *testing.T) {
	h, _ := found(t)
	fill(t, h, 0, 100)
	few := costOfChange(t, h)
	fill(t, h, 100, 6000)
	many := costOfChange(t, h)
	t.Logf("creating and removing a network takes %v among 100, %v among 6,000", few, many)
	if many > 2*few {
		t.Errorf("creating and removing a network takes %v among 6,000, but %v among 100", many, few)
	}

	fill(t, h, 6000, maxNetworks)
	begin := used(t)
	_, err := h.manager.CreateNetwork(ctx(t), spec("too-many"))
	if took := used(t) - begin; overlay.KindOf(err) != overlay.Exhausted || took > time.Second/10 {
		t.Errorf("one network over the limit: %v, after %v", err, took)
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

// costOfChange returns the median CPU time to create and remove a network, until the node sees it.
func costOfChange(t *testing.T, h *host) time.Duration {
	t.Helper()
	var took []time.Duration
	for range 60 {
		begin := used(t)
		n, err := h.manager.CreateNetwork(ctx(t), spec("one-more"))
		if err == nil {
			err = h.manager.RemoveNetwork(ctx(t), string(n.ID))
		}
		if err != nil {
			t.Fatal(err)
		}
		eventually(t, "the change to reach the node", func() bool {
			return h.facts().Revision >= h.manager.state.View().Revision
		})
		took = append(took, used(t)-begin)
	}
	slices.Sort(took)
	return took[len(took)/2]
}

// used returns the CPU time that this process has used.
func used(t *testing.T) time.Duration {
	t.Helper()
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		t.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
