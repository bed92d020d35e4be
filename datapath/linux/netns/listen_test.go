package netns

import (
	"net"
	"net/netip"
	"os"
	"testing"
	"time"
)

// Listen opens the socket in the given namespace, even if the address is not assigned there.
func TestListen(t *testing.T) {
	d := newDir(t)
	if err := d.Make("a", noop); err != nil {
		t.Fatal(err)
	}
	ns, err := Open(d.Path("a"), 0)
	if err != nil {
		t.Fatal(err)
	}
	defer ns.Close()
	want, err := InodeOf(ns)
	if err != nil {
		t.Fatal(err)
	}
	for _, at := range []string{"10.99.0.1:53", "[fd00:99::1]:53"} {
		for _, proto := range []string{"udp", "tcp"} {
			f, err := Listen(ns, proto, netip.MustParseAddrPort(at))
			if err != nil {
				t.Fatal(err)
			}
			defer f.Close()
			if got, err := OfSocket(f); err != nil || got != want {
				t.Errorf("%s %s is in namespace %d (%v), want %d", proto, at, got, err, want)
			}
			var bound string
			if proto == "udp" {
				c, err := net.FilePacketConn(f)
				if err != nil {
					t.Fatal(err)
				}
				defer c.Close()
				bound = c.LocalAddr().String()
				_ = c.SetReadDeadline(time.Unix(1, 0)) // deadlines work only on non-blocking sockets
				if _, _, err := c.ReadFrom(make([]byte, 1)); err == nil {
					t.Error("read succeeded after the deadline")
				}
			} else {
				l, err := net.FileListener(f)
				if err != nil {
					t.Fatal(err)
				}
				defer l.Close()
				bound = l.Addr().String()
			}
			if bound != at {
				t.Errorf("%s is bound to %s, want %s", proto, bound, at)
			}
			if _, err := Listen(ns, proto, netip.MustParseAddrPort(at)); err == nil {
				t.Errorf("a second Listen on %s %s succeeded", proto, at)
			}
		}
	}
}

// The DNS server retries a port that a workload has taken for as long as it is taken.
func TestFailedBindClosesItsSocket(t *testing.T) {
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()

	const attempts = 200
	before, _ := os.ReadDir("/proc/self/fd")
	for range attempts {
		if _, err := bindSocket("tcp", taken.Addr().(*net.TCPAddr).AddrPort()); err == nil {
			t.Fatal("bound a port that is in use")
		}
	}
	if after, _ := os.ReadDir("/proc/self/fd"); len(after) >= len(before)+attempts {
		t.Errorf("%d descriptors are open, after %d before", len(after), len(before))
	}
}
