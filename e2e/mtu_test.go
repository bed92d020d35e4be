//go:build linux

package e2e

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
)

// A network's MTU follows the underlay's while endpoints are attached. A packet of exactly that
// size is not fragmented, in the overlay or on the underlay, and a packet one byte larger is
// rejected at the sender.
func TestTheMTUFollowsTheUnderlay(t *testing.T) {
	t.Parallel()
	for _, under := range []struct {
		name string
		addr func(*lab.Host) netip.Addr
		less func(networkKind) int
	}{
		{"IPv4", (*lab.Host).Addr, func(k networkKind) int { return k.over4 }},
		{"IPv6", (*lab.Host).Addr6, func(k networkKind) int { return k.over6 }},
	} {
		t.Run(under.name, func(t *testing.T) {
			w := startHosts(t, cluster.Config{Managers: 1, Workers: 1, Lab: lab.Config{IPv6: true, MTU: 9000}})
			a, b := w.Host(1), w.Host(2)
			w.ok(a, "init", "--advertise-addr", under.addr(a).String())
			w.ok(b, "join", netip.AddrPortFrom(under.addr(a), 5377).String(), "--token", w.ok(a, "token", "create", "worker", "-q"))
			for _, k := range networkKinds {
				w.ok(a, append([]string{"network", "create", k.name, "--ipv6"}, k.flags...)...)
				w.attach(a, k.name, k.name)
				w.attach(b, k.name, k.name)
			}
			is := func(within time.Duration, mtu int) {
				t.Helper()
				for _, k := range networkKinds {
					w.awaitMTU(within, a, b, k.name, mtu-under.less(k))
				}
			}
			is(5*time.Second, 9000)
			for _, mtu := range []int{1500, 1450} {
				w.setUnderlayMTU(mtu, a, b)
				is(5*time.Second, mtu)
			}
			if *rounds > 1 { // make soak
				w.setUnderlayMTU(1500, a, b)
				is(65*time.Second, 1500) // the MTU rises only after it has been stable for a minute
			}
		})
	}
}

// setUnderlayMTU changes the underlay MTU of the hosts.
func (w world) setUnderlayMTU(mtu int, hosts ...*lab.Host) {
	w.t.Helper()
	for _, h := range hosts {
		if err := w.SetMTU(h, mtu); err != nil {
			w.t.Fatal(err)
		}
	}
}

// awaitMTU waits until a network has the given MTU on both hosts, and exactly that size passes
// unfragmented between their workloads, which are named after the network.
func (w world) awaitMTU(within time.Duration, a, b *lab.Host, network string, mtu int) {
	w.t.Helper()
	begin := time.Now()
	to := addrs(w.endpoint(b, network))
	w.soon(within, fmt.Sprintf("an MTU of %d in %s", mtu, network), func(ctx context.Context) error {
		for _, h := range []*lab.Host{a, b} {
			out, err := h.Output(ctx, in(network, []string{"cat", "/sys/class/net/eth0/mtu"})...)
			if err != nil || strings.TrimSpace(out) != fmt.Sprint(mtu) {
				return fmt.Errorf("the MTU on %s is %s: %w", h.Name(), strings.TrimSpace(out), err)
			}
		}
		end := w.tap("", a, b)
		errs := []error{w.pingUnfragmented(a, network, mtu, to)}
		for _, one := range to {
			if err := w.pingUnfragmented(a, network, mtu+1, []netip.Addr{one}); err == nil || !strings.Contains(err.Error(), "message too long") {
				errs = append(errs, fmt.Errorf("a packet to %s that exceeds the MTU was not rejected: %w", one, err))
			}
		}
		if c := end(); c.Fragments > 0 || c.Frames < 4 {
			errs = append(errs, fmt.Errorf("underlay capture: %+v", c))
		}
		return errors.Join(errs...)
	})
	w.t.Logf("%s: %d after %s", network, mtu, time.Since(begin).Round(time.Millisecond))
}

// pingUnfragmented sends a packet of the given size to each address, with fragmentation prohibited.
func (w world) pingUnfragmented(h *lab.Host, workload string, size int, to []netip.Addr) error {
	var errs []error
	for _, a := range to {
		errs = append(errs, h.Run(w.t.Context(), in(workload, probe.Args("whole", "-size", fmt.Sprint(size), a.String()))...))
	}
	return errors.Join(errs...)
}

// If the underlay cannot carry IPv6's minimum MTU plus the encapsulation, IPv6 packets are
// fragmented on the underlay. IPv4 is given a size that needs no fragmentation.
func TestIPv6OverASmallUnderlay(t *testing.T) {
	t.Parallel()
	w := start(t, cluster.Config{Managers: 1, Workers: 1})
	a, b := w.Host(1), w.Host(2)
	w.ok(a, "network", "create", "net", "--ipv6")
	w.attach(a, "a", "net")
	e := w.attach(b, "b", "net")
	w.setUnderlayMTU(1320, a, b)
	for workload, h := range map[string]*lab.Host{"a": a, "b": b} {
		w.soon(testenv.Timeout, "the MTU of "+workload, func(ctx context.Context) error {
			return h.Run(ctx, in(workload, []string{"grep", "-qx", "1280", "/sys/class/net/eth0/mtu"})...)
		})
	}
	end := w.tap("", a)
	if err := errors.Join(w.pingUnfragmented(a, "a", 1280, []netip.Addr{e.IPv6.Addr()}), w.pingUnfragmented(a, "a", 1270, []netip.Addr{e.IPv4.Addr()})); err != nil {
		t.Error(err)
	}
	if c := end(); c.Fragments != 2 { // the IPv6 request and its reply
		t.Errorf("underlay capture: %+v", c)
	}

	w.setUnderlayMTU(1300, a, b)
	for _, k := range networkKinds { // IPv4 only
		w.ok(a, append([]string{"network", "create", k.name}, k.flags...)...)
		w.attach(a, k.name, k.name)
		to := addrs(w.attach(b, k.name, k.name))
		w.soon(testenv.Timeout, "an unfragmented packet in "+k.name, func(context.Context) error { return w.pingUnfragmented(a, k.name, 1250, to) })
	}
}
