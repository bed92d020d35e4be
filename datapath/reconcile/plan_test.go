package reconcile

import (
	"context"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/datapathtest"
)

// Plan reports the current kernel state, and affects neither the kernel nor the drift counters.
func TestPlan(t *testing.T) {
	k := newKernel()
	l, stop := start(t, k)
	if d, err := l.Plan(t.Context()); err != nil || len(d) > 0 {
		t.Errorf("before the first Set: %v, %v", d, err)
	}
	c := sample(datapathtest.Endpoint{N: 1, NS: workloadA}, datapathtest.Endpoint{N: 2, VTEP: peer})
	wait(t, l, l.Set(c), "n1")
	if d, err := l.Plan(t.Context()); err != nil || len(d) > 0 {
		t.Errorf("when in sync: %v, %v", d, err)
	}
	k.Ops()
	fdb := c.FDB[len(c.FDB)-1]
	k.Edit(func(s *datapath.State) { delete(s.FDB, fdb.Key()) })
	for range 2 {
		d, err := l.Plan(t.Context())
		if err != nil || len(d) != 1 || d[0].Kind != "fdb" || d[0].Found != "missing" ||
			d[0].Do != (datapath.SetFDB{FDBEntry: fdb}).String() {
			t.Errorf("without an entry: %+v, %v", d, err)
		}
	}
	if ops := k.Ops(); len(ops) > 0 || len(l.Status().Drift) > 0 {
		t.Errorf("Plan applied %v and counted drift %v", ops, l.Status().Drift)
	}
	l.Resync()
	wait(t, l, l.Set(c), "n1")
	if got := l.Status().Drift["fdb"]; got != 1 {
		t.Errorf("FDB drift = %d, want 1", got)
	}
	stop()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := l.Plan(ctx); err == nil {
		t.Error("Plan succeeded after the loop had stopped")
	}
}
