//go:build linux

package lab_test

import (
	"net"
	"net/netip"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func inHost(t *testing.T, h *lab.Host, fn func() error) {
	t.Helper()
	must(t, lab.InNetNS(h.Path("/proc/1/ns/net"), fn))
}

// listen makes a host complete TCP handshakes on the ports.
func listen(t *testing.T, h *lab.Host, ports ...int) {
	t.Helper()
	for _, port := range ports {
		inHost(t, h, func() error {
			listener, err := net.ListenTCP("tcp4", &net.TCPAddr{Port: port})
			if err == nil {
				t.Cleanup(func() { listener.Close() })
			}
			return err
		})
	}
}

func expectConnection(t *testing.T, what string, want bool, from *lab.Host, to netip.Addr, port uint16) {
	t.Helper()
	wait := shortWait
	if want {
		wait = testenv.Timeout
	}
	inHost(t, from, func() error {
		conn, err := net.DialTimeout("tcp4", netip.AddrPortFrom(to, port).String(), wait)
		if err == nil {
			conn.Close()
		}
		if (err == nil) != want {
			t.Errorf("%s: %s connects to %s:%d with %v, want success=%t", what, from.Name(), to, port, err, want)
		}
		return nil
	})
}

func TestPortForwards(t *testing.T) {
	t.Parallel()
	l := newLab(t, lab.Config{Hosts: 4})
	server, neighbour, router, far := l.Host(1), l.Host(2), l.Host(3), l.Host(4)
	must(t, l.NAT(lab.HomeNAT, router, server, neighbour))
	listen(t, server, 5377, 5378)
	public := server.PublicAddr()
	expectConnection(t, "no forward", false, far, public, 5377)

	must(t, l.Forward(server, 5377))
	expectConnection(t, "a listed port", true, far, public, 5377)
	expectConnection(t, "another port", false, far, public, 5378)
	must(t, l.Forward(server))
	expectConnection(t, "all ports", true, far, public, 5378)

	expectConnection(t, "no hairpin", false, neighbour, public, 5377)
	must(t, l.SetHairpin(router, true))
	expectConnection(t, "hairpin", true, neighbour, public, 5377)

	must(t, l.SetPublicAddr(server, netip.MustParseAddr("192.168.77.103")))
	expectConnection(t, "the old address", false, far, public, 5377)
	expectConnection(t, "the new address", true, far, server.PublicAddr(), 5377)

	must(t, l.Cut(router))
	expectConnection(t, "the line is down", false, far, server.PublicAddr(), 5377)
	expectConnection(t, "the line is down", true, neighbour, server.Addr(), 5377)
	must(t, l.Heal())
	expectConnection(t, "the line is up", true, far, server.PublicAddr(), 5377)
}

func TestCloud(t *testing.T) {
	t.Parallel()
	l := newLab(t, lab.Config{Hosts: 4})
	a, b, router, far := l.Host(1), l.Host(2), l.Host(3), l.Host(4)
	must(t, l.Cloud(router,
		lab.Instance{Host: a, Private: netip.MustParseAddr("10.0.0.1"), Public: netip.MustParseAddr("192.168.77.101")},
		lab.Instance{Host: b, Private: netip.MustParseAddr("10.0.0.2"), Public: netip.MustParseAddr("203.0.113.2")}))
	listen(t, a, 80)
	public := a.PublicAddr()
	expectConnection(t, "1:1 NAT", true, far, public, 80)

	expectConnection(t, "no hairpin", false, b, public, 80)
	must(t, l.SetHairpin(router, true))
	expectConnection(t, "hairpin", true, b, public, 80)

	must(t, l.SetPublicAddr(a, netip.MustParseAddr("192.168.77.111")))
	expectConnection(t, "the old address", false, far, public, 80)
	expectConnection(t, "the new address", true, far, a.PublicAddr(), 80)
}

func TestNamesAndFamilies(t *testing.T) {
	t.Parallel()
	l := newLab(t, lab.Config{Hosts: 5})
	both, only4, only6, inside := l.Host(1), l.Host(2), l.Host(3), l.Host(4)
	must(t, l.SetFamilies(both, lab.DualStack))
	must(t, l.SetFamilies(only6, lab.IPv6Only))
	must(t, l.NAT(lab.NoUDPNAT, l.Host(5), inside))

	powerOn, err := l.PowerOff(only6)
	must(t, err)
	only6, err = powerOn(t.Context())
	must(t, err)
	if !reaches(t, only4, both.Addr(), testenv.Timeout) || !reaches(t, only6, both.Addr6(), testenv.Timeout) {
		t.Error("the dual-stack host lacks a family")
	}
	if reaches(t, only6, both.Addr(), shortWait) || reaches(t, only4, both.Addr6(), shortWait) {
		t.Error("a host with one family has the other too")
	}

	for _, addr := range []netip.Addr{both.Addr(), both.Addr6()} {
		must(t, l.SetName("home.test", addr))
		for _, h := range []*lab.Host{only4, only6, inside} {
			if out, err := h.Output(t.Context(), "getent", "hosts", "home.test"); !strings.HasPrefix(out, addr.String()+" ") {
				t.Errorf("%s resolves the name to %q, %v; want %s", h.Name(), out, err, addr)
			}
		}
	}
}
