package kernel

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/lb"
	"github.com/heddle-net/heddle/datapath/lb/socketlb"
)

// balancerLab runs both balancers as the daemon does, and counts their listings. Workload 0 is the client,
// workloads 1 and 2 serve, and workload 3 is a bystander in the client's first network.
type balancerLab struct {
	*segment
	pins string
	loop *lb.Loop
	stop func()

	mu       sync.Mutex
	listings map[string]int
}

func newBalancerLab(t *testing.T) *balancerLab {
	l := &balancerLab{segment: newSegment(t, newHost(t), 4), pins: newPinDir(t), listings: map[string]int{}}
	l.serve(t, 1)
	l.serve(t, 2)
	return l
}

// start starts the loop, in place of an earlier one.
func (l *balancerLab) start(t *testing.T) {
	if l.stop != nil {
		l.stop()
	}
	k := countingKernel{lbKernel{l.Kernel}, l}
	loop := lb.New(k, socketlb.New(k, l.pins), lb.Config{}, slog.New(slog.DiscardHandler))
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { _ = loop.Run(ctx) })
	l.loop, l.stop = loop, func() { cancel(); running.Wait() }
	t.Cleanup(l.stop)
}

// set gives the client networks with the VIPs of each list.
func (l *balancerLab) set(t *testing.T, networks ...[]*datapath.VIP) {
	t.Helper()
	var all []datapath.NetworkVIPs
	for i, vips := range networks {
		all = append(all, datapath.NetworkVIPs{Network: fmt.Sprint(i), VIPs: vips})
	}
	l.loop.Set([]datapath.Balancer{{NS: l.ns[0], Networks: all}, {NS: l.ns[3], Networks: all[:1]}})
	must(t, errors.Join(l.loop.Wait(t.Context(), l.ns[0], l.ns[3]), l.loop.FallbackReason()))
}

func (l *balancerLab) count(what string, ns datapath.NS) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.listings[fmt.Sprint(what, " of ", slices.Index(l.ns, ns))]++
}

// expectListings waits for the listings since its last call. Any others fail this call or the next.
func (l *balancerLab) expectListings(t *testing.T, want ...string) {
	t.Helper()
	got := map[string]int{}
	waitFor(t, fmt.Sprint("the listings ", want), func() bool {
		l.mu.Lock()
		defer l.mu.Unlock()
		for what, n := range l.listings {
			got[what] += n
		}
		clear(l.listings)
		return !slices.ContainsFunc(want, func(what string) bool { return got[what] == 0 })
	})
	if len(got) != len(want) || slices.Max(slices.Collect(maps.Values(got))) > 1 {
		t.Errorf("listed %v, want only %v", got, want)
	}
}

type countingKernel struct {
	lbKernel
	lab *balancerLab
}

func (k countingKernel) Open(ns datapath.NS) (lb.Rules, error) {
	rules, err := k.lbKernel.Open(ns)
	return countingRules{rules, func() { k.lab.count("flows", ns) }}, err
}

func (k countingKernel) CloseConnections(ns datapath.NS, fd int, ends func(datapath.StoredSocket) bool) error {
	defer k.lab.count("sockets", ns)
	return k.lbKernel.CloseConnections(ns, fd, ends)
}

type countingRules struct {
	lb.Rules
	count func()
}

func (r countingRules) Flush(now []*datapath.VIP, gone []netip.Addr) (datapath.Targets, error) {
	defer r.count()
	return r.Rules.Flush(now, gone)
}

// open returns a flow from the client, which the given backend has answered.
func (l *balancerLab) open(t *testing.T, proto string, to netip.Addr, port uint16, backend string) net.Conn {
	t.Helper()
	c, err := l.dial(t, proto, to, port)
	must(t, err)
	t.Cleanup(func() { c.Close() })
	expectAnswer(t, c, backend)
	return c
}

func expectAnswer(t *testing.T, c net.Conn, backend string) {
	t.Helper()
	if got, err := roundTrip(c); !strings.HasPrefix(got, backend+" ") {
		t.Errorf("%s to %s: %q, %v; want backend %s", c.LocalAddr().Network(), c.RemoteAddr(), got, err, backend)
	}
}

func isAborted(c net.Conn) bool {
	_, err := roundTrip(c)
	return errors.Is(err, unix.ECONNABORTED)
}

// A backend's removal lists the flows and sockets of only those workloads that have used it, also if that was
// before it drained, or before a restart.
func TestRemovalListsOnlyClients(t *testing.T) {
	for name, tc := range map[string]struct {
		vip  func(n int, backends ...int) *datapath.VIP
		port uint16
		ipv6 bool
	}{
		"one port":  {vip: newVIP, port: frontPort},
		"all ports": {vip: anyPortVIP, port: backendPort, ipv6: true},
	} {
		t.Run(name, func(t *testing.T) {
			l := newBalancerLab(t)
			everything := []string{"flows of 0", "flows of 3", "sockets of 0", "sockets of 3"}
			set := func(used *datapath.VIP, unusedBackends ...int) {
				l.set(t, []*datapath.VIP{used, tc.vip(101, unusedBackends...)})
			}
			l.start(t)
			set(tc.vip(100, 1), 1, 2)
			l.expectListings(t, everything...)

			for _, restarts := range []bool{false, true} {
				tcp := l.open(t, "tcp", segmentAddr(100, tc.ipv6), tc.port, "1")
				udp := l.open(t, "udp", segmentAddr(100, tc.ipv6), tc.port, "1")
				draining := tc.vip(100, 2)
				for i, p := range tc.vip(100, 1).Ports {
					draining.Ports[i].Draining = p.Backends
				}
				draining = datapath.NewVIP(draining.Service, draining.Addrs, draining.Ports)
				set(draining, 1, 2)
				if restarts {
					l.start(t)
					set(draining, 1, 2)
					l.expectListings(t, everything...)
				}

				set(draining, 2)
				set(draining)
				expectAnswer(t, tcp, "1")
				expectAnswer(t, udp, "1")

				set(tc.vip(100, 2), 1, 2)
				l.expectListings(t, "flows of 0", "sockets of 0")
				expectAnswer(t, udp, "2")
				if !isAborted(tcp) {
					t.Error("the connection to the removed backend was not closed")
				}

				set(tc.vip(100, 1), 1, 2)
				l.expectListings(t, "flows of 0")
			}
		})
	}
}

// tcpVIP is like newVIP, without UDP.
func tcpVIP(n int, backends ...int) *datapath.VIP {
	v := newVIP(n, backends...)
	return datapath.NewVIP(v.Service, v.Addrs, v.Ports[:1])
}

// Only the workload that joins a 17th network falls back to rules, and its connections survive the change
// in both directions.
func TestTooManyNetworks(t *testing.T) {
	l := newBalancerLab(t)
	var networks [][]*datapath.VIP
	for i := range datapath.MaxSocketNetworks + 1 {
		networks = append(networks, []*datapath.VIP{tcpVIP(100+i, 1)})
	}
	dial := func(n int) net.Conn { return l.open(t, "tcp", segmentAddr(n, false), frontPort, "1") }
	usesRules := func() bool {
		counted := func() (flows uint64) {
			all, err := l.Tables.Traffic(l.ns[0], networks[0])
			must(t, err)
			for _, backend := range all {
				flows += backend.Flows
			}
			return flows
		}
		before := counted()
		dial(100)
		return counted() > before
	}

	l.start(t)
	l.set(t, networks[:16]...)
	bySocket, toBeRemoved := dial(100), dial(101)
	if usesRules() || len(l.loop.InTooManyNetworks()) > 0 {
		t.Error("a workload in 16 networks has fallen back")
	}

	l.set(t, networks...)
	waitFor(t, "the fallback", usesRules)
	byRules := dial(116)
	viaRules := dial(100)
	bystander := &segment{host: l.host, ns: l.ns[3:]}
	if _, err := bystander.request(t, "tcp", segmentAddr(100, false), frontPort); err != nil || bystander.rules(t) != "" {
		t.Errorf("the other workload: %v; rules:\n%s", err, bystander.rules(t))
	}
	if got := l.loop.InTooManyNetworks(); !slices.Equal(got, l.ns[:1]) {
		t.Errorf("%v are reported, want %v", got, l.ns[:1])
	}

	l.start(t)
	l.set(t, networks...)
	expectAnswer(t, byRules, "1")
	networks[1] = []*datapath.VIP{tcpVIP(101, 2)}
	l.set(t, networks...)
	waitFor(t, "the end of a connection from before the fallback", func() bool { return isAborted(toBeRemoved) })

	for range 2 { // the second time after a restart
		l.set(t, networks[:16]...)
		if usesRules() || len(l.loop.InTooManyNetworks()) > 0 {
			t.Error("a workload that has left its 17th network still falls back")
		}
		expectAnswer(t, bySocket, "1")
		expectAnswer(t, viaRules, "1")
		l.start(t)
	}
}

// A connection is closed with its backend although there was no room to note that it uses that backend.
func TestSocketMarksOverflow(t *testing.T) {
	s := newSegment(t, newHost(t), 2)
	s.sockets = socketlb.New(s.Kernel, newPinDir(t))
	defer s.sockets.Close()
	s.serve(t, 1)

	const side = 129 // its square exceeds the map's size
	var ports []datapath.VIPPort
	for port := range uint16(side) {
		ports = append(ports, datapath.VIPPort{Proto: "tcp", Port: 1 + port, Backends: backendAddrs(0)})
	}
	var fillers []*datapath.VIP
	for i := range side {
		fillers = append(fillers, datapath.NewVIP(fmt.Sprintf("%03d", i), []netip.Addr{segmentAddr(101+i, false)}, ports))
	}
	set := func(v *datapath.VIP) {
		s.setSockets(t, datapath.Balancer{NS: s.ns[0], Networks: []datapath.NetworkVIPs{
			{Network: "blue", VIPs: fillers}, {Network: "green", VIPs: []*datapath.VIP{v}},
		}})
	}
	set(tcpVIP(100, 1))

	mustInNetns(t, s.ns[0].Path, func() error {
		for _, v := range fillers {
			for _, f := range v.Frontends() {
				_, err := net.DialTCP("tcp4", nil, net.TCPAddrFromAddrPort(netip.AddrPortFrom(f.Addr, f.Port)))
				if !errors.Is(err, unix.ECONNREFUSED) {
					return fmt.Errorf("a backend that does not listen: %w", err)
				}
			}
		}
		return nil
	})
	c, err := s.dial(t, "tcp", segmentAddr(100, false), frontPort)
	must(t, err)
	defer c.Close()
	set(tcpVIP(100))
	if !isAborted(c) {
		t.Error("the connection to the removed backend was not closed")
	}
}
