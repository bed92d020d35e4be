//go:build linux

package e2e

import (
	"context"
	"fmt"
	"net/netip"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
)

// A client with one of Headscale's first addresses reaches published ports in a new cluster. With
// the subnet of older clusters, doctor reports the collision and its command resolves it.
func TestTransitSubnet(t *testing.T) {
	t.Parallel()
	s := startSite(t, "")
	m, peer := s.Host(1), netip.MustParseAddr("100.64.0.1")
	s.ok(m, "network", "create", "net", "--ipv6")
	s.ok(m, "service", "create", "shop", "--network", "net", "--publish", "8080:80", "--publish", "8080:80/udp", "--hide-client")
	s.backend(m, "web", "--network", "net", "--service", "shop")
	s.sh(s.client, "ip addr add "+peer.String()+"/32 dev lo")
	for _, h := range s.nodes() {
		s.sh(h, fmt.Sprintf("ip route add %s via %s table 52 && ip rule add to %[1]s lookup 52", peer, s.client.Addr()))
	}
	usesOnly := func(prefix string) {
		for _, h := range s.nodes() {
			s.soon(30*time.Second, "transit addresses in "+prefix, func(ctx context.Context) error {
				out, err := h.Output(ctx, "sh", "-c", "for n in /run/netns/heddle-????????????; do nsenter --net=$n sh -c 'ip -4 addr; ip -4 route; ip -4 neigh'; done")
				if err == nil && (strings.Contains(out, "100.64.0.") == strings.Contains(out, "247.104.0.") || !strings.Contains(out, prefix)) {
					err = fmt.Errorf("%s has\n%s", h.Name(), out)
				}
				return err
			})
		}
		s.sees(false, s.calls(8080, s.Workers()...)...)
	}
	peerIsServed := func() {
		for _, h := range s.nodes() {
			c := s.call("tcp", h.Addr(), 8080)
			c.from = netip.AddrPortFrom(peer, 0)
			s.soon(30*time.Second, "an answer through "+h.Name(), func(context.Context) error {
				_, _, err := c.ask()
				return err
			})
		}
	}
	usesOnly("247.104.0.")
	peerIsServed()
	s.refused(m, 1, []string{"transit subnet"}, "network", "create", "clash", "--subnet", "247.104.1.0/24")

	s.ok(m, "update", "--transit-subnet", "100.64.0.0/16")
	usesOnly("100.64.0.")
	out, _ := s.Do(t.Context(), m, "doctor")
	for _, want := range []string{"100.64.0.1/32", "table 52", "heddle update --transit-subnet 247.104.0.0/16"} {
		if !strings.Contains(out, want) {
			t.Errorf("doctor does not print %q: %s", want, out)
		}
	}
	s.ok(m, "update", "--transit-subnet", "247.104.0.0/16")
	usesOnly("247.104.0.")
	peerIsServed()
}

// A worker that supports only 100.64.0.0/16 makes a new cluster fall back to it.
func TestTransitSubnetWithAnOldWorker(t *testing.T) {
	t.Parallel()
	needRoot(t)
	old := build(t, hidesClients)
	dir, err := cluster.Bin()
	if err != nil {
		t.Fatal(err)
	}
	s := startSite(t, "")
	m, a := s.Host(1), s.Host(2)
	install := func(program string) {
		s.must(a.StopDaemon())
		a.Install(program)
		s.must(a.StartDaemon())
	}
	doctorSays := func(want string) {
		s.soon(30*time.Second, want, func(ctx context.Context) error {
			if out, _ := s.Do(ctx, m, "doctor"); !strings.Contains(out, want) {
				return fmt.Errorf("doctor prints %s", out)
			}
			return nil
		})
	}
	install(old)
	doctorSays("instead of 247.104.0.0/16")
	s.ok(m, "network", "create", "net", "--ipv6")
	s.ok(m, "service", "create", "shop", "--network", "net", "--publish", "8080:80", "--publish", "8080:80/udp")
	s.backend(a, "web", "--network", "net", "--service", "shop")
	s.sees(false, s.calls(8080, m, s.Host(3))...)
	s.refused(m, 1, []string{"transit subnet", a.Name()}, "update", "--transit-subnet", "247.104.128.0/17")

	install(filepath.Join(dir, "heddle"))
	s.soon(30*time.Second, "the change is accepted", func(ctx context.Context) error {
		_, err := s.Do(ctx, m, "update", "--transit-subnet", "247.104.128.0/17")
		return err
	})
	s.sees(true, s.calls(8080, s.nodes()...)...)
}
