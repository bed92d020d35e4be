package kernel

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/lb"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/internal/testenv"
)

// lbKernel adapts Kernel to the load balancer's loop.
type lbKernel struct{ *Kernel }

func (b lbKernel) Open(ns datapath.NS) (lb.Rules, error) { return b.OpenBalancer(ns) }
func (b lbKernel) Forget(ns datapath.NS)                 { b.ForgetRules(ns) }
func (b lbKernel) Watch(ctx context.Context, changed func(datapath.NS, uint32, bool)) error {
	return b.WatchRules(ctx, changed)
}

// noSockets simulates a kernel without eBPF, so that nftables does all balancing.
type noSockets struct{}

func (noSockets) Set([]datapath.Balancer) ([]datapath.NS, error)    { return nil, errors.ErrUnsupported }
func (noSockets) Forget(datapath.NS)                                {}
func (noSockets) CloseStale() (bool, error)                         { return false, nil }
func (noSockets) TakeRefusals() map[datapath.NS][]datapath.Attempts { return nil }
func (noSockets) Rescue(map[datapath.NS][]netip.Addr) error         { return nil }
func (noSockets) ContinueRescues() (time.Time, error)               { return time.Time{}, nil }
func (noSockets) Close()                                            {}
func (noSockets) Damaged() bool                                     { return false }

func startBalance(t testing.TB, h *host) (l *lb.Loop, stop func()) {
	return startBalanceWith(t, lbKernel{h.Kernel})
}

func startBalanceWith(t testing.TB, k lb.Kernel) (l *lb.Loop, stop func()) {
	l = lb.New(k, noSockets{}, lb.Config{}, slog.New(slog.DiscardHandler))
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		if err := l.Run(ctx); !errors.Is(err, context.Canceled) {
			t.Error(err)
		}
	}()
	stop = func() { cancel(); <-done }
	t.Cleanup(stop)
	return l, stop
}

// manyVIPs returns IPv4 services with one port each.
func manyVIPs(services, backends int) (all []*datapath.VIP) {
	for i := range services {
		all = append(all, oneOfMany(i, backends))
	}
	return all
}

func oneOfMany(i, backends int) *datapath.VIP {
	p := datapath.VIPPort{Proto: "tcp", Port: 80}
	for j := range backends {
		p.Backends = append(p.Backends, netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, byte(10 + j), byte(i >> 8), byte(i)}), 80))
	}
	return &datapath.VIP{Service: fmt.Sprintf("%05d", i), Addrs: []netip.Addr{netip.AddrFrom4([4]byte{10, 9, 100 + byte(i>>8), byte(i)})}, Ports: []datapath.VIPPort{p}}
}

// A restart adopts the existing rules, damaged rules are repaired, and rules that are no longer
// desired are removed.
func TestBalancersAreAdoptedAndRepaired(t *testing.T) {
	s := newSegment(t, newHost(t), 3)
	s.serve(t, 1)
	s.serve(t, 2)
	all := []*datapath.VIP{newVIP(100, 1, 2), newVIP(101, 1)}
	wanted := []datapath.Balancer{{Networks: []datapath.NetworkVIPs{{VIPs: all}}}, {NS: s.ns[0], Networks: []datapath.NetworkVIPs{{VIPs: all}}}}
	l, stop := startBalance(t, s.host)
	l.Set(wanted)
	must(t, l.Wait(t.Context(), datapath.NS{}, s.ns[0]))
	if got, err := s.request(t, "tcp", segmentAddr(101, false), frontPort); err != nil || !strings.HasPrefix(got, "1 ") {
		t.Fatalf("unexpected reply from the VIP: %q, %v", got, err)
	}
	before := s.rules(t)
	stop()
	l, _ = startBalance(t, s.host)
	l.Set(wanted)
	must(t, l.Wait(t.Context(), datapath.NS{}, s.ns[0]))
	if now := s.rules(t); now != before {
		t.Errorf("a restart changed correct rules:\n%s\n%s", before, now)
	}
	for _, damage := range []string{"flush ruleset", "flush chain inet heddle-services output", "delete element inet heddle-services vips4 { 10.9.0.101 }"} {
		for _, ns := range []datapath.NS{{Path: s.lab.Path("host")}, s.ns[0]} {
			run(t, ns.Path, "nft", damage)
			begin := time.Now()
			for !s.hasVIPs(t, ns, all) {
				if time.Since(begin) > testenv.Timeout {
					t.Fatalf("%s: not repaired", damage)
				}
			}
		}
	}
	f, err := netns.Open(s.ns[0].Path, 0)
	must(t, err)
	f.Close()
	l.Set([]datapath.Balancer{{NS: s.ns[0]}})
	must(t, l.Wait(t.Context(), s.ns[0]))
	for begin := time.Now(); strings.Contains(s.rules(t)+run(t, s.lab.Path("host"), "nft", "list", "ruleset"), "heddle-services"); {
		if time.Since(begin) > testenv.Timeout {
			t.Fatal("the balancer's table was not removed")
		}
	}
}

// lateWatch subscribes to rule changes only once start is closed.
type lateWatch struct {
	lbKernel
	start chan struct{}
}

func (k lateWatch) Watch(ctx context.Context, changed func(datapath.NS, uint32, bool)) error {
	select {
	case <-k.start:
		return k.lbKernel.Watch(ctx, changed)
	case <-ctx.Done():
		return ctx.Err()
	}
}

// At startup, the rules may be written and damaged before changes are watched.
func TestDamageBeforeWatchIsRepaired(t *testing.T) {
	s := newSegment(t, newHost(t), 1)
	all := []*datapath.VIP{newVIP(100, 1)}
	k := lateWatch{lbKernel{s.Kernel}, make(chan struct{})}
	l, _ := startBalanceWith(t, k)
	l.Set([]datapath.Balancer{{NS: s.ns[0], Networks: []datapath.NetworkVIPs{{VIPs: all}}}})
	must(t, l.Wait(t.Context(), s.ns[0]))

	run(t, s.ns[0].Path, "nft", "flush ruleset")
	close(k.start)
	waitFor(t, "the rules to be repaired", func() bool { return s.hasVIPs(t, s.ns[0], all) })
}

// hasVIPs reports whether a namespace has exactly the given VIPs.
func (s *segment) hasVIPs(t testing.TB, ns datapath.NS, all []*datapath.VIP) bool {
	t.Helper()
	k := New(Config{Host: s.lab.Path("host"), Netns: s.dir})
	defer k.Close()
	b, err := k.OpenBalancer(ns)
	must(t, err)
	defer b.Close()
	st, err := b.Read(all)
	must(t, err)
	return st.Intact && len(datapath.ChangedVIPs(st.VIPs, all)) == 0
}

// Reading and watching a workload's namespace does not keep it alive.
func TestBalancerReleasesNamespace(t *testing.T) {
	s := newSegment(t, newHost(t), 2)
	l, _ := startBalance(t, s.host)
	l.Set([]datapath.Balancer{{NS: s.ns[1], Networks: []datapath.NetworkVIPs{{VIPs: []*datapath.VIP{newVIP(100, 1)}}}}})
	must(t, l.Wait(t.Context(), s.ns[1]))
	must(t, s.lab.Remove("at1"))
	at := s.lab.Path("host")
	for begin := time.Now(); strings.Contains(ip(t, at, "link"), "p1@"); { // its peer goes with the namespace
		if time.Since(begin) > testenv.Timeout {
			t.Fatal("the namespace still exists")
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// The target is for a change to reach all workloads of a node within 50 ms, even with 1,000
// services.
func BenchmarkBalancers(b *testing.B) {
	workloads := 20
	for _, services := range []int{10, 1000} {
		b.Run(fmt.Sprint(services), func(b *testing.B) {
			if v := os.Getenv("WL"); v != "" {
				workloads, _ = strconv.Atoi(v)
			}
			s := newSegment(b, newHost(b), workloads)
			l, _ := startBalance(b, s.host)
			all := manyVIPs(services, 10)
			wanted := func() (out []datapath.Balancer) {
				for _, ns := range s.ns {
					out = append(out, datapath.Balancer{NS: ns, Networks: []datapath.NetworkVIPs{{VIPs: all}}})
				}
				return out
			}
			begin := time.Now()
			l.Set(wanted())
			must(b, l.Wait(b.Context(), s.ns...))
			load := time.Since(begin)
			var took []time.Duration
			for b.Loop() {
				all = slices.Clone(all)
				all[services/2] = oneOfMany(services/2, 9+len(took)%2)
				begin := time.Now()
				l.Set(wanted())
				must(b, l.Wait(b.Context(), s.ns...))
				took = append(took, time.Since(begin))
			}
			slices.Sort(took)
			b.ReportMetric(float64(load.Milliseconds()), "load-ms")
			b.ReportMetric(float64(took[len(took)/2].Microseconds()), "change-p50-us")
			b.ReportMetric(float64(took[len(took)*99/100].Microseconds()), "change-p99-us")
		})
	}
}
