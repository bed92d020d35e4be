package kernel

import (
	"context"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/datapathtest"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/datapath/lb/socketlb"
	"github.com/heddle-net/heddle/datapath/probe"
)

// outcomes are counts of attempts, by a row without its count.
type outcomes map[datapath.Attempts]int

func (o outcomes) add(rows []datapath.Attempts) {
	for _, row := range rows {
		o[datapath.Attempts{To: row.To, Outcome: row.Outcome}] += row.Count
	}
}

func (s *segment) sampleAttempts(t *testing.T) (drain func() []datapath.Attempts) {
	sampler, err := s.SampleAttempts(s.ns[0])
	must(t, err)
	t.Cleanup(func() { must(t, sampler.Close()) })
	return func() []datapath.Attempts {
		rows, err := sampler.Drain()
		must(t, err)
		return rows
	}
}

// attempt starts connections from the client, and gives each up at once.
func (s *segment) attempt(t *testing.T, times int, to ...netip.AddrPort) {
	t.Helper()
	mustInNetns(t, s.ns[0].Path, func() error {
		for range times {
			for _, at := range to {
				fd, err := startConnecting(at)
				if err != nil {
					return err
				}
				unix.Close(fd)
			}
		}
		return nil
	})
}

func startConnecting(to netip.AddrPort) (fd int, err error) {
	domain, at := unix.AF_INET6, unix.Sockaddr(&unix.SockaddrInet6{Port: int(to.Port()), Addr: to.Addr().As16()})
	if to.Addr().Is4() {
		domain, at = unix.AF_INET, &unix.SockaddrInet4{Port: int(to.Port()), Addr: to.Addr().As4()}
	}
	if fd, err = unix.Socket(domain, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0); err == nil {
		_ = unix.Connect(fd, at) // the test observes the outcome elsewhere
	}
	return fd, err
}

// keepConnecting starts a connection from the client that lasts as long as the test.
func (s *segment) keepConnecting(t *testing.T, to netip.AddrPort) {
	fd, err := inNetns(t, s.ns[0].Path, func() (int, error) { return startConnecting(to) })
	must(t, err)
	t.Cleanup(func() { unix.Close(fd) })
}

const closedPort, droppedPort = 81, 82

// newFailingSegment returns a client and a server that accepts, refuses and drops connections.
func newFailingSegment(t *testing.T) *segment {
	s := newSegment(t, newHost(t), 2)
	s.serve(t, 1)
	run(t, s.ns[1].Path, "nft", fmt.Sprintf("table inet test { chain in { type filter hook input priority 0; tcp dport %d drop; }; }", droppedPort))
	for _, ipv6 := range []bool{false, true} { // resolves the neighbors
		_, err := s.request(t, "udp", segmentAddr(1, ipv6), backendPort)
		must(t, err)
	}
	return s
}

func TestAttemptsAreSampled(t *testing.T) {
	t.Parallel()
	s := newFailingSegment(t)
	s.serve(t, 0)
	s.setVIPs(t, nil, []*datapath.VIP{newVIP(100, 1)})
	run(t, s.ns[0].Path, "sh", "-c", "for f in 4 6; do echo 100 > /proc/sys/net/ipv$f/neigh/eth0/retrans_time_ms; done")
	run(t, s.ns[1].Path, "sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward")
	for _, ipv6 := range []bool{false, true} { // the server is a router that lacks a route; nobody has address 50
		ip(t, s.ns[0].Path, "route", "add", segmentAddr(60, ipv6).String(), "via", segmentAddr(1, ipv6).String())
		ip(t, s.ns[1].Path, "route", "add", "unreachable", segmentAddr(60, ipv6).String())
	}
	ip(t, s.ns[1].Path, "route", "add", segmentAddr(0, true).String(), "dev", "eth0") // or it passes for anycast, and gets no errors
	drain := s.sampleAttempts(t)

	want := outcomes{}
	for _, ipv6 := range []bool{false, true} {
		at := func(i int, port uint16) netip.AddrPort { return netip.AddrPortFrom(segmentAddr(i, ipv6), port) }
		loopback := map[bool]string{false: "127.0.0.1:81", true: "[::1]:81"}[ipv6]

		// Neither heddle's probes count, nor connections within the workload or to it.
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
		for _, to := range []netip.AddrPort{at(1, backendPort), at(1, closedPort), at(1, droppedPort), at(50, 81)} {
			_ = probe.TCP(ctx, s.ns[0], to)
		}
		cancel()
		traced := hostinfo.Probe{From: segmentAddr(0, ipv6), To: segmentAddr(100, ipv6), Proto: "tcp", Mark: 62000}
		if err := (hostinfo.Tracer{Host: s.Host}).SendProbe(t.Context(), s.ns[0], traced, closedPort); err == nil {
			t.Error("a probe has reached a closed port of a VIP")
		}
		s.attempt(t, 1, at(0, backendPort), at(0, closedPort), netip.MustParseAddrPort(loopback), at(1, hostinfo.ProbePort))
		mustInNetns(t, s.ns[1].Path, func() error {
			c, err := net.DialTimeout("tcp", at(0, backendPort).String(), longTimeout)
			if err != nil {
				return err
			}
			return c.Close()
		})

		s.attempt(t, 1, at(1, droppedPort))
		for _, to := range []netip.AddrPort{
			at(1, backendPort), at(100, frontPort), at(1, closedPort), at(100, closedPort), at(1, droppedPort), at(60, 80), at(50, 80),
		} {
			s.keepConnecting(t, to)
		}
		want.add([]datapath.Attempts{
			{To: at(1, backendPort), Outcome: datapath.Connected, Count: 2},
			{To: at(1, closedPort), Outcome: datapath.Refused, Count: 1},
			{To: at(100, closedPort), Outcome: datapath.Refused, Count: 1},
			{To: at(1, droppedPort), Outcome: datapath.Unanswered, Count: 2},
			{To: at(60, 80), Outcome: datapath.Unreachable, Count: 1},
			{To: at(50, 80), Outcome: datapath.Unreachable, Count: 1},
		})
	}

	got := outcomes{}
	for deadline := time.Now().Add(longTimeout); !maps.Equal(got, want); time.Sleep(50 * time.Millisecond) {
		if got.add(drain()); time.Now().After(deadline) {
			t.Fatalf("got  %v\nwant %v", got, want)
		}
	}
}

// The queues overflow in each round, until the kernel thins the busy destinations.
func TestAttemptsOfBusyClients(t *testing.T) {
	t.Parallel()
	server := func(port uint16) netip.AddrPort { return netip.AddrPortFrom(segmentAddr(1, false), port) }
	const healthyPort = 84
	truth := map[uint16]datapath.Outcome{healthyPort: datapath.Connected, closedPort: datapath.Refused, droppedPort: datapath.Unanswered}

	for name, ports := range map[string]struct{ busy, quiet uint16 }{
		"healthy": {healthyPort, droppedPort},
		"refused": {closedPort, healthyPort},
		"dropped": {droppedPort, healthyPort},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newFailingSegment(t)
			run(t, s.ns[1].Path, "sh", "-c", "echo 2 > /proc/sys/net/ipv4/tcp_syncookies; echo 8192 > /proc/sys/net/core/somaxconn")
			l, err := inNetns(t, s.ns[1].Path, func() (net.Listener, error) { return net.Listen("tcp", server(healthyPort).String()) })
			must(t, err)
			defer l.Close()
			go func() {
				for c, err := l.Accept(); err == nil; c, err = l.Accept() {
					c.Close()
				}
			}()
			drain := s.sampleAttempts(t)

			got := outcomes{}
			for range 2 {
				s.attempt(t, 2000, server(ports.busy))
				s.attempt(t, 3, server(ports.quiet))
				got.add(drain())
			}
			isSeen := func(port uint16) bool { return got[datapath.Attempts{To: server(port), Outcome: truth[port]}] > 0 }
			for deadline := time.Now().Add(longTimeout); !isSeen(ports.busy) || !isSeen(ports.quiet); time.Sleep(50 * time.Millisecond) {
				if got.add(drain()); time.Now().After(deadline) {
					t.Fatalf("a destination is missing from %v", got)
				}
			}
			if len(got) != 2 {
				t.Errorf("got %v, want one outcome for each destination", got)
			}
		})
	}
}

func TestTCPCountersAndSockets(t *testing.T) {
	t.Parallel()
	s := newFailingSegment(t)
	const hungPort = 85 // it never accepts
	for _, ns := range s.ns {
		l, err := inNetns(t, ns.Path, func() (net.Listener, error) { return net.Listen("tcp", fmt.Sprint(":", hungPort)) })
		must(t, err)
		defer l.Close()
	}

	var client, server []string
	for _, ipv6 := range []bool{false, true} {
		to := segmentAddr(1, ipv6)
		if _, err := s.dial(t, "tcp", to, closedPort); err == nil {
			t.Fatal("a closed port has accepted a connection")
		}
		if _, err := s.dial(t, "tcp", segmentAddr(0, ipv6).Prev(), closedPort); err == nil {
			t.Fatal("an address without a route has accepted a connection")
		}
		c, err := s.dial(t, "tcp", to, hungPort)
		must(t, err)
		defer c.Close()
		_, err = c.Write([]byte("hello"))
		must(t, err)
		s.keepConnecting(t, netip.AddrPortFrom(to, droppedPort))

		client = append(client, fmt.Sprint(to, datapath.Open, false, 0), fmt.Sprint(to, datapath.Connecting, false, 0))
		server = append(server, fmt.Sprint(segmentAddr(0, ipv6), datapath.Open, true, len("hello")))
	}

	counters, err := s.TCPCounters(s.ns[0])
	must(t, err)
	if counters.Opened != 6 || counters.Established != 2 || counters.SentData != 2 || counters.Received < 4 || counters.Failures-counters.Timeouts < 4 {
		t.Errorf("the client's counters are %+v", counters)
	}
	if counters, err = s.TCPCounters(s.ns[1]); err != nil || counters.Accepted != 2 || counters.Failures != 0 {
		t.Errorf("the server's counters are %+v, %v", counters, err)
	}

	for _, loopback := range []string{"127.0.0.1", "::1"} {
		s.keepConnecting(t, netip.AddrPortFrom(netip.MustParseAddr(loopback), hungPort))
	}
	for i, want := range [][]string{client, server} {
		sockets, err := s.TCPSockets(s.ns[i])
		must(t, err)
		var got []string
		for _, socket := range sockets {
			got = append(got, fmt.Sprint(socket.Peer.Addr(), socket.State, socket.IsInbound, socket.Unread))
		}
		slices.Sort(got)
		if slices.Sort(want); !slices.Equal(got, want) {
			t.Errorf("workload %d has the sockets %q, want %q", i, got, want)
		}
	}
}

func TestFinishedSocketsMakeRoom(t *testing.T) {
	t.Parallel()
	s := newFailingSegment(t)
	run(t, s.ns[1].Path, "sh", "-c", "echo 8192 > /proc/sys/net/core/somaxconn")
	to := netip.AddrPortFrom(segmentAddr(1, false), 85)
	l, err := inNetns(t, s.ns[1].Path, func() (net.Listener, error) { return net.Listen("tcp", to.String()) })
	must(t, err)
	defer l.Close()

	s.keepConnecting(t, to)
	s.attempt(t, 3000, to)
	sockets, err := s.TCPSockets(s.ns[0])
	must(t, err)
	isOpen := func(s datapath.TCPSocket) bool { return s.State == datapath.Open }
	if len(sockets) > 2048 || !slices.ContainsFunc(sockets, isOpen) {
		t.Errorf("got %d sockets, want fewer than exist, with the open one", len(sockets))
	}
}

func TestSocketRefusalsAreCounted(t *testing.T) {
	t.Parallel()
	s := newSegment(t, newHost(t), 2)
	s.sockets = socketlb.New(s.Kernel, newPinDir(t))
	defer s.sockets.Close()
	s.serve(t, 1)
	s.setVIPs(t, nil, []*datapath.VIP{newVIP(100, 1), newVIP(101)})

	want := outcomes{}
	for _, ipv6 := range []bool{false, true} {
		at := func(i int, port uint16) netip.AddrPort { return netip.AddrPortFrom(segmentAddr(i, ipv6), port) }
		s.attempt(t, 3, at(100, frontPort), at(100, closedPort), at(101, frontPort), at(1, closedPort))
		if err := probe.TCP(t.Context(), s.ns[0], at(100, droppedPort)); err == nil {
			t.Error("a probe has reached a closed port of a VIP")
		}
		want[datapath.Attempts{To: at(100, closedPort), Outcome: datapath.Refused}] = 3
		want[datapath.Attempts{To: at(101, frontPort), Outcome: datapath.Refused}] = 3
	}
	got := outcomes{}
	if got.add(s.sockets.TakeRefusals()[s.ns[0]]); !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	if again := s.sockets.TakeRefusals(); len(again) > 0 {
		t.Errorf("the second call returned %v", again)
	}

	repeated := netip.AddrPortFrom(segmentAddr(101, false), frontPort)
	var scan []netip.AddrPort
	for port := range uint16(10_000) {
		scan = append(scan, netip.AddrPortFrom(segmentAddr(100, false), 1000+port))
	}
	s.attempt(t, 1, scan...)
	s.attempt(t, 3, repeated)
	s.attempt(t, 1, scan[:1000]...)
	if rows := s.sockets.TakeRefusals()[s.ns[0]]; len(rows) == 0 || len(rows) > 64 || rows[0].To != repeated {
		t.Errorf("beside a scan, got %v", rows)
	}
}

// checkSendersAreSeen checks that a workload's port counts its packets, and that its sampler sees the answers,
// whichever way they take.
func (l *fastLab) checkSendersAreSeen(t *testing.T) {
	t.Helper()
	sent := func() uint64 {
		ports, err := l.a.ReceivedPackets(l.a.o.NS())
		must(t, err)
		return ports[fmt.Sprint("e", l.local.N)]
	}
	sampler, err := l.a.SampleAttempts(l.local.NS)
	must(t, err)
	defer sampler.Close()

	for _, to := range []datapathtest.Endpoint{l.local2, l.remote} {
		before, closed := sent(), netip.AddrPortFrom(to.IPv4(), closedPort)
		_, _, _ = requestFrom(t, l.local.NS.Path, "tcp", closed.String())
		got, err := sampler.Drain()
		if want := []datapath.Attempts{{To: closed, Outcome: datapath.Refused, Count: 1}}; !slices.Equal(got, want) {
			t.Errorf("sampled %v, %v, want %v", got, err, want)
		}
		if after := sent(); after <= before {
			t.Errorf("the port counted %d packets before a connection to %s, and %d afterwards", before, closed, after)
		}
	}
}
