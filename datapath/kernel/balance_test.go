package kernel

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/lb/socketlb"
	"github.com/heddle-net/heddle/internal/testenv"
)

// segment is a set of workload namespaces on one bridge. The first is the client.
type segment struct {
	*host
	ns      []datapath.NS
	sockets *socketlb.Sockets // balances TCP, unless nil
}

func newSegment(t testing.TB, h *host, n int) *segment {
	s := &segment{host: h}
	at := h.lab.Path("host")
	ip(t, at, "link", "add", "br9", "type", "bridge")
	ip(t, at, "link", "set", "br9", "up")
	for i := range n {
		name := fmt.Sprint("at", i)
		must(t, h.lab.Make(name, func() error { return nil }))
		ns := datapath.NS{Path: h.lab.Path(name)}
		s.ns = append(s.ns, ns)
		ip(t, ns.Path, "link", "set", "lo", "up")
		ip(t, ns.Path, "link", "add", "eth0", "type", "veth", "peer", "name", fmt.Sprint("p", i), "netns", at)
		ip(t, ns.Path, "link", "set", "eth0", "up")
		ip(t, at, "link", "set", fmt.Sprint("p", i), "master", "br9", "up")
		for _, ipv6 := range []bool{false, true} {
			bits := "/24"
			if ipv6 {
				bits = "/64"
			}
			ip(t, ns.Path, "addr", "add", segmentAddr(i, ipv6).String()+bits, "dev", "eth0", "nodad")
		}
	}
	return s
}

// segmentAddr returns the address of workload i. Addresses from 100 are VIPs.
func segmentAddr(i int, ipv6 bool) netip.Addr {
	if ipv6 {
		return netip.AddrFrom16([16]byte{0xfd, 9, 15: byte(i)})
	}
	return netip.AddrFrom4([4]byte{10, 9, 0, byte(i)})
}

const (
	backendPort = 8080
	frontPort   = 80
)

// backendAddrs returns the backend addresses of workloads, in both families.
func backendAddrs(backends ...int) (out []netip.AddrPort) {
	for _, i := range backends {
		out = append(out, netip.AddrPortFrom(segmentAddr(i, false), backendPort), netip.AddrPortFrom(segmentAddr(i, true), backendPort))
	}
	slices.SortFunc(out, netip.AddrPort.Compare)
	return out
}

func newVIP(n int, backends ...int) *datapath.VIP { return newDrainingVIP(n, nil, backends...) }

func newDrainingVIP(n int, kept []netip.AddrPort, backends ...int) *datapath.VIP {
	var ports []datapath.VIPPort
	for _, proto := range []string{"tcp", "udp"} {
		ports = append(ports, datapath.VIPPort{Proto: proto, Port: frontPort, Backends: backendAddrs(backends...), Draining: kept})
	}
	return datapath.NewVIP(fmt.Sprint("s", n), []netip.Addr{segmentAddr(n, false), segmentAddr(n, true)}, ports)
}

// serve makes workload i reply to TCP and UDP with its number and the client's address.
func (s *segment) serve(t testing.TB, i int) {
	t.Helper()
	for _, ipv6 := range []bool{false, true} {
		local := netip.AddrPortFrom(segmentAddr(i, ipv6), backendPort)
		var l net.Listener
		mustInNetns(t, s.ns[i].Path, func() (err error) {
			l, err = net.Listen("tcp", local.String())
			return err
		})
		u := listenUDP(t, s.ns[i].Path, local)
		u.SetReadDeadline(time.Time{})
		t.Cleanup(func() { l.Close() })
		answer := func(from net.Addr) []byte {
			a := netip.MustParseAddrPort(from.String())
			return fmt.Appendf(nil, "%d %s", i, a.Addr().Unmap())
		}
		go func() {
			for {
				c, err := l.Accept()
				if err != nil {
					return
				}
				t.Cleanup(func() { c.Close() }) // the flow may have been deleted silently
				go func() {
					for b := make([]byte, 1); ; {
						if _, err := c.Read(b); err != nil {
							return
						}
						_, _ = c.Write(answer(c.RemoteAddr()))
					}
				}()
			}
		}()
		go func() {
			for b := make([]byte, 10); ; {
				_, from, err := u.ReadFrom(b)
				if err != nil {
					return
				}
				_, _ = u.WriteTo(answer(from), from)
			}
		}()
	}
}

// dial opens a flow from the client.
func (s *segment) dial(t testing.TB, proto string, to netip.Addr, port uint16) (c net.Conn, err error) {
	t.Helper()
	mustInNetns(t, s.ns[0].Path, func() error {
		c, err = net.DialTimeout(proto, netip.AddrPortFrom(to, port).String(), 2*time.Second)
		return nil
	})
	return c, err
}

// roundTrip sends a request on a flow and returns the reply.
func roundTrip(c net.Conn) (string, error) {
	_ = c.SetDeadline(time.Now().Add(2 * time.Second))
	if _, err := c.Write([]byte("x")); err != nil {
		return "", err
	}
	b := make([]byte, 100)
	n, err := c.Read(b)
	return string(b[:n]), err
}

// request sends one request on a new flow.
func (s *segment) request(t testing.TB, proto string, to netip.Addr, port uint16) (string, error) {
	t.Helper()
	c, err := s.dial(t, proto, to, port)
	if err != nil {
		return "", err
	}
	defer c.Close()
	return roundTrip(c)
}

// setVIPs changes the client's VIPs from was to now, and verifies both states.
func (s *segment) setVIPs(t testing.TB, was, now []*datapath.VIP) {
	t.Helper()
	if s.sockets != nil {
		s.setSockets(t, datapath.Balancer{NS: s.ns[0], Networks: []datapath.NetworkVIPs{{Network: "blue", VIPs: now}}})
		was, now = datapath.WithoutTCP(was), datapath.WithoutTCP(now)
	}
	b, err := s.OpenBalancer(s.ns[0])
	must(t, err)
	defer b.Close()
	st, err := b.Read(was)
	must(t, err)
	if len(was) > 0 && (!st.Intact || len(datapath.ChangedVIPs(st.VIPs, was)) > 0) {
		t.Fatalf("before the write: intact %v, VIPs %v", st.Intact, st.VIPs)
	}
	changes := datapath.ChangedVIPs(was, now)
	_, err = b.Write(st.Generation, !st.Intact, changes, datapath.Targets{})
	must(t, err)
	st, err = b.Read(now)
	must(t, err)
	if !st.Intact || len(datapath.ChangedVIPs(st.VIPs, now)) > 0 {
		t.Fatalf("after the write: intact %v, VIPs %v\n%s", st.Intact, st.VIPs, run(t, s.ns[0].Path, "nft", "list", "ruleset"))
	}
	_, err = b.Flush(now, nil)
	must(t, err)
}

// A VIP balances evenly across the backends of its family, including the client itself, and
// immediately refuses ports without a backend.
func TestVIP(t *testing.T) { withEachBalancer(t, testVIP) }

func testVIP(t *testing.T, s *segment) {
	for i := range 3 {
		s.serve(t, i)
	}
	none := []*datapath.VIP{newVIP(101)}
	s.setVIPs(t, nil, none)
	refused := func(proto string, to netip.AddrPort) {
		t.Helper()
		begin := time.Now()
		_, err := s.request(t, proto, to.Addr(), to.Port())
		if refused := errors.Is(err, unix.ECONNREFUSED) || errors.Is(err, unix.EPERM); !refused {
			t.Errorf("%s to %s: %v after %s", proto, to, err, time.Since(begin))
		}
	}
	for _, proto := range []string{"tcp", "udp"} { // no VIP has a backend
		refused(proto, netip.AddrPortFrom(segmentAddr(101, false), frontPort))
		refused(proto, netip.AddrPortFrom(segmentAddr(101, true), frontPort))
	}
	s.setVIPs(t, none, []*datapath.VIP{newVIP(100, 0, 1, 2), none[0], newVIP(102, 1)})
	for _, proto := range []string{"tcp", "udp"} {
		for _, ipv6 := range []bool{false, true} {
			t.Run(fmt.Sprint(proto, " IPv6 ", ipv6), func(t *testing.T) {
				const tries = 300
				by := map[string]int{}
				for range tries {
					got, err := s.request(t, proto, segmentAddr(100, ipv6), frontPort)
					must(t, err)
					backend, from, _ := strings.Cut(got, " ")
					if from != segmentAddr(0, ipv6).String() {
						t.Fatalf("%s sees the client as %s", backend, from)
					}
					by[backend]++
				}
				if len(by) != 3 {
					t.Errorf("replies by backend: %v, want 3 backends", by)
				}
				for backend, n := range by {
					if n < tries/3/2 || n > tries/3*3/2 {
						t.Errorf("backend %s got %d of %d flows", backend, n, tries)
					}
				}
				if got, err := s.request(t, proto, segmentAddr(102, ipv6), frontPort); err != nil || !strings.HasPrefix(got, "1 ") {
					t.Errorf("unexpected reply from a VIP with one backend: %q, %v", got, err)
				}
				refused(proto, netip.AddrPortFrom(segmentAddr(101, ipv6), frontPort))
				refused(proto, netip.AddrPortFrom(segmentAddr(100, ipv6), 81))
				if got, err := s.request(t, proto, segmentAddr(1, ipv6), backendPort); err != nil || !strings.HasPrefix(got, "1 ") {
					t.Errorf("unexpected reply on a direct connection: %q, %v", got, err)
				}
			})
		}
	}
}

// Traffic to a VIP is counted by backend, once for each TCP connection or UDP flow.
func TestVIPTrafficIsCounted(t *testing.T) {
	s := newSegment(t, newHost(t), 3)
	vips := []*datapath.VIP{newVIP(100, 1, 2), newVIP(101, 1)}
	if got, err := s.Tables.Traffic(s.ns[0], vips); err != nil || len(got) != 0 {
		t.Errorf("without rules: %v, %v", got, err)
	}
	s.setVIPs(t, nil, vips)
	for i := range 3 {
		s.serve(t, i)
	}
	const tries = 20
	want := map[datapath.Traffic]bool{}
	for _, ipv6 := range []bool{false, true} {
		by := map[string]uint64{}
		for i := range tries {
			c, err := s.dial(t, []string{"tcp", "udp"}[i%2], segmentAddr(100, ipv6), frontPort)
			must(t, err)
			defer c.Close() // a UDP socket that reuses the port would continue this flow
			for range 3 {   // on the same flow
				got, err := roundTrip(c)
				must(t, err)
				if backend, _, _ := strings.Cut(got, " "); backend == "1" || backend == "2" {
					by[backend]++
				}
			}
		}
		for i, backend := range []string{"1", "2"} {
			want[datapath.Traffic{Service: "s100", Backend: segmentAddr(i+1, ipv6), Flows: by[backend] / 3}] = true
		}
		want[datapath.Traffic{Service: "s101", Backend: segmentAddr(1, ipv6)}] = true
	}
	got, err := s.Tables.Traffic(s.ns[0], vips)
	must(t, err)
	for _, g := range got {
		if !want[g] {
			t.Errorf("%+v is not among %v", g, want)
		}
	}
	if len(got) != len(want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

// A flow stays on its backend while that is active or draining. Afterwards, UDP moves to another
// backend and TCP is reset.
func TestFlowsFollowBackendRemoval(t *testing.T) { withEachBalancer(t, testFlowsFollowBackendRemoval) }

func testFlowsFollowBackendRemoval(t *testing.T, s *segment) {
	for i := range 3 {
		s.serve(t, i)
	}
	for _, ipv6 := range []bool{false, true} {
		for _, proto := range []string{"tcp", "udp"} {
			t.Run(fmt.Sprint(proto, " IPv6 ", ipv6), func(t *testing.T) {
				was := []*datapath.VIP{newVIP(100, 1)}
				s.setVIPs(t, nil, was)
				c, err := s.dial(t, proto, segmentAddr(100, ipv6), frontPort)
				must(t, err)
				defer c.Close()
				direct, err := s.dial(t, proto, segmentAddr(1, ipv6), backendPort)
				must(t, err)
				defer direct.Close()
				answers := func(c net.Conn, want string) {
					t.Helper()
					if got, err := roundTrip(c); err != nil || !strings.HasPrefix(got, want+" ") {
						t.Errorf("got %q, %v; want %s", got, err, want)
					}
				}
				answers(c, "1")
				answers(direct, "1")
				kept := newDrainingVIP(100, backendAddrs(1), 2)
				s.setVIPs(t, was, []*datapath.VIP{kept})
				answers(c, "1")
				if got, _ := s.request(t, proto, segmentAddr(100, ipv6), frontPort); !strings.HasPrefix(got, "2 ") {
					t.Errorf("a new flow went to %q, want backend 2", got)
				}
				s.setVIPs(t, []*datapath.VIP{kept}, []*datapath.VIP{newVIP(100, 2)})
				if proto == "udp" {
					answers(c, "2")
				} else if got, err := roundTrip(c); !errors.Is(err, unix.ECONNRESET) && !errors.Is(err, unix.ECONNABORTED) && !errors.Is(err, io.EOF) {
					t.Errorf("TCP to a removed backend: got %q, %v", got, err)
				}
				answers(direct, "1")
				b, err := s.OpenBalancer(s.ns[0])
				must(t, err)
				must(t, b.Remove())
				b.Close()
			})
		}
	}
}

// rules returns the client's ruleset as nft prints it, with handles.
func (s *segment) rules(t testing.TB) string {
	return run(t, s.ns[0].Path, "nft", "-a", "list", "ruleset")
}

// A change rewrites only the affected elements, and correct rules are not rewritten.
func TestVIPsAreChangedOneByOne(t *testing.T) {
	s := newSegment(t, newHost(t), 1)
	run(t, s.ns[0].Path, "nft", "add", "table", "inet", "mine")
	run(t, s.ns[0].Path, "nft", "add", "chain", "inet", "mine", "out", "{ type nat hook output priority -100; }")
	all := []*datapath.VIP{newVIP(100, 1, 2), newVIP(101, 1), newVIP(102)}
	s.setVIPs(t, nil, all)
	before := s.rules(t)
	s.setVIPs(t, all, all)
	if now := s.rules(t); now != before {
		t.Errorf("correct rules were rewritten:\n%s\n%s", before, now)
	}
	more := slices.Clone(all)
	more[1] = newVIP(101, 1, 2)
	more[1].Ports[1] = all[1].Ports[1]
	s.setVIPs(t, all, more)
	var differ []string
	now := strings.Split(s.rules(t), "\n")
	for _, line := range now {
		if !strings.Contains(before, line) {
			differ = append(differ, line)
		}
	}
	for _, line := range differ { // the maps' lines name their elements
		if !strings.Contains(line, "10.9.0.101 . tcp . 80") && !strings.Contains(line, "fd09::65 . tcp . 80") {
			t.Errorf("unrelated line changed: %s", line)
		}
	}
	if len(differ) == 0 || len(differ) > 8 {
		t.Errorf("%d lines have changed:\n%s", len(differ), strings.Join(differ, "\n"))
	}
	s.setVIPs(t, more, []*datapath.VIP{more[2]})
	if now := s.rules(t); strings.Contains(now, "10.9.0.101") || strings.Contains(now, "10.9.0.100") {
		t.Errorf("removed VIPs remain:\n%s", now)
	}
	b, err := s.OpenBalancer(s.ns[0])
	must(t, err)
	defer b.Close()
	must(t, b.Remove())
	must(t, b.Remove())
	if now := s.rules(t); strings.Contains(now, "heddle-services") || !strings.Contains(now, "mine") {
		t.Errorf("rules remain after removal:\n%s", now)
	}
}

// A table of the same name that heddle did not create is left alone.
func TestForeignBalancer(t *testing.T) {
	s := newSegment(t, newHost(t), 1)
	run(t, s.ns[0].Path, "nft", "add", "table", "inet", "heddle-services")
	run(t, s.ns[0].Path, "nft", "add", "chain", "inet", "heddle-services", "mine")
	run(t, s.ns[0].Path, "nft", "add", "rule", "inet", "heddle-services", "mine", "accept")
	before := s.rules(t)
	b, err := s.OpenBalancer(s.ns[0])
	must(t, err)
	defer b.Close()
	if _, err := b.Read(nil); datapath.FaultOf(err) != datapath.Foreign {
		t.Errorf("Read() = %v, want a Foreign fault", err)
	}
	if err := b.Remove(); datapath.FaultOf(err) != datapath.Foreign {
		t.Errorf("Remove() = %v, want a Foreign fault", err)
	}
	if now := s.rules(t); now != before {
		t.Errorf("the foreign table was changed:\n%s", now)
	}
}

// Every kind of damage is detected and repaired.
func TestDamagedBalancer(t *testing.T) {
	s := newSegment(t, newHost(t), 1)
	all := []*datapath.VIP{newVIP(100, 1, 2), newVIP(101, 1), newVIP(102)}
	for _, damage := range []string{
		"flush ruleset",
		"flush table inet heddle-services",
		"flush chain inet heddle-services output",
		"flush chain inet heddle-services prerouting",
		"flush chain inet heddle-services services",
		"flush chain inet heddle-services spread4-2",
		"add element inet heddle-services backends4 { 10.9.0.100 . tcp . 80 . 7 : 10.9.0.66 . 80 }",
		"flush map inet heddle-services backends6",
		"flush map inet heddle-services ports4",
		"flush set inet heddle-services vips6",
		"delete element inet heddle-services vips4 { 10.9.0.100 }",
		"add element inet heddle-services vips4 { 10.9.0.7 }",
		"add element inet heddle-services ports4 { 10.9.0.100 . tcp . 90 : drop }",
		"insert rule inet heddle-services output accept",
		"insert rule inet heddle-services spread6-1 accept",
		"add chain inet heddle-services more",
	} {
		t.Run(damage, func(t *testing.T) {
			s.setVIPs(t, nil, all)
			run(t, s.ns[0].Path, "nft", damage)
			b, err := s.OpenBalancer(s.ns[0])
			must(t, err)
			defer b.Close()
			st, err := b.Read(all)
			must(t, err)
			if st.Intact && len(datapath.ChangedVIPs(st.VIPs, all)) == 0 {
				t.Fatal("the damage was not detected")
			}
			_, err = b.Write(st.Generation, !st.Intact, datapath.ChangedVIPs(st.VIPs, all), datapath.Targets{})
			must(t, err)
			if st, err = b.Read(all); err != nil || !st.Intact || len(datapath.ChangedVIPs(st.VIPs, all)) > 0 {
				t.Errorf("unexpected state after the repair: %+v, %v", st, err)
			}
			must(t, b.Remove())
		})
	}
}

// A write that is based on a stale generation changes nothing.
func TestBalancerRejectsStaleGeneration(t *testing.T) {
	s := newSegment(t, newHost(t), 1)
	b, err := s.OpenBalancer(s.ns[0])
	must(t, err)
	defer b.Close()
	st, err := b.Read(nil)
	must(t, err)
	g, err := b.Write(st.Generation, true, nil, nil)
	must(t, err)
	if now, err := b.Generation(); err != nil || now != g {
		t.Errorf("generation %d, %v; want %d", now, err, g)
	}
	before := s.rules(t)
	if _, err := b.Write(st.Generation, false, []datapath.VIPChange{{New: newVIP(100, 1)}}, nil); !errors.Is(err, datapath.ErrOtherGeneration) {
		t.Errorf("Write() = %v, want ErrOtherGeneration", err)
	}
	if s.rules(t) != before {
		t.Error("the stale write changed the rules")
	}
}

// Changes are reported for foreign namespaces that have been opened, and only for those.
func TestWatchRules(t *testing.T) {
	s := newSegment(t, newHost(t), 2)
	b, err := s.OpenBalancer(s.ns[0])
	must(t, err)
	b.Close()
	ctx, cancel := context.WithCancel(t.Context())
	type event struct {
		ns         datapath.NS
		generation uint32
		lost       bool
	}
	events, ended := make(chan event, 100), make(chan error, 1)
	go func() {
		ended <- s.WatchRules(ctx, func(ns datapath.NS, g uint32, lost bool) { events <- event{ns, g, lost} })
	}()
	defer func() { cancel(); <-ended }()
	next := func() (n event) {
		select {
		case n = <-events:
		case <-time.After(testenv.Timeout):
			t.Fatal("no notification arrived")
		}
		return n
	}

	if n := next(); !n.lost {
		t.Fatalf("the first notification is %+v, want a loss", n)
	}
	run(t, s.ns[1].Path, "nft", "add", "table", "inet", "unknown")
	run(t, s.ns[0].Path, "nft", "add", "table", "inet", "opened")
	if n := next(); n.ns != s.ns[0] || n.generation == 0 {
		t.Errorf("unexpected notification %+v", n)
	}
}
