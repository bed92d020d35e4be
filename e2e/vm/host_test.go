//go:build linux

package vm_test

import (
	"context"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/vm"
)

// A firewalld reload leaves heddle's rules intact, and traffic flows as soon as it finishes. During
// the reload, firewalld drops everything that conntrack does not consider established. That
// includes VXLAN, whose two directions use different port pairs.
func TestFirewalldReloads(t *testing.T) {
	w := common(t)
	w.ok(w.one, "firewall-offline-cmd", "--add-port=5377/tcp", "--add-port=5378/tcp", "--add-port=5378/udp", "--add-port=4789/udp")
	w.ok(w.one, "systemctl", "start", "firewalld")
	t.Cleanup(func() { _ = w.one.Run(context.Background(), "systemctl", "stop", "firewalld") })
	a, b := w.attach(w.one, "a"), w.attach(w.two, "b")
	w.ok(w.one, "firewall-cmd", "--state") // blocks until firewalld has loaded its rules
	w.reaches(w.two, "b", a)
	before := w.rules(w.one)
	w.ok(w.one, "firewall-cmd", "--reload")
	w.reaches(w.one, "a", b)
	w.reaches(w.two, "b", a)
	if after := w.rules(w.one); after != before || before == "" {
		t.Errorf("heddle's rules were\n%s\nand are\n%s", before, after)
	}
}

// Published ports are reachable without firewalld configuration, before and after a reload. The
// host's own ports stay closed.
func TestFirewalldLetsPublishedPortsThrough(t *testing.T) {
	w := common(t)
	w.ok(w.one, "firewall-offline-cmd", "--add-port=5377/tcp", "--add-port=5378/tcp", "--add-port=5378/udp", "--add-port=4789/udp")
	w.ok(w.one, "systemctl", "start", "firewalld")
	t.Cleanup(func() { _ = w.one.Run(context.Background(), "systemctl", "stop", "firewalld") })
	w.ok(w.one, "firewall-cmd", "--state")
	w.ok(w.manager, "heddle", "service", "create", "shop", "--network", network, "--publish", "8081:80")
	t.Cleanup(func() { _ = w.manager.Run(context.Background(), "heddle", "service", "rm", "shop") })
	w.attach(w.one, "web", "-p", "8080:80")
	w.attach(w.two, "far", "--service", "shop")
	for _, s := range []struct {
		h    *vm.Host
		args []string
	}{{w.one, in("web", "serve", "-text", "web")}, {w.two, in("far", "serve", "-text", "far")}, {w.one, program("serve", "-text", "host")}} {
		p, err := s.h.Start(s.args...)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = p.Signal(unix.SIGKILL); _, _ = p.Wait(context.Background()) })
	}
	fetch := func(ctx context.Context, port string) error {
		return w.manager.Run(ctx, program("fetch", "-timeout", "2s", "http://"+w.one.Addr().String()+":"+port+"/")...)
	}
	for _, when := range []string{"with firewalld", "after a reload"} {
		for _, port := range []string{"8080", "8081"} {
			w.soon(time.Minute, "port "+port+" "+when, func(ctx context.Context) error { return fetch(ctx, port) })
		}
		if fetch(t.Context(), "80") == nil {
			t.Errorf("%s, the host's own port 80 is open, so the test is ineffective", when)
		}
		w.ok(w.one, "firewall-cmd", "--reload")
	}
}

// rules returns heddle's nftables tables in the host's namespace, without counter values.
func (w world) rules(h *vm.Host) string {
	w.t.Helper()
	return w.ok(h, "sh", "-c", "nft -s list tables | grep heddle | while read -r table; do nft -s list $table; done")
}

// Restarting systemd-networkd leaves heddle's addresses and routes in place.
func TestNetworkdRestartsUnderTraffic(t *testing.T) {
	w := common(t)
	w.attach(w.one, "a")
	b := w.attach(w.two, "b")
	before := w.routes(w.one)
	end := w.stream(w.one, "a", b)
	w.ok(w.one, "systemctl", "restart", "systemd-networkd")
	w.ok(w.one, "/lib/systemd/systemd-networkd-wait-online", "--timeout=20")
	end()
	if after := w.routes(w.one); after != before {
		t.Errorf("links, addresses, routes and rules were\n%s\nand are\n%s", before, after)
	}
}

func (w world) routes(h *vm.Host) string {
	w.t.Helper()
	return w.ok(h, "sh", "-c", "ip -o link; ip -o addr; ip route show table all; ip -6 route show table all; ip rule; ip -6 rule")
}
