//go:build linux

package robustness

import (
	"net"
	"net/netip"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/robustness/model"
	"github.com/heddle-net/heddle/internal/testenv"
)

// The kernel's random choice would repeat a port about 70 times in as many probes.
func TestUDPProbesOfVirtualIPsAreNewFlows(t *testing.T) {
	const probes = 2000
	probe := locateLocally(t, model.Path{Route: model.VirtualIP, From: "w1", Port: model.UDP})

	seen := map[int]bool{}
	for range probes {
		port := sourcePortOf(t, probe)
		if seen[port] {
			t.Fatalf("port %d is used again after %d probes", port, len(seen))
		}
		seen[port] = true
	}
}

// locateLocally returns a path's target with both ends in the test's own namespace.
func locateLocally(t *testing.T, p model.Path) target {
	testenv.NeedRoot(t)
	netns, err := os.Open("/proc/self/ns/net")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { netns.Close() })

	server, err := net.ListenPacket("udp4", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { server.Close() })

	to := netip.MustParseAddrPort(server.LocalAddr().String())
	return target{from: &station{netns: netns}, source: to.Addr(), ports: newSourcePorts().forPath(p), to: to}
}

// sourcePortOf opens and closes a UDP socket, which sends nothing.
func sourcePortOf(t *testing.T, probe target) int {
	conn, err := probe.from.dial(unix.SOCK_DGRAM, probe.source, probe.ports, probe.to)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	at, err := unix.Getsockname(int(conn.Fd()))
	if err != nil {
		t.Fatal(err)
	}
	return at.(*unix.SockaddrInet4).Port
}
