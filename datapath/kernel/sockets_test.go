package kernel

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	bpf "github.com/cilium/ebpf/link"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/lb/socketlb"
)

// withEachBalancer runs a test twice: with TCP balanced by nftables, and at the socket level.
func withEachBalancer(t *testing.T, test func(*testing.T, *segment)) {
	t.Run("rules", func(t *testing.T) { test(t, newSegment(t, newHost(t), 3)) })
	t.Run("sockets", func(t *testing.T) {
		s := newSegment(t, newHost(t), 3)
		s.sockets = socketlb.New(s.Kernel, newPinDir(t))
		t.Cleanup(s.sockets.Close)
		test(t, s)
	})
}

// newPinDir returns a directory in a bpffs that is unmounted after the test, along with its pins.
func newPinDir(t testing.TB) string {
	dir := t.TempDir()
	must(t, unix.Mount("bpf", dir, "bpf", 0, ""))
	t.Cleanup(func() { must(t, unix.Unmount(dir, 0)) })
	return filepath.Join(dir, "heddle")
}

// setSockets configures socket-level balancing and closes the connections to removed backends.
func (s *segment) setSockets(t testing.TB, all ...datapath.Balancer) {
	t.Helper()
	if absent, err := s.sockets.Set(all); err != nil || len(absent) > 0 {
		t.Fatalf("absent %v, %v", absent, err)
	}
	for more := true; more; {
		var err error
		more, err = s.sockets.CloseStale()
		must(t, err)
	}
}

// An application sees the VIP as its peer, even on an IPv6 socket with an IPv4 address. If two of a
// workload's networks have the same VIP, the first takes precedence.
func TestSocketsSeeVIPs(t *testing.T) {
	s := newSegment(t, newHost(t), 3)
	s.sockets = socketlb.New(s.Kernel, newPinDir(t))
	defer s.sockets.Close()
	for i := range 3 {
		s.serve(t, i)
	}
	blue := datapath.NetworkVIPs{Network: "blue", VIPs: []*datapath.VIP{newVIP(100, 1)}}
	green := datapath.NetworkVIPs{Network: "green", VIPs: []*datapath.VIP{newVIP(100, 2), newVIP(101, 2)}}
	for _, tc := range []struct {
		served   []datapath.NetworkVIPs
		vip      int
		by, kind string
	}{
		{[]datapath.NetworkVIPs{blue}, 100, "1", "tcp4"},
		{[]datapath.NetworkVIPs{green}, 100, "2", "tcp4"},
		{[]datapath.NetworkVIPs{blue, green}, 100, "1", "tcp6"},
		{[]datapath.NetworkVIPs{green, blue}, 100, "2", "tcp4"},
		{[]datapath.NetworkVIPs{blue, green}, 101, "2", "tcp4"},
	} {
		s.setSockets(t, datapath.Balancer{NS: s.ns[0], Networks: tc.served}, datapath.Balancer{NS: s.ns[1], Networks: []datapath.NetworkVIPs{green}})
		for _, to := range []string{segmentAddr(tc.vip, false).String(), segmentAddr(tc.vip, true).String(), "::ffff:" + segmentAddr(tc.vip, false).String()} {
			got := ""
			mustInNetns(t, s.ns[0].Path, func() (err error) { got, err = requestViaSocket(netip.MustParseAddr(to)); return err })
			if want := fmt.Sprintf("%s by %s", to, tc.by); got != want {
				t.Errorf("%v: %s, want %s", tc.served, got, want)
			}
		}
	}
}

// requestViaSocket connects a socket of the address's own family, and returns its peer and the
// backend that replied.
func requestViaSocket(to netip.Addr) (string, error) {
	domain, at := unix.AF_INET6, unix.Sockaddr(&unix.SockaddrInet6{Port: frontPort, Addr: to.As16()})
	if to.Is4() {
		domain, at = unix.AF_INET, &unix.SockaddrInet4{Port: frontPort, Addr: to.As4()}
	}
	fd, err := unix.Socket(domain, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return "", err
	}
	defer unix.Close(fd)
	if err := unix.Connect(fd, at); err != nil {
		return "", fmt.Errorf("connect to %s: %w", to, err)
	}
	peer, err := unix.Getpeername(fd)
	if err != nil {
		return "", err
	}
	b := make([]byte, 100)
	if _, err = unix.Write(fd, []byte("x")); err == nil {
		_, err = unix.Read(fd, b)
	}
	var seen netip.Addr
	switch p := peer.(type) {
	case *unix.SockaddrInet4:
		seen = netip.AddrFrom4(p.Addr)
	case *unix.SockaddrInet6:
		seen = netip.AddrFrom16(p.Addr)
	}
	backend, _, _ := strings.Cut(string(b), " ")
	return fmt.Sprintf("%s by %s", seen, backend), err
}

// VIPs keep working without a daemon. The next daemon keeps the counters, repairs damage, and
// removes everything when no VIP is left.
func TestSocketsOutliveTheDaemon(t *testing.T) {
	s := newSegment(t, newHost(t), 2)
	dir := newPinDir(t)
	s.sockets = socketlb.New(s.Kernel, dir)
	s.serve(t, 1)
	vips := []*datapath.VIP{newVIP(100, 1)}
	wanted := datapath.Balancer{NS: s.ns[0], Networks: []datapath.NetworkVIPs{{Network: "blue", VIPs: vips}}}
	requests := uint64(0)
	works := func(when string) {
		t.Helper()
		if got, err := s.request(t, "tcp", segmentAddr(100, false), frontPort); err != nil || !strings.HasPrefix(got, "1 ") {
			t.Errorf("%s: %q, %v", when, got, err)
		}
		requests++
	}
	s.setSockets(t, wanted)
	works("at first")
	s.sockets.Close()
	works("without a daemon")
	s.sockets = socketlb.New(s.Kernel, dir)
	s.setSockets(t, wanted)
	works("after a restart")
	if got := s.sockets.Traffic("blue", vips); len(got) != 1 || got[0] != (datapath.Traffic{Service: "s100", Backend: segmentAddr(1, false), Flows: requests}) {
		t.Errorf("unexpected counters %v", got)
	}
	l, err := bpf.LoadPinnedLink(filepath.Join(dir, "connect4"), nil)
	must(t, err)
	must(t, l.Detach())
	l.Close()
	damaged := s.sockets.Damaged()
	s.setSockets(t, wanted)
	works("after a program was detached")
	must(t, os.RemoveAll(dir))
	if !damaged || !s.sockets.Damaged() {
		t.Error("the damage was not detected")
	}
	s.setSockets(t, wanted)
	works("after the pins were removed")
	s.sockets.Close()
	works("and without a daemon again")
	s.sockets = socketlb.New(s.Kernel, dir)
	s.setSockets(t, datapath.Balancer{NS: s.ns[0]})
	if _, err := os.Stat(dir); !os.IsNotExist(err) {
		t.Errorf("the pins were not removed: %v", err)
	}
	if got, err := s.request(t, "tcp", segmentAddr(100, false), frontPort); err == nil {
		t.Errorf("got reply %q after all services were removed", got)
	}
}

// While backends change, no connection is refused or sent to another service's backend.
func TestSocketBalancingDuringChanges(t *testing.T) {
	s := newSegment(t, newHost(t), 3)
	s.sockets = socketlb.New(s.Kernel, newPinDir(t))
	defer s.sockets.Close()
	for i := range 3 {
		s.serve(t, i)
	}
	setBackends := func(backends ...int) error {
		_, err := s.sockets.Set([]datapath.Balancer{{NS: s.ns[0], Networks: []datapath.NetworkVIPs{{Network: "blue", VIPs: []*datapath.VIP{newVIP(100, backends...), newVIP(101, 0)}}}}})
		return err
	}
	must(t, setBackends(1))
	stop, changed := make(chan struct{}), make(chan error, 1)
	go func() {
		for i := 0; ; i++ {
			select {
			case <-stop:
				changed <- nil
				return
			default:
			}
			if err := setBackends([][]int{{1, 2}, {2}, {2, 1}, {1}}[i%4]...); err != nil {
				changed <- err
				return
			}
			runtime.Gosched() // with -cpu 1, each request would otherwise wait for a preemption
		}
	}()
	by := map[string]int{}
	mustInNetns(t, s.ns[0].Path, func() error {
		for range 3000 {
			got, err := requestViaSocket(segmentAddr(100, false))
			if err != nil {
				got = err.Error()
			}
			by[got]++
		}
		return nil
	})
	close(stop)
	must(t, <-changed)
	if len(by) != 2 || by[segmentAddr(100, false).String()+" by 0"] > 0 {
		t.Errorf("unexpected replies by backend: %v", by)
	}
}
