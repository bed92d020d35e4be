package reconcile

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/datapathtest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var (
	workloadA = datapath.NS{Path: "/proc/1/ns/net", Inode: 1}
	workloadB = datapath.NS{Path: "/proc/2/ns/net", Inode: 2}
	peer      = netip.MustParseAddr("192.0.2.2")
)

func sample(endpoints ...datapathtest.Endpoint) datapath.Config {
	return datapathtest.Overlay{
		ID: "n1", VNI: datapathtest.MinVNI, Local: netip.MustParseAddr("192.0.2.1"),
		Members: []netip.Addr{peer}, Endpoints: endpoints,
	}.Config()
}

// start runs a loop until the test ends or the returned function is called.
func start(t *testing.T, k Kernel) (*Loop, func()) {
	t.Helper()
	l, err := New(k, Config{}, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- l.Run(ctx) }()
	stop := func() {
		cancel()
		if err := <-done; !errors.Is(err, context.Canceled) {
			t.Errorf("Run: %v", err)
		}
		done <- context.Canceled
	}
	t.Cleanup(stop)
	return l, stop
}

func wait(t *testing.T, l *Loop, gen uint64, owners ...datapath.Owner) {
	t.Helper()
	if err := l.Wait(t.Context(), gen, owners...); err != nil {
		t.Fatal(err)
	}
}

func expect(t *testing.T, k *datapathtest.Kernel, c datapath.Config) {
	t.Helper()
	if got, want := k.String(), datapathtest.StateOf(c).String(); got != want {
		t.Fatalf("got state\n%swant\n%s", got, want)
	}
}

func newKernel() *datapathtest.Kernel {
	k := datapathtest.NewKernel()
	k.AddWorkload(workloadA)
	k.AddWorkload(workloadB)
	return k
}

func TestCreateAdoptAndRemove(t *testing.T) {
	k := newKernel()
	l, stop := start(t, k)
	local := datapathtest.Endpoint{N: 1, NS: workloadA}
	c := sample(local, datapathtest.Endpoint{N: 2, VTEP: peer})
	wait(t, l, l.Set(c), "n1", local.Owner())
	expect(t, k, c)
	k.Ops()
	wait(t, l, l.Set(c), "n1")
	stop()

	l, _ = start(t, k)
	gen := l.Set(c)
	wait(t, l, gen, "n1")
	if ops := k.Ops(); len(ops) > 0 {
		t.Errorf("operations although the kernel was in sync: %v", ops)
	}
	if s := l.Status(); s.Applied != gen || s.Ops != 0 || s.Read.IsZero() || len(s.Drift) > 0 {
		t.Errorf("unexpected status %+v", s)
	}
	wait(t, l, l.Set(datapath.Config{}), "n1")
	expect(t, k, datapath.Config{})
}

func TestNothingIsTouchedBeforeSet(t *testing.T) {
	c := sample(datapathtest.Endpoint{N: 1, NS: workloadA})
	synctest.Test(t, func(t *testing.T) {
		k := newKernel()
		k.Edit(func(s *datapath.State) { *s = *datapathtest.StateOf(c) })
		l, stop := start(t, k)
		l.Resync()
		time.Sleep(time.Hour)
		stop()
		if ops := k.Ops(); len(ops) > 0 || k.Reads() > 0 {
			t.Errorf("%d reads, operations %v", k.Reads(), ops)
		}
	})
}

func TestBrokenWorkloadDoesNotAffectOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newKernel()
		k.DelWorkload(workloadA)
		l, _ := start(t, k)
		broken, healthy := datapathtest.Endpoint{N: 1, NS: workloadA},
			datapathtest.Endpoint{N: 2, NS: workloadB}
		c := sample(broken, healthy)
		gen := l.Set(c)
		wait(t, l, gen, "n1", healthy.Owner())
		err := l.Wait(t.Context(), gen, "n1", broken.Owner())
		if datapath.FaultOf(err) != datapath.NoNamespace {
			t.Errorf("broken endpoint: %v", err)
		}
		if n := k.Reads(); n != 1 {
			t.Errorf("got %d reads, want 1: a known fault must not cause a resync", n)
		}
		k.AddWorkload(workloadA)
		time.Sleep(time.Minute)
		wait(t, l, gen, broken.Owner())
		expect(t, k, c)
	})
}

func TestBrokenNetworkNamesItsCause(t *testing.T) {
	k := newKernel()
	k.FailWith(func(op datapath.Op) error {
		if op, ok := op.(datapath.SetNamespace); ok && op.Name == "heddle-n1" {
			return datapath.Errorf(datapath.Foreign, "namespace heddle-n1 is not heddle's")
		}
		return nil
	})
	l, _ := start(t, k)
	e := datapathtest.Endpoint{N: 1, NS: workloadA}
	gen := l.Set(sample(e))
	if err := l.Wait(t.Context(), gen, e.Owner()); datapath.FaultOf(err) != datapath.Foreign {
		t.Errorf("the endpoint of a broken network: %v", err)
	}
}

func isSetTable[T datapath.Table](op datapath.Op) bool {
	set, _ := op.(datapath.SetTable)
	_, is := set.Table.(T)
	return is
}

// newFeature is a table that the reconciler knows nothing about.
type newFeature struct{ ns datapath.NS }

func (f newFeature) At() datapath.LinkKey   { return datapath.LinkKey{NS: f.ns} }
func (newFeature) For() datapath.Owner      { return "feature" }
func (newFeature) Kind() datapath.TableKind { return datapath.TableKind{Name: "new feature"} }

func TestAnyEarlyTableFailsClosed(t *testing.T) {
	for _, ns := range []datapath.NS{{}, sample().Namespaces[0].NS()} {
		k := newKernel()
		k.FailWith(func(op datapath.Op) error {
			if isSetTable[newFeature](op) {
				return datapath.Errorf(datapath.Unsupported, "no such expression")
			}
			return nil
		})
		l, _ := start(t, k)

		c := sample()
		c.PutTable(newFeature{ns})
		if err := l.Wait(t.Context(), l.Set(c), "n1"); datapath.FaultOf(err) != datapath.Unsupported {
			t.Errorf("without the table in %s: got %v, want its error", ns, err)
		}
		if strings.Contains(k.String(), "local 192.0.2.1 up") {
			t.Errorf("the VXLAN device is up without the table in %s", ns)
		}
	}
}

func TestVXLANStaysDownWithoutAllowlist(t *testing.T) {
	k := newKernel()
	k.FailWith(func(op datapath.Op) error {
		if isSetTable[datapath.Allowlist](op) {
			return datapath.Errorf(datapath.Unsupported, "no nf_tables")
		}
		return nil
	})
	l, _ := start(t, k)
	gen := l.Set(sample())
	if err := l.Wait(t.Context(), gen, "n1"); datapath.FaultOf(err) != datapath.Unsupported {
		t.Errorf("without a filter: %v", err)
	}
	if strings.Contains(k.String(), "local 192.0.2.1 up") {
		t.Error("the VXLAN device is up without a VTEP allowlist")
	}
}

func TestNoPortIsAddedWithoutEgressIPRules(t *testing.T) {
	k := newKernel()
	l, _ := start(t, k)
	wait(t, l, l.Set(sample()), "n1")
	k.FailWith(func(op datapath.Op) error {
		if isSetTable[datapath.EgressIPs](op) {
			return datapath.Errorf(datapath.Unsupported, "no fib expression")
		}
		return nil
	})
	e := datapathtest.Endpoint{N: 1, NS: workloadA}
	c := sample(e)
	c.PutTable(datapath.EgressIPs{
		NS: datapath.Namespace{Name: "heddle-n1"}.NS(), Owner: "n1", Rules: []datapath.EgressRule{{Number: 1, All: true}},
	})
	if err := l.Wait(t.Context(), l.Set(c), e.Owner()); datapath.FaultOf(err) != datapath.Unsupported {
		t.Errorf("the endpoint of a network without its rules: %v", err)
	}
	expect(t, k, sample())
}

func TestUnexpectedFailureTriggersResync(t *testing.T) {
	k := newKernel()
	l, _ := start(t, k)
	c := sample()
	wait(t, l, l.Set(c), "n1")
	k.Edit(func(s *datapath.State) { s.Apply(datapath.DelNamespace{Namespace: c.Namespaces[0]}) })
	c = sample(datapathtest.Endpoint{N: 1, NS: workloadA})
	wait(t, l, l.Set(c), "n1", "endpoint1")
	expect(t, k, c)
	if d := l.Status().Drift; d["namespace"] != 1 || d["link"] != 2 {
		t.Errorf("unexpected drift %v", d)
	}
}

func TestDriftIsRepairedInTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newKernel()
		l, _ := start(t, k)
		c := sample(datapathtest.Endpoint{N: 1, VTEP: peer})
		wait(t, l, l.Set(c), "n1")
		for _, wakeUp := range []func(){
			func() { time.Sleep(31 * time.Second) }, func() { l.Resync(); synctest.Wait() },
		} {
			k.Edit(func(s *datapath.State) { clear(s.FDB); clear(s.Neighbors) })
			wakeUp()
			expect(t, k, c)
		}
		if s := l.Status(); s.Drift["fdb"] != 2 || s.Drift["neighbor"] != 4 || len(s.Repairs) != 2 || s.Repairs[1] != time.Now() {
			t.Errorf("drift %v, repairs %v", s.Drift, s.Repairs)
		}
	})
}

// Drift that an event reports is repaired immediately. Events caused by the loop itself do not
// trigger a read.
func TestEventsTriggerRepair(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newKernel()
		l, _ := start(t, k)
		c := sample(datapathtest.Endpoint{N: 1, VTEP: peer})
		wait(t, l, l.Set(c), "n1")
		for range 100 {
			k.Notify(datapath.NeighborEvent{Neighbor: c.Neighbors[0]}, datapath.FDBEvent{
				FDBEntry: c.FDB[0], Self: true,
			})
			time.Sleep(10 * time.Millisecond)
		}
		if n := k.Reads(); n != 1 {
			t.Errorf("the loop's own changes caused %d reads", n-1)
		}
		for _, events := range [][]datapath.Event{
			{datapath.NeighborEvent{Neighbor: c.Neighbors[0], Gone: true}}, nil,
		} { // nil simulates lost events
			before := k.Reads()
			k.Edit(func(s *datapath.State) { clear(s.Neighbors) })
			k.Notify(events...)
			time.Sleep(100 * time.Millisecond)
			expect(t, k, c)
			if n := k.Reads() - before; n != 1 {
				t.Errorf("got %d reads, want 1", n)
			}
		}
	})
}

func TestPersistentFailureBacksOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newKernel()
		var tries atomic.Int64
		k.FailWith(func(op datapath.Op) error {
			if op.For() == "endpoint1" {
				tries.Add(1)
				return errors.New("input/output error")
			}
			return nil
		})
		l, _ := start(t, k)
		gen := l.Set(sample(datapathtest.Endpoint{N: 1, NS: workloadA},
			datapathtest.Endpoint{N: 2, NS: workloadB}))
		if err := l.Wait(t.Context(), gen, "endpoint1"); err == nil {
			t.Error("Wait returned no error for the failing endpoint")
		}
		wait(t, l, gen, "endpoint2")
		time.Sleep(10 * time.Minute)
		if tries := tries.Load(); tries > 60 || k.Reads() > 60 || tries < 20 {
			t.Errorf("%d attempts and %d reads in ten minutes", tries, k.Reads())
		}
		k.FailWith(nil)
		time.Sleep(30 * time.Second)
		wait(t, l, gen, "endpoint1")
	})
}

func TestWaitEnds(t *testing.T) {
	l, err := New(newKernel(), Config{}, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := l.Wait(ctx, l.Set(sample())); !errors.Is(err, context.Canceled) {
		t.Errorf("Wait without Run: %v", err)
	}
}

func TestConfig(t *testing.T) {
	for _, tt := range []struct {
		name string
		c    Config
		want string
	}{
		{"defaults", Config{}, ""},
		{"negative", Config{Resync: -1}, "Resync"},
		{"minimum above maximum", Config{RetryMin: time.Hour}, "RetryMin"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			err := tt.c.Validate()
			if (err == nil) != (tt.want == "") ||
				err != nil && !strings.Contains(err.Error(), tt.want) {
				t.Errorf("got %v, want an error containing %q", err, tt.want)
			}
		})
	}
}
