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
	for _, underlay := range []struct {
		name     string
		addr     func(*lab.Host) netip.Addr
		overhead func(networkKind) int
	}{
		{"IPv4", (*lab.Host).Addr, func(k networkKind) int { return k.overhead4 }},
		{"IPv6", (*lab.Host).Addr6, func(k networkKind) int { return k.overhead6 }},
	} {
		t.Run(underlay.name, func(t *testing.T) {
			env := startHosts(t, cluster.Config{Managers: 1, Workers: 1, Lab: lab.Config{IPv6: true, MTU: 9000}})
			a, b := env.Host(1), env.Host(2)
			env.heddle(a, "init", "--advertise-addr", underlay.addr(a).String())
			env.heddle(b, "join", netip.AddrPortFrom(underlay.addr(a), 5377).String(), "--token", env.heddle(a, "token", "create", "worker", "-q"))
			for _, k := range networkKinds {
				env.heddle(a, append([]string{"network", "create", k.name, "--ipv6"}, k.flags...)...)
				env.attach(a, k.name, k.name)
				env.attach(b, k.name, k.name)
			}
			awaitAll := func(within time.Duration, mtu int) {
				t.Helper()
				for _, k := range networkKinds {
					env.awaitMTU(within, a, b, k.name, mtu-underlay.overhead(k))
				}
			}
			awaitAll(testenv.Timeout, 9000)
			for _, mtu := range []int{1500, 1450} {
				env.setUnderlayMTU(mtu, a, b)
				awaitAll(testenv.Timeout, mtu)
			}
			if *rounds > 1 { // make soak
				env.setUnderlayMTU(1500, a, b)
				awaitAll(65*time.Second, 1500) // the MTU rises only after it has been stable for a minute
			}
		})
	}
}

// setUnderlayMTU changes the underlay MTU of the hosts.
func (env testEnv) setUnderlayMTU(mtu int, hosts ...*lab.Host) {
	env.t.Helper()
	for _, h := range hosts {
		if err := env.SetMTU(h, mtu); err != nil {
			env.t.Fatal(err)
		}
	}
}

// awaitMTU waits until a network has the given MTU on both hosts, and exactly that size passes
// unfragmented between their workloads, which are named after the network.
func (env testEnv) awaitMTU(within time.Duration, a, b *lab.Host, network string, mtu int) {
	env.t.Helper()
	start := time.Now()
	to := endpointAddrs(env.endpoint(b, network))
	env.waitFor(within, fmt.Sprintf("an MTU of %d in %s", mtu, network), func(ctx context.Context) error {
		for _, h := range []*lab.Host{a, b} {
			out, err := h.Output(ctx, inNetns(network, []string{"cat", "/sys/class/net/eth0/mtu"})...)
			if err != nil || strings.TrimSpace(out) != fmt.Sprint(mtu) {
				return fmt.Errorf("the MTU on %s is %s: %w", h.Name(), strings.TrimSpace(out), err)
			}
		}
		stopCapture := env.startCapture("", a, b)
		errs := []error{env.pingUnfragmented(a, network, mtu, to)}
		for _, one := range to {
			if err := env.pingUnfragmented(a, network, mtu+1, []netip.Addr{one}); err == nil || !strings.Contains(err.Error(), "message too long") {
				errs = append(errs, fmt.Errorf("a packet to %s that exceeds the MTU was not rejected: %w", one, err))
			}
		}
		if c := stopCapture(); c.Fragments > 0 || c.Frames < 4 {
			errs = append(errs, fmt.Errorf("underlay capture: %+v", c))
		}
		return errors.Join(errs...)
	})
	env.t.Logf("%s: %d after %s", network, mtu, time.Since(start).Round(time.Millisecond))
}

// pingUnfragmented sends a packet of the given size to each address, with fragmentation prohibited.
func (env testEnv) pingUnfragmented(h *lab.Host, workload string, size int, to []netip.Addr) error {
	var errs []error
	for _, a := range to {
		errs = append(errs, h.Run(env.t.Context(), inNetns(workload, probe.Args("whole", "-size", fmt.Sprint(size), a.String()))...))
	}
	return errors.Join(errs...)
}

// If the underlay cannot carry IPv6's minimum MTU plus the encapsulation, IPv6 packets are
// fragmented on the underlay. IPv4 is given a size that needs no fragmentation.
func TestIPv6OverASmallUnderlay(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 1, Workers: 1})
	a, b := env.Host(1), env.Host(2)
	env.heddle(a, "network", "create", "net", "--ipv6")
	env.attach(a, "a", "net")
	e := env.attach(b, "b", "net")
	env.setUnderlayMTU(1320, a, b)
	for workload, h := range map[string]*lab.Host{"a": a, "b": b} {
		env.waitFor(testenv.Timeout, "the MTU of "+workload, func(ctx context.Context) error {
			return h.Run(ctx, inNetns(workload, []string{"grep", "-qx", "1280", "/sys/class/net/eth0/mtu"})...)
		})
	}
	stopCapture := env.startCapture("", a)
	if err := errors.Join(env.pingUnfragmented(a, "a", 1280, []netip.Addr{e.IPv6.Addr()}), env.pingUnfragmented(a, "a", 1270, []netip.Addr{e.IPv4.Addr()})); err != nil {
		t.Error(err)
	}
	if c := stopCapture(); c.Fragments != 2 { // the IPv6 request and its reply
		t.Errorf("underlay capture: %+v", c)
	}

	env.setUnderlayMTU(1300, a, b)
	for _, k := range networkKinds { // IPv4 only
		env.heddle(a, append([]string{"network", "create", k.name}, k.flags...)...)
		env.attach(a, k.name, k.name)
		to := endpointAddrs(env.attach(b, k.name, k.name))
		env.waitFor(testenv.Timeout, "an unfragmented packet in "+k.name, func(context.Context) error { return env.pingUnfragmented(a, k.name, 1250, to) })
	}
}
