package kernel

import (
	"net"
	"net/netip"
	"regexp"
	"strconv"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/datapathtest"
	"github.com/heddle-net/heddle/datapath/linux/nft"
	"github.com/heddle-net/heddle/datapath/linux/sysctl"
)

var closeWaitEntry = regexp.MustCompile(`(\d+) CLOSE_WAIT .*? dport=(\d+)`)

// halfClose connects to a server that never closes, and shuts the connection down for writing.
func halfClose(t *testing.T, from, to string) {
	t.Helper()
	c, err := dialFrom(t, from, "tcp", to)
	must(t, err)
	must(t, c.Conn.(*net.TCPConn).CloseWrite())
}

// checkHalfClosed waits for a number of half-closed connections to a port in a namespace, and checks
// whether conntrack keeps them for longer than an hour.
func checkHalfClosed(t *testing.T, path string, port, count int, kept bool) {
	t.Helper()
	var timeouts []int
	waitFor(t, "the half-closed connections", func() bool {
		timeouts = nil
		for _, m := range closeWaitEntry.FindAllStringSubmatch(run(t, path, "cat", "/proc/net/nf_conntrack"), -1) {
			if seconds, _ := strconv.Atoi(m[1]); m[2] == strconv.Itoa(port) {
				timeouts = append(timeouts, seconds)
			}
		}
		return len(timeouts) == count
	})

	for _, seconds := range timeouts {
		if seconds > 3600 != kept {
			t.Errorf("%s: a connection to port %d expires in %d s", path, port, seconds)
		}
	}
}

func checkDefaultCloseWait(t *testing.T, path string) {
	t.Helper()
	mustInNetns(t, path, func() error {
		if !sysctl.Setting("net/netfilter/nf_conntrack_tcp_timeout_close_wait=60").IsSet() {
			t.Errorf("the sysctl of %s was changed", path)
		}
		return nil
	})
}

func TestHalfClosedConnectionsAreKept(t *testing.T) {
	n, outside, w1, _ := newPublishingNode(t)
	host := hostPath(n.host)
	n.publish(t, datapathtest.Published{Proto: "tcp", Port: 8080, Target: 80, Endpoints: []int{1}})
	serveIdentity(t, outside, "outside", 81)
	serveIdentity(t, host, "host", 82)

	for _, to := range []string{"10.99.0.1", "[2001:db8::1]"} {
		halfClose(t, outside, to+":8080")
		halfClose(t, outside, to+":82")
	}
	halfClose(t, host, "127.0.0.1:8080")
	halfClose(t, w1.Path, "10.99.0.2:81")
	halfClose(t, w1.Path, "[2001:db8::2]:81")

	if nft.HasTimeoutPolicies() { // an upgrade that changes the rules must keep the timeouts
		objects := func() string {
			return run(t, host, "sh", "-c", "nft -a list table inet heddle-timeouts | grep 'ct timeout half'")
		}
		before := objects()
		run(t, host, "nft", "add rule inet heddle-timeouts postrouting counter")
		n.waitForSync(t, "the rules", n.loop.Wanted())
		if after := objects(); after != before {
			t.Errorf("the timeouts were replaced:\n%s\nby:\n%s", before, after)
		}
	}

	for path, kept := range map[string]bool{n.dir.Path("heddle-n1"): true, host: nft.HasTimeoutPolicies()} {
		checkHalfClosed(t, path, 8080, 3, kept)
		checkHalfClosed(t, path, 81, 2, kept)
	}
	checkHalfClosed(t, host, 82, 2, false) // not heddle's
	checkDefaultCloseWait(t, host)
}

func TestHalfClosedConnectionsToVIPsAreKept(t *testing.T) {
	s := newSegment(t, newHost(t), 2)
	serveIdentity(t, s.ns[1].Path, "backend", backendPort)
	s.setVIPs(t, nil, []*datapath.VIP{newVIP(100, 1)})

	client := s.ns[0].Path
	for _, ipv6 := range []bool{false, true} {
		halfClose(t, client, netip.AddrPortFrom(segmentAddr(100, ipv6), frontPort).String())
	}
	checkHalfClosed(t, client, frontPort, 2, nft.HasTimeoutPolicies())
	checkDefaultCloseWait(t, client)
}
