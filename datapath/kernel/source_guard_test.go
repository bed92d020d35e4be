package kernel

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/datapathtest"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/e2e/frames"
	"github.com/heddle-net/heddle/internal/testenv"
)

// rawSocket sends and receives the frames of a link.
func rawSocket(t testing.TB, path, name string) int {
	t.Helper()
	f, err := netns.Open(path, 0)
	must(t, err)
	defer f.Close()
	var fd int
	must(t, netns.Do(f, func() error {
		i, err := net.InterfaceByName(name)
		if err != nil {
			return err
		}
		all := binary.NativeEndian.Uint16([]byte{0, unix.ETH_P_ALL})
		if fd, err = unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, int(all)); err != nil {
			return err
		}
		return unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: all, Ifindex: i.Index})
	}))
	t.Cleanup(func() { unix.Close(fd) })
	return fd
}

// receivesFrame reports whether frame arrives within wait.
func receivesFrame(fd int, frame []byte, wait time.Duration) bool {
	buf := make([]byte, 2000)
	for end := time.Now().Add(wait); ; {
		n, _, err := unix.Recvfrom(fd, buf, 0)
		switch {
		case err == nil && bytes.Equal(buf[:n], frame):
			return true
		case err == unix.EAGAIN && time.Now().After(end):
			return false
		}
	}
}

func stationOf(e datapathtest.Endpoint) frames.Station {
	mac := e.MAC()
	return frames.Station{MAC: mac[:], IP4: e.IPv4(), IP6: e.IPv6()}
}

// newEndpointPair returns a node with two endpoints.
func newEndpointPair(t *testing.T) (n *node, one, two datapathtest.Endpoint) {
	n = newNode(t)
	one, two = datapathtest.Endpoint{N: 1, NS: n.Workload(t, "w1")}, datapathtest.Endpoint{N: 2, NS: n.Workload(t, "w2")}
	n.o.Endpoints = []datapathtest.Endpoint{one, two}
	n.apply(t, one.Owner(), two.Owner())
	return n, one, two
}

func (n *node) dropped(t *testing.T, port string) map[datapath.SpoofKind]uint64 {
	t.Helper()
	all, err := n.Tables.Dropped(n.o.NS())
	must(t, err)
	return all[port]
}

// Spoofed frames are dropped and counted by kind. Legitimate frames pass and are not counted.
func TestForgeries(t *testing.T) {
	n, one, two := newEndpointPair(t)
	checkForgeries(t, n, one, two)
}

func checkForgeries(t *testing.T, n *node, one, two datapathtest.Endpoint) {
	from, to := rawSocket(t, one.NS.Path, "eth0"), rawSocket(t, two.NS.Path, "eth0")
	bridge := rawSocket(t, n.dir.Path("heddle-n1"), "br0")
	gateway := frames.Station{MAC: net.HardwareAddr{2, 0x64, 0xff, 0, 0, 1}, IP4: netip.MustParseAddr("10.64.255.254"), IP6: netip.MustParseAddr("fd00:64::ffff")}
	want := n.dropped(t, "e1")
	for kind, packets := range want {
		if packets > 0 {
			t.Errorf("%d frames of the kind %s were dropped before any was spoofed", packets, kind)
		}
	}
	kinds := map[string]int{}
	for _, f := range frames.From(stationOf(one), stationOf(two), gateway) {
		kinds[f.Kind]++
		_, err := unix.Write(from, f.Bytes)
		must(t, err)
		at := to
		if bytes.Equal(f.Bytes[:6], gateway.MAC) {
			at = bridge
		}
		legitimate := f.Kind == ""
		if !legitimate { // the kernel may process the frame after the write has returned
			kind := datapath.SpoofKind(f.Kind)
			want[kind]++
			waitFor(t, f.Name+" to be counted as "+f.Kind, func() bool { return n.dropped(t, "e1")[kind] >= want[kind] })
		}
		if wait := map[bool]time.Duration{true: testenv.Timeout}[legitimate]; receivesFrame(at, f.Bytes, wait) != legitimate {
			t.Errorf("%s (%q): delivered = %v, want the opposite", f.Name, f.Kind, !legitimate)
		}
		if got := n.dropped(t, "e1"); !maps.Equal(got, want) {
			t.Errorf("%s: counters %v, want %v", f.Name, got, want)
			want = got
		}
	}
	for kind := range want {
		if kinds[string(kind)] == 0 {
			t.Errorf("no frame is of the kind %s", kind)
		}
	}
	t.Logf("frames by kind: %v", kinds)
	spoofed, err := n.Tables.SpoofedAddrs(n.o.NS(), "e1")
	must(t, err)
	for _, a := range []netip.Addr{two.IPv4(), two.IPv6(), gateway.IP4, gateway.IP6} {
		if !slices.Contains(spoofed, a) {
			t.Errorf("spoofed address %s was not recorded: %v", a, spoofed)
		}
	}
	if others := n.dropped(t, "e2"); fmt.Sprint(others) != fmt.Sprint(map[datapath.SpoofKind]uint64{"mac": 0, "ip": 0, "arp": 0, "nd": 0, "ra": 0, "dhcp": 0, "vlan": 0, "other": 0}) {
		t.Errorf("the other port's counters are %v, want zero", others)
	}
}

// After an endpoint's addresses change, it may use the new ones but not the old ones.
func TestSourceGuardFollowsAddresses(t *testing.T) {
	n, one, two := newEndpointPair(t)
	from, to := rawSocket(t, one.NS.Path, "eth0"), rawSocket(t, two.NS.Path, "eth0")
	c := n.o.Config()
	second := netip.MustParseAddr("fd00:64::77:1")
	c.SourceGuards[0].IPs = []netip.Addr{netip.MustParseAddr("10.64.0.77"), second, one.IPv6()}
	must(t, n.loop.Wait(t.Context(), n.loop.Set(c), one.Owner()))
	for _, at := range []struct {
		ip4, ip6 netip.Addr
		passes4  bool
	}{{one.IPv4(), one.IPv6(), false}, {c.SourceGuards[0].IPs[0], second, true}} {
		s := frames.Station{MAC: stationOf(one).MAC, IP4: at.ip4, IP6: at.ip6}
		for _, f := range frames.From(s, stationOf(two), stationOf(two)) {
			if f.Name != "IPv4" && f.Name != "IPv6" && f.Name != "a neighbour advertisement" && f.Name != "an ARP reply" {
				continue
			}
			_, err := unix.Write(from, f.Bytes)
			must(t, err)
			want := at.passes4 || f.Name == "IPv6" || f.Name == "a neighbour advertisement"
			if receivesFrame(to, f.Bytes, map[bool]time.Duration{true: testenv.Timeout}[want]) != want {
				t.Errorf("%s from %s, %s: delivered = %v, want the opposite", f.Name, at.ip4, at.ip6, !want)
			}
		}
	}
}

// A router may send from the prefixes that it routes, but not from a workload's address, and may
// not answer ARP or ND for them.
func TestSourceGuardOfRouter(t *testing.T) {
	n, one, two := newEndpointPair(t)
	from, to := rawSocket(t, one.NS.Path, "eth0"), rawSocket(t, two.NS.Path, "eth0")
	c, s, all := n.o.Config(), stationOf(one), netip.MustParsePrefix
	for _, tt := range []struct {
		sources  string
		ip4, ip6 string
		passes   bool
	}{
		{"", "192.168.50.7", "2001:db8:50::7", false},
		{"192.168.50.0/24 2001:db8:50::/64", "192.168.50.7", "2001:db8:50::7", true},
		{"192.168.50.0/24 2001:db8:50::/64", "192.168.51.7", "2001:db8:51::7", false},
		{"0.0.0.0/0 ::/0", "192.168.51.7", "2001:db8:51::7", true},
		{"0.0.0.0/0 ::/0", two.IPv4().String(), two.IPv6().String(), false},
	} {
		c.SourceGuards = slices.Clone(c.SourceGuards) // the loop keeps the previous Config
		c.SourceGuards[0].Sources, c.SourceGuards[0].Except = nil, []netip.Prefix{all("10.64.0.0/16"), all("fd00:64::/64"), all("fe80::/10")}
		for _, p := range strings.Fields(tt.sources) {
			c.SourceGuards[0].Sources = append(c.SourceGuards[0].Sources, all(p))
		}
		must(t, n.loop.Wait(t.Context(), n.loop.Set(c), one.Owner()))
		for _, f := range frames.From(frames.Station{MAC: s.MAC, IP4: netip.MustParseAddr(tt.ip4), IP6: netip.MustParseAddr(tt.ip6)}, stationOf(two), stationOf(two)) {
			data := slices.Contains([]string{"IPv4", "IPv6", "an echo request", "an ARP request", "a neighbour solicitation"}, f.Name)
			if !data && f.Name != "a neighbour advertisement" && f.Name != "an ARP reply" && f.Name != "another station's IPv6" {
				continue
			}
			_, err := unix.Write(from, f.Bytes)
			must(t, err)
			want := tt.passes && data
			if receivesFrame(to, f.Bytes, map[bool]time.Duration{true: testenv.Timeout}[want]) != want {
				t.Errorf("%q, %s from %s, %s: delivered = %v, want the opposite", tt.sources, f.Name, tt.ip4, tt.ip6, !want)
			}
		}
	}
}
