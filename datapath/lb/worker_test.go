package lb

import (
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"testing"

	"github.com/heddle-net/heddle/datapath"
)

// failingFlush is a namespace in which flows cannot be terminated.
type failingFlush struct{ Rules }

func (failingFlush) Flush([]*datapath.VIP, []netip.Addr) (datapath.Targets, error) {
	return nil, errors.New("broken")
}

// The flows to an address that has moved to another service are still checked after a failed flush.
func TestFailedFlushIsRepeated(t *testing.T) {
	ns, moved := newFakeKernel(a).namespaces[a], vip(1, 1)
	w := &worker{installed: []*datapath.VIP{moved}, mustFlush: true, staleAddrs: map[netip.Addr]bool{moved.Addrs[0]: true}}

	w.rules = failingFlush{ns}
	if err := w.flush(); err == nil {
		t.Fatal("the failure was not reported")
	}
	w.rules = ns
	if err := w.flush(); err != nil || len(ns.flushed) != 1 || !slices.Equal(ns.flushed[0], w.installed) {
		t.Errorf("the retry flushed %v, %v; want %v", ns.flushed, err, w.installed)
	}
}

// A namespace that cannot be opened is retried after a delay, even while a change waits to be checked.
func TestPendingCheckKeepsRetryDelay(t *testing.T) {
	k := newFakeKernel()
	w := newWorker(New(k, &sockets{fakeKernel: k}, Config{}, slog.New(slog.DiscardHandler)), a)
	w.set(vips(1, 1), nil, false) // sockets balance all of them, unless the namespace forwards packets
	w.notify(0)

	if wait, _ := w.pass(t.Context()); wait != w.cfg.RetryMin {
		t.Errorf("the next pass is due in %v, want %v", wait, w.cfg.RetryMin)
	}
}
