package kernel

import (
	"errors"
	"net"
	"net/netip"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/lb/socketlb"
	"github.com/heddle-net/heddle/internal/testenv"
)

// rescueLab has a client, workload 0, whose virtual IP has workload 1 as its only backend. Each workload serves.
type rescueLab struct {
	*segment
	t    *testing.T
	pins string
	ipv6 bool
}

func withEachFamily(t *testing.T, test func(*testing.T, *rescueLab)) {
	for name, ipv6 := range map[string]bool{"IPv4": false, "IPv6": true} {
		t.Run(name, func(t *testing.T) {
			l := &rescueLab{segment: newSegment(t, newHost(t), 3), t: t, pins: newPinDir(t), ipv6: ipv6}
			l.sockets = socketlb.New(l.Kernel, l.pins)
			t.Cleanup(func() { l.sockets.Close() })
			for i := range l.ns {
				l.serve(t, i)
			}
			l.use(nil, 1)
			test(t, l)
		})
	}
}

func (l *rescueLab) use(draining []int, active ...int) {
	vips := []*datapath.VIP{newDrainingVIP(100, backendAddrs(draining...), active...)}
	l.setSockets(l.t, datapath.Balancer{NS: l.ns[0], Networks: []datapath.NetworkVIPs{{Network: "blue", VIPs: vips}}})
}

func (l *rescueLab) restart() {
	l.sockets.Close()
	l.sockets = socketlb.New(l.Kernel, l.pins)
}

// silence drops a workload's TCP segments at a hook. It then receives nothing, or its answers are lost.
func (l *rescueLab) silence(i int, hook string) {
	run(l.t, l.ns[i].Path, "nft", "table inet outage { chain c { type filter hook "+hook+" priority 0; meta l4proto tcp drop; }; }")
}

func (l *rescueLab) restore(i int) { run(l.t, l.ns[i].Path, "nft", "delete table inet outage") }

// failOver makes one workload the only active backend, and moves the attempts from the silent ones.
func (l *rescueLab) failOver(to int, silent ...int) {
	l.use(silent, to)
	var addrs []netip.Addr
	for _, b := range backendAddrs(silent...) {
		addrs = append(addrs, b.Addr())
	}
	must(l.t, l.sockets.Rescue(map[datapath.NS][]netip.Addr{l.ns[0]: addrs}))
	l.continueRescues()
}

// settle continues the rescues until no socket waits.
func (l *rescueLab) settle() {
	waitFor(l.t, "the end of the moves", func() bool { return time.Until(l.continueRescues()) > time.Second })
}

func (l *rescueLab) continueRescues() time.Time {
	next, err := l.sockets.ContinueRescues()
	must(l.t, err)
	return next
}

// connect sends a SYN from a source port to the virtual IP, or to a workload, and does not wait for the answer.
func (l *rescueLab) connect(from, to int) net.Conn {
	port := backendPort
	if to == 100 {
		port = frontPort
	}
	addr := segmentAddr(to, l.ipv6).As16() // an IPv6 socket also makes IPv4 connections
	fd, err := inNetns(l.t, l.ns[0].Path, func() (int, error) {
		return unix.Socket(unix.AF_INET6, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	})
	must(l.t, err)
	file := os.NewFile(uintptr(fd), "socket")
	defer file.Close()
	must(l.t, unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1))
	must(l.t, unix.Bind(fd, &unix.SockaddrInet6{Port: from}))
	if err := unix.Connect(fd, &unix.SockaddrInet6{Addr: addr, Port: port}); !errors.Is(err, unix.EINPROGRESS) {
		must(l.t, err)
	}

	c, err := net.FileConn(file)
	must(l.t, err)
	l.t.Cleanup(func() { c.Close() })
	return c
}

func (l *rescueLab) wantBackend(backend string, all ...net.Conn) {
	l.t.Helper()
	for _, c := range all {
		must(l.t, c.SetDeadline(time.Now().Add(testenv.Timeout)))
		_, err := c.Write([]byte("x"))
		must(l.t, err)
		reply := make([]byte, 100)
		if n, err := c.Read(reply); err != nil || !strings.HasPrefix(string(reply), backend+" ") {
			l.t.Fatalf("from %s: got %q, %v; want backend %s", c.LocalAddr(), reply[:n], err, backend)
		}
	}
}

func (l *rescueLab) wantNoRules() {
	l.t.Helper()
	if rules := l.rules(l.t); strings.Contains(rules, "heddle-moves") {
		l.t.Errorf("the rules remain:\n%s", rules)
	}
}

// A moved connection depends only on its new backend, and the namespace's other connections are left alone.
func TestRescuedConnectionFollowsItsNewBackend(t *testing.T) {
	withEachFamily(t, func(t *testing.T, l *rescueLab) {
		established, bystander := l.connect(0, 100), l.connect(0, 2)
		l.wantBackend("1", established)
		l.wantBackend("2", bystander)
		l.silence(1, "input")
		moved, direct := l.connect(2001, 100), l.connect(0, 1)
		l.failOver(2, 1)
		l.wantBackend("2", moved, bystander)
		l.settle()

		displaced := l.connect(2001, 2) // the backend already has a connection with these ends
		l.wantBackend("2", displaced, moved)

		l.restore(1)
		l.use(nil, 1, 2)
		l.wantBackend("1", established, direct)
		l.use(nil, 2)
		wantReadError(t, established, syscall.ECONNABORTED)
		l.wantBackend("2", moved)

		l.restart()
		l.wantBackend("2", moved)
		l.use(nil, 2)
		l.settle()
		l.wantBackend("2", moved)

		l.use(nil, 1)
		wantReadError(t, moved, syscall.ECONNABORTED)
		l.wantBackend("2", displaced, bystander)
	})
}

// TCP verifies a rewritten reply's checksum only if neither a device nor conntrack has done so.
func TestRescueWithoutOffloads(t *testing.T) {
	withEachFamily(t, func(t *testing.T, l *rescueLab) {
		run(t, l.ns[2].Path, "ethtool", "-K", "eth0", "tx", "off")
		run(t, l.ns[0].Path, "ethtool", "-K", "eth0", "rx", "off")
		l.silence(1, "input")
		run(t, l.ns[0].Path, "nft", "table inet own { chain c { ct state invalid; }; }") // loads conntrack, which has the sysctl
		run(t, l.ns[0].Path, "sysctl", "-w", "net.netfilter.nf_conntrack_checksum=0")
		c := l.connect(0, 100)
		l.failOver(2, 1)
		l.wantBackend("2", c)
	})
}

// The client's own firewall admits only replies.
func TestRescueBesideWorkloadsFirewall(t *testing.T) {
	withEachFamily(t, func(t *testing.T, l *rescueLab) {
		run(t, l.ns[0].Path, "nft",
			"table inet own { chain c { type filter hook input priority 0; ct state established accept; meta l4proto tcp drop; }; }")
		l.silence(1, "input")
		c := l.connect(0, 100)
		l.failOver(2, 1)
		l.wantBackend("2", c)
		l.settle()
		l.wantBackend("2", c)
	})
}

// The silent backend has received the SYN, and its answer arrives before the client repeats that.
func TestRescueIgnoresLateAnswer(t *testing.T) {
	withEachFamily(t, func(t *testing.T, l *rescueLab) {
		l.silence(1, "output")
		c := l.connect(0, 100)
		// Only an answer that arrives while the new backend's is missing can do harm.
		l.silence(2, "input")
		l.failOver(2, 1)
		run(t, l.ns[0].Path, "nft", "table inet late { chain c { type filter hook prerouting priority raw; tcp flags syn,ack / syn,ack counter; }; }")
		l.restore(1)
		waitFor(t, "the late answer", func() bool {
			return !strings.Contains(run(t, l.ns[0].Path, "nft", "list table inet late"), "packets 0 ")
		})

		l.restore(2)
		l.wantBackend("2", c)
	})
}

// The backend answers between the listing of the sockets and the installation of the rules.
func TestRescueSparesSocketThatHasJustConnected(t *testing.T) {
	withEachFamily(t, func(t *testing.T, l *rescueLab) {
		c := l.connect(2001, 100)
		l.wantBackend("1", c)
		at := func(i int, port uint16) netip.AddrPort { return netip.AddrPortFrom(segmentAddr(i, l.ipv6), port) }
		_, err := l.SetMoves(l.ns[0], datapath.Moves{{From: at(0, 2001), To: at(1, backendPort)}: at(2, backendPort)}, nil)
		must(t, err)
		l.wantBackend("1", c)

		run(t, l.ns[0].Path, "sh", "-ec", `saved=$(nft list ruleset); nft flush ruleset; echo "$saved" | nft -f -`)
	})
}

// The namespace already tracks connections, the second backend is silent too, and the third is the client.
func TestRescueMovesTrackedAttemptTwice(t *testing.T) {
	withEachFamily(t, func(t *testing.T, l *rescueLab) {
		run(t, l.ns[0].Path, "nft", "table inet own { chain c { type filter hook input priority 0; ct state invalid drop; }; }")
		l.silence(1, "input")
		l.silence(2, "input")
		c := l.connect(0, 100)
		l.failOver(2, 1)
		waitFor(t, "the repeated SYN", func() bool {
			moved, err := l.Moved(l.ns[0])
			must(t, err)
			return len(moved) == 1
		})

		l.failOver(0, 1, 2)
		l.wantBackend("0", c)
	})
}

// The client already has a connection to the other backend from that source port, which conntrack has not seen.
func TestRescueSparesConnectionOnTheSamePort(t *testing.T) {
	withEachFamily(t, func(t *testing.T, l *rescueLab) {
		other := l.connect(2001, 2)
		l.wantBackend("2", other)
		l.silence(1, "input")
		stays, moved := l.connect(2001, 100), l.connect(2002, 100)
		l.failOver(2, 1)
		l.wantBackend("2", moved)

		l.restore(1)
		l.wantBackend("1", stays)
		l.wantBackend("2", other)
	})
}

func TestRescueRulesAreRemoved(t *testing.T) {
	withEachFamily(t, func(t *testing.T, l *rescueLab) {
		l.silence(1, "input")
		abandoned := l.connect(0, 100)
		l.failOver(2, 1)
		must(t, abandoned.Close())
		waitFor(t, "the end of the rescue", func() bool { return l.continueRescues().IsZero() })
		l.wantNoRules()

		l.use(nil, 1)
		moved := l.connect(0, 100)
		l.failOver(2, 1)
		l.wantBackend("2", moved)
		b, err := l.OpenBalancer(l.ns[0])
		must(t, err)
		defer b.Close()
		must(t, b.Remove())
		l.wantBackend("2", moved)

		l.restart()
		l.use(nil, 2)
		l.setSockets(t) // the workload is detached
		wantReadError(t, moved, syscall.ECONNABORTED)
		l.wantNoRules()
	})
}
