package lb

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"

	"github.com/heddle-net/heddle/datapath"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// fakeKernel implements Kernel with in-memory namespaces.
type fakeKernel struct {
	mu         sync.Mutex
	namespaces map[datapath.NS]*fakeNS
	changed    func(datapath.NS, uint32, bool)
	open       int
	failOpen   error
}

type fakeNS struct {
	*fakeKernel
	ns         datapath.NS
	inode      uint64
	generation uint32
	there      bool
	vips       []*datapath.VIP
	writes     [][]datapath.VIPChange
	flushed    [][]*datapath.VIP
	flows      datapath.Targets // reported by every write
	reads      int
	fail       error
	cost       time.Duration // of a write

	shrunk        time.Time       // of the last write that left a surplus; zero if there is none
	prunedAfter   []time.Duration // since shrunk
	surplusIsUsed bool
}

func newFakeKernel(names ...datapath.NS) *fakeKernel {
	w := &fakeKernel{namespaces: map[datapath.NS]*fakeNS{}}
	for i, ns := range names {
		w.namespaces[ns] = &fakeNS{fakeKernel: w, ns: ns, inode: uint64(i + 1), generation: 1}
	}
	return w
}

func (w *fakeKernel) Open(ns datapath.NS) (Rules, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	p := w.namespaces[ns]
	if p == nil {
		return nil, datapath.Errorf(datapath.NoNamespace, "no namespace %s", ns)
	}
	if w.failOpen != nil {
		return nil, w.failOpen
	}
	w.open++
	return p, nil
}

func (w *fakeKernel) Inode(ns datapath.NS) (uint64, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	p := w.namespaces[ns]
	if p == nil {
		return 0, datapath.Errorf(datapath.NoNamespace, "no namespace %s", ns)
	}
	return p.inode, nil
}

func (w *fakeKernel) Forget(datapath.NS) {}

const gracePeriod = 20 * time.Millisecond

func (w *fakeKernel) GracePeriod() <-chan struct{} {
	done := make(chan struct{})
	time.AfterFunc(gracePeriod, func() { close(done) })
	return done
}

func (w *fakeKernel) Forwards(datapath.NS) (bool, error) { return false, nil }

func (w *fakeKernel) WatchForwarding(ctx context.Context, _ func(datapath.NS, bool)) error {
	<-ctx.Done()
	return ctx.Err()
}

func (w *fakeKernel) Watch(ctx context.Context, changed func(datapath.NS, uint32, bool)) error {
	w.mu.Lock()
	w.changed = changed
	w.mu.Unlock()
	<-ctx.Done()
	return ctx.Err()
}

// modify simulates an external change to a namespace's rules.
func (w *fakeKernel) modify(ns datapath.NS, f func(p *fakeNS)) {
	w.mu.Lock()
	p := w.namespaces[ns]
	f(p)
	p.generation++
	g, changed := p.generation, w.changed
	w.mu.Unlock()
	changed(ns, g, false)
}

func (w *fakeKernel) inspect(ns datapath.NS, f func(p *fakeNS)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f(w.namespaces[ns])
}

func (p *fakeNS) Inode() uint64 { return p.inode }

func (p *fakeNS) Generation() (uint32, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.generation, nil
}

func (p *fakeNS) Read(want []*datapath.VIP) (datapath.BalancerState, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.reads++
	return datapath.BalancerState{Generation: p.generation, Exists: p.there, Intact: p.there, VIPs: p.vips}, p.fail
}

func (p *fakeNS) Write(g uint32, recreate bool, changes []datapath.VIPChange, reached datapath.Targets) (uint32, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if g != p.generation {
		return 0, datapath.ErrOtherGeneration
	}
	if p.fail != nil {
		return 0, p.fail
	}
	if recreate != !p.there {
		return 0, fmt.Errorf("unexpected recreate = %v", recreate)
	}
	cost := p.cost
	p.mu.Unlock()
	time.Sleep(cost)
	p.mu.Lock()
	p.there, p.writes = true, append(p.writes, slices.Clone(changes))
	maps.Copy(reached, p.flows)
	p.vips = datapath.WithChanges(p.vips, changes)
	for _, c := range changes {
		if c.Old != nil && c.New != nil && len(c.New.Ports[0].Backends) < len(c.Old.Ports[0].Backends) {
			p.shrunk = time.Now()
		}
	}
	p.generation++
	if p.changed != nil {
		p.changed(p.ns, p.generation, false)
	}
	return p.generation, nil
}

func (p *fakeNS) HasSurplus() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return !p.shrunk.IsZero()
}

func (p *fakeNS) Prune(g uint32) (uint32, bool, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if g != p.generation {
		return 0, false, datapath.ErrOtherGeneration
	}
	if p.fail != nil {
		return 0, false, p.fail
	}
	p.prunedAfter, p.shrunk = append(p.prunedAfter, time.Since(p.shrunk)), time.Time{}
	p.generation++
	p.changed(p.ns, p.generation, false)
	return p.generation, p.surplusIsUsed, nil
}

func (p *fakeNS) Flush(now []*datapath.VIP, gone []netip.Addr) (datapath.Targets, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.flushed = append(p.flushed, now)
	return datapath.Targets{}, nil
}

func (p *fakeNS) Remove() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.there, p.vips, p.shrunk = false, nil, time.Time{}
	p.generation++
	return nil
}

func (p *fakeNS) Close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.open--
}

func vip(n, backends int) *datapath.VIP {
	p := datapath.VIPPort{Proto: "udp", Port: 53}
	for i := range backends {
		p.Backends = append(p.Backends, netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 1, byte(i >> 8), byte(i)}), 53))
	}
	return datapath.NewVIP(fmt.Sprintf("%05d", n), []netip.Addr{netip.AddrFrom4([4]byte{10, 0, byte(n >> 8), byte(n)})}, []datapath.VIPPort{p})
}

func vips(n, backends int) (out []*datapath.VIP) {
	for i := range n {
		out = append(out, vip(i, backends))
	}
	return out
}

var a, b = datapath.NS{Path: "/a", Inode: 1}, datapath.NS{Path: "/b", Inode: 2}

// sockets is a fake Sockets.
type sockets struct {
	*fakeKernel
	fail    error
	damaged bool
	ends    int // remaining calls of CloseStale
}

func (s *sockets) Set(all []datapath.Balancer) (absent []datapath.NS, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, b := range all {
		if s.namespaces[b.NS] == nil {
			absent = append(absent, b.NS)
		}
	}
	s.damaged = false
	return absent, s.fail
}

func (s *sockets) Damaged() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.damaged
}

func (*sockets) TakeRefusals() map[datapath.NS][]datapath.Attempts { return nil }

func (s *sockets) CloseStale() (bool, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ends--
	return s.ends > 0, nil
}

func (*sockets) Rescue(map[datapath.NS][]netip.Addr) error { return nil }
func (*sockets) ContinueRescues() (time.Time, error)       { return time.Time{}, nil }

func (s *sockets) Forget(datapath.NS) {}
func (s *sockets) Close()             {}

func balancer(ns datapath.NS, vips []*datapath.VIP) datapath.Balancer {
	return datapath.Balancer{NS: ns, Networks: []datapath.NetworkVIPs{{VIPs: vips}}}
}

// withLoop runs a loop with virtual time.
func withLoop(t *testing.T, w *fakeKernel, fn func(t *testing.T, l *Loop)) {
	synctest.Test(t, func(t *testing.T) {
		l := New(w, &sockets{fakeKernel: w}, Config{}, slog.New(slog.DiscardHandler))
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go func() { done <- l.Run(ctx) }()
		synctest.Wait()
		fn(t, l)
		cancel()
		if err := <-done; !errors.Is(err, context.Canceled) {
			t.Error(err)
		}
		if w.open != 0 {
			t.Errorf("%d namespaces are still open", w.open)
		}
	})
}

func (w *fakeKernel) expectVIPs(t *testing.T, ns datapath.NS, want []*datapath.VIP) {
	t.Helper()
	w.inspect(ns, func(p *fakeNS) {
		if !slices.Equal(p.vips, want) || p.there != (len(want) > 0) {
			t.Errorf("%d VIPs are installed in %s, want %d", len(p.vips), ns, len(want))
		}
	})
}

// A change is written in one transaction that contains nothing else. Correct rules are not
// rewritten, even at startup.
func TestWritesOnlyChanges(t *testing.T) {
	w := newFakeKernel(a, b)
	all := vips(3, 2)
	w.namespaces[a].vips, w.namespaces[a].there = all, true
	withLoop(t, w, func(t *testing.T, l *Loop) {
		l.Set([]datapath.Balancer{balancer(a, all), balancer(b, all[:1])})
		if err := l.Wait(t.Context(), a, b); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		w.inspect(a, func(p *fakeNS) {
			if len(p.writes) > 0 || len(p.flushed) != 1 || len(p.flushed[0]) != 3 {
				t.Errorf("existing rules: writes %v, flushes %v", p.writes, p.flushed)
			}
		})
		next := slices.Clone(all)
		next[1] = vip(1, 1)
		removed := datapath.Target{Frontend: all[1].Frontends()[0], Backend: all[1].Ports[0].Backends[1]}
		w.inspect(a, func(p *fakeNS) { p.flows = datapath.Targets{removed: true} })
		l.Set([]datapath.Balancer{balancer(a, next), balancer(b, all[:1])})
		if err := l.Wait(t.Context(), a, b); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		w.expectVIPs(t, a, next)
		w.inspect(a, func(p *fakeNS) {
			if len(p.writes) != 1 || len(p.writes[0]) != 1 || p.writes[0][0] != (datapath.VIPChange{Old: all[1], New: next[1]}) {
				t.Errorf("unexpected writes: %v", p.writes)
			}
			if len(p.flushed) != 2 || !slices.Equal(p.flushed[1], next) {
				t.Errorf("unexpected flushes: %v", p.flushed)
			}
		})
		w.inspect(b, func(p *fakeNS) {
			if len(p.writes) != 1 {
				t.Errorf("unexpected state in the other namespace: %v", p.writes)
			}
		})
		time.Sleep(time.Second)
		w.inspect(a, func(p *fakeNS) {
			if p.reads != 1 || p.open != 0 {
				t.Errorf("read %d times; %d namespaces are open", p.reads, p.open)
			}
		})
		l.Set([]datapath.Balancer{{NS: a}})
		time.Sleep(time.Second)
		w.expectVIPs(t, a, nil)
		w.expectVIPs(t, b, nil)
	})
}

// A large or failing update delays neither other namespaces nor later changes to the same one.
func TestBulkUpdateDoesNotBlock(t *testing.T) {
	c, d := datapath.NS{Path: "/c"}, datapath.NS{Path: "/d"}
	w := newFakeKernel(a, b, c, d)
	many, few := vips(2000, 10), vips(2, 1)
	for _, ns := range []datapath.NS{a, c, d} {
		w.namespaces[ns].cost = 20 * time.Millisecond
	}
	withLoop(t, w, func(t *testing.T, l *Loop) {
		l.Set([]datapath.Balancer{balancer(a, many), balancer(b, few), balancer(c, many), balancer(d, many), balancer(datapath.NS{Path: "/missing"}, many)})
		begin := time.Now()
		if err := l.Wait(t.Context(), b); err != nil || time.Since(begin) > 0 {
			t.Errorf("the small namespace took %s, %v", time.Since(begin), err)
		}
		time.Sleep(100 * time.Millisecond) // the bulk update is now in progress
		next := slices.Clone(many)
		next[0] = vip(0, 3)
		l.Set([]datapath.Balancer{balancer(a, next), balancer(b, few[:1])})
		begin = time.Now()
		if err := l.Wait(t.Context(), b); err != nil || time.Since(begin) > 0 {
			t.Errorf("a small change took %s, %v", time.Since(begin), err)
		}
		for range 10 {
			time.Sleep(10 * time.Millisecond)
		}
		w.inspect(a, func(p *fakeNS) {
			if len(p.vips) == len(many) || len(p.vips) == 0 || p.vips[0] != next[0] {
				t.Errorf("a change waited for the bulk update: %d VIPs installed", len(p.vips))
			}
		})
		if err := l.Wait(t.Context(), a); err != nil {
			t.Error(err)
		}
		w.expectVIPs(t, a, next)
		if err := l.Errs()[datapath.NS{Path: "/missing"}]; err != nil {
			t.Errorf("error for a namespace that is no longer listed: %v", err)
		}
	})
}

// A namespace that is created late gets its rules soon afterwards. Nothing is logged, because the
// reconciler reports missing namespaces.
func TestNamespaceCreatedLate(t *testing.T) {
	w := newFakeKernel()
	all := vips(5, 2)
	withLoop(t, w, func(t *testing.T, l *Loop) {
		var said strings.Builder
		l.log = slog.New(slog.NewTextHandler(&said, nil))
		l.Set([]datapath.Balancer{balancer(a, all)})
		time.Sleep(10 * time.Second)
		w.mu.Lock()
		w.namespaces[a] = &fakeNS{fakeKernel: w, ns: a, inode: 1, generation: 1}
		w.mu.Unlock()
		begin := time.Now()
		for l.Wait(t.Context(), a) != nil && time.Since(begin) < time.Minute {
			time.Sleep(time.Millisecond)
		}
		if took := time.Since(begin); took > 300*time.Millisecond {
			t.Errorf("installing the rules took %s", took)
		}
		w.expectVIPs(t, a, all)
		if said.Len() > 0 {
			t.Errorf("unexpected log output: %s", said.String())
		}
	})
}

// An attach sets the balancer before the namespace is created, and then waits for it.
func TestWaitIgnoresEarlierAbsence(t *testing.T) {
	w := newFakeKernel()
	all := vips(5, 2)
	withLoop(t, w, func(t *testing.T, l *Loop) {
		l.Set([]datapath.Balancer{balancer(a, all)})
		synctest.Wait()
		if err := l.Errs()[a]; datapath.FaultOf(err) != datapath.NoNamespace {
			t.Errorf("before the namespace exists: got %v", err)
		}

		w.mu.Lock()
		w.namespaces[a] = &fakeNS{fakeKernel: w, ns: a, inode: 1, generation: 1}
		w.mu.Unlock()
		l.wake.Send() // socket-level balancing finds it first
		if err := l.Wait(t.Context(), a); err != nil {
			t.Error(err)
		}
		w.expectVIPs(t, a, all)
	})
}

// A namespace that is replaced gets its rules, whether the worker is idle, still has the old one
// open, or is writing to it.
func TestNamespaceReplaced(t *testing.T) {
	for name, rest := range map[string]time.Duration{"rests": time.Second, "has it open": 20 * time.Millisecond, "writes": 0} {
		t.Run(name, func(t *testing.T) {
			w := newFakeKernel(a)
			w.namespaces[a].cost = 10 * time.Millisecond
			all := vips(5, 2)
			withLoop(t, w, func(t *testing.T, l *Loop) {
				l.Set([]datapath.Balancer{balancer(a, all)})
				time.Sleep(5*time.Millisecond + rest)
				l.Set(nil)
				w.mu.Lock()
				w.namespaces[a] = &fakeNS{fakeKernel: w, ns: a, inode: 7, generation: 1}
				w.mu.Unlock()
				l.Set([]datapath.Balancer{balancer(a, all)})
				if err := l.Wait(t.Context(), a); err != nil {
					t.Error(err)
				}
				w.expectVIPs(t, a, all)
			})
		})
	}
}

// External changes are repaired on notification, or otherwise at the next sweep.
func TestRepairs(t *testing.T) {
	w := newFakeKernel(a)
	all := vips(5, 2)
	withLoop(t, w, func(t *testing.T, l *Loop) {
		l.Set([]datapath.Balancer{balancer(a, all)})
		time.Sleep(time.Second)
		w.modify(a, func(p *fakeNS) { p.there, p.vips = false, nil })
		time.Sleep(10 * time.Millisecond)
		w.expectVIPs(t, a, all)
		w.inspect(a, func(p *fakeNS) { p.there, p.vips = false, nil; p.generation++ })
		time.Sleep(31 * time.Second)
		w.expectVIPs(t, a, all)
		w.inspect(a, func(p *fakeNS) { p.inode, p.there, p.vips, p.generation = 77, false, nil, 1 }) // recreated by heddle
		w.changed(a, 0, false)
		time.Sleep(10 * time.Millisecond)
		w.expectVIPs(t, a, all)
		for range 1000 { // unrelated ruleset changes
			w.modify(a, func(*fakeNS) {})
			time.Sleep(time.Millisecond)
		}
		time.Sleep(time.Second)
		l.Set([]datapath.Balancer{balancer(a, all[1:])})
		w.inspect(a, func(p *fakeNS) { p.generation++ }) // not notified yet
		if err := l.Wait(t.Context(), a); err != nil {
			t.Error(err)
		}
		w.expectVIPs(t, a, all[1:])
	})
}

// A change that could not be checked, for example for lack of file descriptors, is not forgotten.
func TestFailedCheckIsRepeated(t *testing.T) {
	w := newFakeKernel(a)
	all := vips(5, 2)
	withLoop(t, w, func(t *testing.T, l *Loop) {
		l.Set([]datapath.Balancer{balancer(a, all)})
		time.Sleep(time.Second)

		broken := errors.New("too many open files")
		w.modify(a, func(p *fakeNS) { p.there, p.vips, p.failOpen = false, nil, broken })
		time.Sleep(time.Second)
		if err := l.Errs()[a]; !errors.Is(err, broken) {
			t.Errorf("while the rules are missing: got %v, want %v", err, broken)
		}

		w.inspect(a, func(p *fakeNS) { p.failOpen = nil })
		time.Sleep(2 * time.Second)
		w.expectVIPs(t, a, all)
	})
}

// Failures are retried with backoff and reported by Wait.
func TestFailuresAreRetried(t *testing.T) {
	w := newFakeKernel(a)
	withLoop(t, w, func(t *testing.T, l *Loop) {
		broken := errors.New("broken")
		w.inspect(a, func(p *fakeNS) { p.fail = broken })
		l.Set([]datapath.Balancer{balancer(a, vips(1, 1))})
		if err := l.Wait(t.Context(), a); !errors.Is(err, broken) || !errors.Is(l.Errs()[a], broken) {
			t.Errorf("%v, %v", err, l.Errs())
		}
		time.Sleep(time.Hour)
		w.inspect(a, func(p *fakeNS) {
			if p.reads < 100 || p.reads > 300 { // includes the sweeps
				t.Errorf("read %d times in an hour", p.reads)
			}
			p.fail = nil
		})
		time.Sleep(31 * time.Second)
		if err := l.Wait(t.Context(), a); err != nil || len(l.Errs()) > 0 {
			t.Errorf("%v, %v", err, l.Errs())
		}
	})
}

// With socket-level balancing, only UDP gets rules. Existing TCP rules are kept, because
// established connections depend on them.
func TestFallbackToRules(t *testing.T) {
	w := newFakeKernel(a, b)
	mixed, tcp, other := vip(1, 2), vip(2, 2), vip(3, 2)
	mixed = datapath.NewVIP(mixed.Service, mixed.Addrs, append([]datapath.VIPPort{{Proto: "tcp", Port: 80}}, mixed.Ports...))
	tcp = datapath.NewVIP(tcp.Service, tcp.Addrs, []datapath.VIPPort{{Proto: "tcp", Port: 80}})
	old := []*datapath.VIP{mixed, tcp}
	w.namespaces[b].vips, w.namespaces[b].there = old, true // left by an older version or an earlier fallback
	withLoop(t, w, func(t *testing.T, l *Loop) {
		l.Set([]datapath.Balancer{balancer(a, []*datapath.VIP{mixed, tcp}), balancer(b, []*datapath.VIP{mixed, tcp, other})})
		if err := l.Wait(t.Context(), a, b); err != nil || l.FallbackReason() != nil {
			t.Fatal(err, l.FallbackReason())
		}
		w.expectVIPs(t, a, []*datapath.VIP{mixed.NoTCP})
		w.expectVIPs(t, b, []*datapath.VIP{mixed, tcp, other})
		l.Set([]datapath.Balancer{balancer(a, []*datapath.VIP{tcp})})
		if err := l.Wait(t.Context(), a); err != nil {
			t.Fatal(err)
		}
		w.expectVIPs(t, a, nil)
		time.Sleep(time.Second)
		w.expectVIPs(t, b, nil)
		s := l.sockets.(*sockets)
		s.mu.Lock()
		s.damaged = true
		s.mu.Unlock()
		time.Sleep(checkEvery)
		synctest.Wait()
		if s.Damaged() {
			t.Error("socket-level balancing was not repaired within a second")
		}
	})
	w = newFakeKernel(a)
	withLoop(t, w, func(t *testing.T, l *Loop) {
		l.sockets.(*sockets).fail = errors.New("none here")
		l.Set([]datapath.Balancer{balancer(a, old)})
		if err := l.Wait(t.Context(), a); err != nil || l.FallbackReason() == nil {
			t.Errorf("%v; fallback reason: %v", err, l.FallbackReason())
		}
		w.expectVIPs(t, a, old)
	})
}
